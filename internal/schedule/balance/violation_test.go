package balance

import (
	"fmt"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// converge finds and applies all available moves.
func (w testCluster) converge() []Move {
	moves := Find(w.ledger(), all(100))
	for _, m := range moves {
		w.apply(m)
	}
	return moves
}

// Volumes too small to affect the balance still move a replica to a newly added rack.
func TestReplicasGoToANewZone(t *testing.T) {
	w := newTestCluster()
	w.server("a", "hall/1")
	w.server("b", "hall/1")
	for i := range 3 {
		w.volume(fmt.Sprint(i), gib, "a", "b")
	}
	w.server("c", "hall/1")
	if moves := w.converge(); len(moves) > 0 {
		t.Errorf("got moves with only one rack: %+v", moves)
	}
	w.server("d", "hall/2")
	if moves := w.converge(); len(moves) != 3 || moves[0].FixesRule != "zones" {
		t.Errorf("want one move for each volume: %+v", moves)
	}
	for v := range w.Volumes.Values() {
		if w.zones(record.ReplicaServers(v), "", "", 2) != 2 {
			t.Errorf("all replicas of %v are in one rack", v)
		}
	}
}

func TestASmallZoneIsNotFilledUp(t *testing.T) {
	w := newTestCluster()
	w.server("a", "1")
	w.server("b", "1")
	w.server("c", "2").Capacity.DiskBytes = 100 * gib
	for i := range 20 {
		w.volume(fmt.Sprint(i), 9*gib, "a", "b")
	}
	if moves := w.converge(); len(moves) != 8 {
		t.Errorf("%d replicas of 9 GiB moved to a 100 GiB disk, want 8", len(moves))
	}
}

// pair returns a test cluster with two machines that are too small to affect the balance.
func pair(first, second string, rule func(*argonv1.MachineSpec)) testCluster {
	w := newTestCluster()
	for _, s := range []string{"a", "b"} {
		w.server(s, "")
	}
	rule(w.machine("m", first, gib/8).GetSpec())
	rule(w.machine("n", second, gib/8).GetSpec())
	return w
}

func TestAffinityViolationsAreFixed(t *testing.T) {
	for rule, broken := range map[string]func() testCluster{
		"anti-affinity": func() testCluster { return pair("a", "a", func(s *argonv1.MachineSpec) { s.AntiAffinity = "x" }) },
		"affinity":      func() testCluster { return pair("a", "b", func(s *argonv1.MachineSpec) { s.Affinity = "x" }) },
	} {
		moves := broken().converge()
		if len(moves) != 1 || moves[0].FixesRule != rule {
			t.Fatalf("%s: %+v", rule, moves)
		}
		// The other machine must wait, or both could move to the same server or swap places.
		w := broken()
		w.Machines.Get(moves[0].Machine.GetMeta().GetId()).Assignment.Migration = &argonv1.Migration{ToServerId: moves[0].To}
		if moves := w.converge(); len(moves) > 0 {
			t.Errorf("%s: got moves during a migration: %+v", rule, moves)
		}
		o := all(5)
		o.Stays = func(*catalogv1.Machine) string { return "it is pinned" }
		if moves := Find(broken().ledger(), o); len(moves) > 0 {
			t.Errorf("%s: got moves with both machines pinned: %+v", rule, moves)
		}
	}
}
