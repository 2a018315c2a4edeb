package membership

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/argon-cluster/argon/internal/catalog/record"
)

const testGrace = time.Minute

// newPlanInput builds a planner input from servers and members.
func newPlanInput(servers []candidate, members ...member) planInput {
	return planInput{servers: servers, members: members, grace: testGrace}
}

func liveServers(ids ...string) []candidate {
	var all []candidate
	for _, id := range ids {
		all = append(all, candidate{id: id})
	}
	return all
}

func withServerDown(all []candidate, id string, d time.Duration) []candidate {
	all = slices.Clone(all)
	for i := range all {
		if all[i].id == id {
			all[i].downFor = d
		}
	}
	return all
}

func voter(n uint64, server string) member { return member{id: n, server: server, started: true} }

func learner(n uint64, server string, started bool) member {
	return member{id: n, server: server, learner: true, started: started}
}

func TestPlanVoters(t *testing.T) {
	abc := liveServers("a", "b", "c")
	a, b, c := voter(1, "a"), voter(2, "b"), voter(3, "c")
	add := func(s string) voterStep { return voterStep{kind: addLearner, server: s} }
	up := func(m uint64) voterStep { return voterStep{kind: promote, member: m} }
	drop := func(m uint64) voterStep { return voterStep{kind: remove, member: m} }
	none := voterStep{}
	for _, tt := range []struct {
		name string
		e    planInput
		want voterStep
	}{
		{"one server", newPlanInput(liveServers("a"), a), none},
		{"two servers keep one voter", newPlanInput(liveServers("a", "b"), a), none},
		{"third server adds the first learner", newPlanInput(abc, a), add("b")},
		{"second learner is added before any promotion", newPlanInput(abc, a, learner(2, "b", true)), add("c")},
		{"first learner is promoted", newPlanInput(abc, a, learner(2, "b", true), learner(3, "c", false)), up(2)},
		{"unstarted learner is not promoted", newPlanInput(abc, a, b, learner(3, "c", false)), none},
		{"second learner is promoted", newPlanInput(abc, a, b, learner(3, "c", true)), up(3)},
		{"three", newPlanInput(abc, a, b, c), none},
		{"no second voter while the third server is down", newPlanInput(withServerDown(abc, "c", time.Second), a), none},
		{"four servers", newPlanInput(liveServers("a", "b", "c", "d"), a, b, c), none},
		{"five servers", newPlanInput(liveServers("a", "b", "c", "d", "e"), a, b, c), add("d")},
		{"voter briefly down", newPlanInput(withServerDown(liveServers("a", "b", "c", "d"), "b", time.Second), a, b, c), none},
		{"lost voter without a replacement", newPlanInput(withServerDown(abc, "b", testGrace), a, b, c), none},
		{"lost voter is removed first", newPlanInput(withServerDown(liveServers("a", "b", "c", "d"), "b", testGrace), a, b, c), drop(2)},
		{"replacement is added after the removal", newPlanInput(withServerDown(liveServers("a", "b", "c", "d"), "b", testGrace), a, c), add("d")},
		{"two of three voters lost leaves no quorum", newPlanInput(
			withServerDown(withServerDown(liveServers("a", "b", "c", "d"), "b", testGrace), "c", testGrace), a, b, c), none},
		{"a voter's server was removed", newPlanInput(liveServers("a", "b", "d"), a, b, c), drop(3)},
		{"surplus voters: the lost one is removed", newPlanInput(withServerDown(liveServers("a", "b", "c", "d"), "b", testGrace), a, b, c, voter(4, "d")), drop(2)},
		{"surplus voters: the newest is removed", newPlanInput(liveServers("a", "b", "c", "d"), a, b, c, voter(4, "d")), drop(4)},
		{"a learner lost before it started", newPlanInput(withServerDown(abc, "b", time.Second), a, learner(2, "b", false)), drop(2)},
		{"a learner that restarts", newPlanInput(withServerDown(liveServers("a", "b", "c", "d", "e"), "b", time.Second), a, learner(2, "b", true), c, voter(4, "d"), voter(5, "e")), none},
		{"a learner whose server was removed", newPlanInput(liveServers("a", "c"), a, learner(2, "b", true)), drop(2)},
		{"surplus learner", newPlanInput(abc, a, b, c, learner(4, "c", true)), drop(4)},
		{"zone without a voter is preferred", newPlanInput([]candidate{{id: "a", zone: "x"}, {id: "b", zone: "x"}, {id: "c", zone: "y"}}, a), add("c")},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got := planVoters(tt.e)
			got.reason = ""
			if got != tt.want {
				t.Errorf("got %v, want %v", got, tt.want)
			}
		})
	}
}

// TestPlanVotersProperties checks that no planned change to the voters loses quorum, whatever
// faults the servers suffer. Once the faults stop, the voters must converge to the desired set in a
// few steps.
func TestPlanVotersProperties(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := &voterSimulation{t: t, nextID: 1}
		w.e.grace = testGrace
		w.join()
		w.e.members = []member{{id: w.id(), server: "s01", started: true}}
		t.Repeat(map[string]func(*rapid.T){
			"join": func(t *rapid.T) {
				if len(w.e.servers) == 9 {
					t.Skip("enough")
				}
				w.join()
			},
			"away": func(t *rapid.T) {
				w.pick(t).downFor = time.Duration(rapid.IntRange(1, 2).Draw(t, "how long")) * testGrace / 2
			},
			"return": func(t *rapid.T) { w.pick(t).downFor = 0 },
			"remove": func(t *rapid.T) {
				id := w.pick(t).id
				w.e.servers = slices.DeleteFunc(w.e.servers, func(s candidate) bool { return s.id == id && len(w.e.servers) > 1 })
			},
			"step": func(*rapid.T) { w.step() },
		})
		for i := range w.e.servers {
			w.e.servers[i].downFor = 0
		}
		for range 40 {
			if !w.step() {
				break
			}
		}
		if w.alive() <= len(w.e.voters())/2 {
			return // The operator removed a quorum of voters, so no progress is possible.
		}
		if got, want := len(w.e.voters()), record.VotersWanted(len(w.e.servers)); got != want || len(w.e.learners()) > 0 {
			t.Fatalf("%d servers have %d voters and %d learners, want %d", len(w.e.servers), got, len(w.e.learners()), want)
		}
	})
}

// voterSimulation simulates a cluster in which every step succeeds.
type voterSimulation struct {
	t      *rapid.T
	e      planInput
	nextID uint64
	joined int
}

func (w *voterSimulation) id() uint64 { w.nextID++; return w.nextID }

func (w *voterSimulation) join() {
	w.joined++
	w.e.servers = append(w.e.servers, candidate{
		id: fmt.Sprintf("s%02d", w.joined), zone: rapid.SampledFrom([]string{"", "x", "y"}).Draw(w.t, "zone"),
	})
}

func (w *voterSimulation) pick(t *rapid.T) *candidate {
	return &w.e.servers[rapid.IntRange(0, len(w.e.servers)-1).Draw(t, "server")]
}

func (w *voterSimulation) alive() int {
	n := 0
	for _, m := range w.e.voters() {
		if w.e.alive(m) {
			n++
		}
	}
	return n
}

func (w *voterSimulation) step() bool {
	before := w.alive() > len(w.e.voters())/2
	if !before {
		return false // Without quorum, etcd would not respond.
	}
	s := planVoters(w.e)
	switch s.kind {
	case noStep:
		return false
	case addLearner:
		w.e.members = append(w.e.members, member{id: w.id(), server: s.server, learner: true, started: true})
	default:
		i := slices.IndexFunc(w.e.members, func(m member) bool { return m.id == s.member })
		if s.kind == promote {
			w.e.members[i].learner = false
		} else {
			w.e.members = slices.Delete(w.e.members, i, i+1)
		}
	}
	if w.alive() <= len(w.e.voters())/2 {
		w.t.Fatalf("%v left %d of %d voters alive", s, w.alive(), len(w.e.voters()))
	}
	return true
}
