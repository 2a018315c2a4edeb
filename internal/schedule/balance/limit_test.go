package balance

import (
	"fmt"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestLinks(t *testing.T) {
	for _, tt := range [][3]string{{"", "", ""}, {"h/1", "h/1", ""}, {"h/1", "h/10", "h/1 h/10"}, {"h/1", "g/1", "h/1 h g/1 g"}, {"h", "h/1", "h/1"}, {"", "h", "h"}} {
		if got := strings.Join(links(tt[0], tt[1]), " "); got != tt[2] {
			t.Errorf("from %q to %q: %q, want %q", tt[0], tt[1], got, tt[2])
		}
	}
}

// TestLinkLimit checks that the number of concurrent moves into a newly added zone, including those
// in progress, stays within the limit for the zone's uplink.
func TestLinkLimit(t *testing.T) {
	w := newTestCluster()
	for i := range 6 {
		old := w.server(fmt.Sprint("old", i), fmt.Sprint("hall", i)).GetMeta().GetId()
		w.server(fmt.Sprint("new", i), fmt.Sprint("new/rack", i))
		for j := range 4 {
			w.machine(fmt.Sprint(old, j), old, 8*gib)
			w.volume(fmt.Sprint("v", old, j), 100*gib, old)
		}
	}
	w.Machines.Get("old00").Assignment.Migration = &argonv1.Migration{ToServerId: "new0"}
	o := all(100)
	o.Limits = Limits{PerServer: 2, PerLink: 4}
	if moves := Find(w.ledger(), o); len(moves) != 3 {
		t.Errorf("got %d moves in addition to the one in progress, want 3", len(moves))
	}
}

// TestOneMovePerObject checks that a volume gets only one move at a time. Otherwise the second move
// would be planned from a simulated record in which the first move has already completed.
func TestOneMovePerObject(t *testing.T) {
	w := newTestCluster()
	for _, s := range []string{"a", "b", "c", "d"} {
		w.server(s, "")
	}
	w.volume("v", 100*gib, "a", "b")
	w.volume("stays", 400*gib, "a", "b").Snapshots = []*argonv1.Snapshot{{ReplicaIds: []uint32{1, 2}}}
	o := all(5)
	o.PerServer = 2
	if moves := Find(w.ledger(), o); len(moves) != 1 {
		t.Errorf("got %d concurrent moves of one volume, want 1", len(moves))
	}
}

func TestLeftAtASetRate(t *testing.T) {
	w := newTestCluster()
	w.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{BalanceBytesPerSecond: gib}}
	moves := []Move{{To: "a", Bytes: 20 * gib}, {To: "b", Bytes: 50 * gib}, {To: "a", Bytes: 40 * gib}}
	if left := TimeRemaining(w.Relink(), moves, time.Time{}); left != time.Minute {
		t.Errorf("estimate for 60 GiB to one server = %v, want 1m", left)
	}
}

// TestSearchResumes checks that each search step examines only some servers, and that the next step
// continues where the previous step stopped. Otherwise, the search could spend every step on full
// servers whose workloads cannot move, and never reach a server with movable workloads.
func TestSearchResumes(t *testing.T) {
	w := newTestCluster()
	const servers, each = 500, 10
	for i := range servers {
		on := w.server(fmt.Sprintf("s%03d", i), "").GetMeta().GetId()
		for j := range each {
			w.machine(fmt.Sprint(on, j), on, 4*gib)
		}
	}
	w.server("empty", "")
	asked, o := 0, all(5)
	o.Stays = func(m *catalogv1.Machine) string {
		if asked++; m.GetMeta().GetId() == "s4990" {
			return ""
		}
		return "it is pinned"
	}
	var s Search
	moved := 0
	for range 20 {
		asked = 0
		moves, even := s.Step(w.ledger(), o)
		if asked > servers*each/2 {
			t.Fatalf("one step examined %d machines", asked)
		}
		for _, m := range moves {
			w.apply(m)
			moved++
		}
		if even {
			if moved != 1 {
				t.Errorf("balanced after %d moves, want 1", moved)
			}
			return
		}
	}
	t.Error("search did not finish")
}
