package balance

import (
	"fmt"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// rest makes all moves that there are.
func (w world) rest() []Move {
	moves := Find(w.ledger(), all(100))
	for _, m := range moves {
		w.apply(m)
	}
	return moves
}

// Volumes that are too small to gain anything get a replica in a rack that is added.
func TestReplicasGoToANewZone(t *testing.T) {
	w := newWorld()
	w.server("a", "hall/1")
	w.server("b", "hall/1")
	for i := range 3 {
		w.volume(fmt.Sprint(i), gib, "a", "b")
	}
	w.server("c", "hall/1")
	if moves := w.rest(); len(moves) > 0 {
		t.Errorf("there is one rack, and yet: %+v", moves)
	}
	w.server("d", "hall/2")
	if moves := w.rest(); len(moves) != 3 || moves[0].Mends != "zones" {
		t.Errorf("want one move for each volume: %+v", moves)
	}
	for v := range w.Volumes.Values() {
		if w.zones(record.ReplicaServers(v), "", "", 2) != 2 {
			t.Errorf("%v is in one rack", v)
		}
	}
}

func TestASmallZoneIsNotFilledUp(t *testing.T) {
	w := newWorld()
	w.server("a", "1")
	w.server("b", "1")
	w.server("c", "2").Capacity.DiskBytes = 100 * gib
	for i := range 20 {
		w.volume(fmt.Sprint(i), 9*gib, "a", "b")
	}
	if moves := w.rest(); len(moves) != 8 {
		t.Errorf("%d replicas of 9 GiB go to a disk of 100", len(moves))
	}
}

// pair has two machines that are too small to gain anything.
func pair(first, second string, rule func(*argonv1.MachineSpec)) world {
	w := newWorld()
	for _, s := range []string{"a", "b"} {
		w.server(s, "")
	}
	rule(w.machine("m", first, gib/8).GetSpec())
	rule(w.machine("n", second, gib/8).GetSpec())
	return w
}

func TestRulesOfMachinesAreMended(t *testing.T) {
	for rule, broken := range map[string]func() world{
		"anti-affinity": func() world { return pair("a", "a", func(s *argonv1.MachineSpec) { s.AntiAffinity = "x" }) },
		"affinity":      func() world { return pair("a", "b", func(s *argonv1.MachineSpec) { s.Affinity = "x" }) },
	} {
		moves := broken().rest()
		if len(moves) != 1 || moves[0].Mends != rule {
			t.Fatalf("%s: %+v", rule, moves)
		}
		// Else both would go to the same server, or change places.
		w := broken()
		w.Machines.Get(moves[0].Machine.GetMeta().GetId()).Assignment.Migration = &argonv1.Migration{ToServerId: moves[0].To}
		if moves := w.rest(); len(moves) > 0 {
			t.Errorf("%s: while one is on its way: %+v", rule, moves)
		}
		o := all(5)
		o.Stays = func(*argonv1.Machine) string { return "it is pinned" }
		if moves := Find(broken().ledger(), o); len(moves) > 0 {
			t.Errorf("%s: both are pinned: %+v", rule, moves)
		}
	}
}
