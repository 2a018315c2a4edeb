package balance

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Three servers have equal allocations, but the machines on one of them are idle.
func TestMeasuredUsageCounts(t *testing.T) {
	for name, u := range map[string]*argonv1.WorkloadUsage{"memory": {MemoryBytes: 4 * gib}, "network": {NetworkBytesPerSecond: 2e8}} {
		t.Run(name, func(t *testing.T) {
			w := newTestCluster()
			for _, s := range []string{"a", "b", "c"} {
				w.server(s, "")
				for i := range 8 {
					if m := w.machine(fmt.Sprint(s, i), s, 4*gib); s != "c" {
						w.reportUsage(m, proto.CloneOf(u))
					}
				}
			}
			moves := Find(w.ledger(), all(50))
			if len(moves) == 0 || moves[0].To != "c" {
				t.Fatalf("want a machine to move to c: %v", moves)
			}
			for _, m := range moves {
				next := w.machine(m.Machine.GetMeta().GetId(), m.To, 4*gib)
				next.Assignment.LastMigration = &argonv1.MigrationReport{FromServerId: m.From}
			}
			if more := Find(w.ledger(), all(50)); len(more) > 0 {
				t.Errorf("%d more moves before the servers reported usage again", len(more))
			}
		})
	}
}

// Among otherwise equal machines, rebalancing moves the machine with the lowest write rate. The
// same applies to replicas. A machine or replica is not moved if its data changes faster than the
// data can be copied.
func TestWritesCost(t *testing.T) {
	for want, rates := range map[string][]uint64{"2": {2e8, 3e8, 1e8, 2e8}, "": {1e9, 1e9, 1e9, 1e9}} {
		w := newTestCluster()
		w.server("a", "")
		w.server("b", "")
		for i, rate := range rates {
			id := fmt.Sprint(i)
			w.volume(id, 200*gib, "a")
			w.reportUsage(w.machine(id, "a", 12*gib, id), &argonv1.WorkloadUsage{WrittenBytesPerSecond: rate})
		}
		for what, o := range map[string]Options{
			"machine": {MaxMoves: 1},
			"replica": {MaxMoves: 1, Replicas: true, Stays: func(*catalogv1.Machine) string { return "it is pinned" }},
		} {
			got := ""
			for _, m := range Find(w.ledger(), o) {
				got = m.Machine.GetMeta().GetId() + m.Volume.GetMeta().GetId()
			}
			if got != want {
				t.Errorf("%v: %s %q moves, want %q", rates, what, got, want)
			}
		}
	}
}
