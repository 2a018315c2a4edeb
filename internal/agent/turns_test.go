package agent

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// However many machines are to be started, and whenever they come: no more than the
// limit are begun within bootTime, the oldest of them first, and all at last.
func TestTurns(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		limit := rapid.IntRange(1, 8).Draw(t, "limit")
		now := time.Unix(1000, 0)
		var waiting []string
		begun := map[string]time.Time{}
		for n := 0; n < 40 || len(waiting) > 0; n++ {
			if n < 40 {
				for range rapid.IntRange(0, 3).Draw(t, "more") {
					waiting = append(waiting, fmt.Sprintf("%03d", 999-len(begun)-len(waiting)))
				}
			}
			now = now.Add(time.Duration(rapid.IntRange(1, 1500).Draw(t, "ms")) * time.Millisecond)
			var others []time.Time
			for _, at := range begun {
				others = append(others, at)
			}
			now := now
			chosen := turns(waiting, others, limit, now)
			for _, id := range chosen {
				begun[id] = now
			}
			waiting = slices.DeleteFunc(waiting, func(id string) bool { return slices.Contains(chosen, id) })
			if len(chosen) > 0 && len(waiting) > 0 && slices.Max(chosen) > slices.Min(waiting) {
				t.Fatalf("%v are started before %v", chosen, waiting)
			}
			recent := 0
			for _, at := range begun {
				if now.Sub(at) < bootTime {
					recent++
				}
			}
			if recent > limit || recent < limit && len(waiting) > 0 {
				t.Fatalf("%d of at most %d were started within %v, and %d wait", recent, limit, bootTime, len(waiting))
			}
		}
	})
	if got := turns([]string{"b", "a"}, nil, 0, time.Now()); !slices.Equal(got, []string{"a", "b"}) {
		t.Errorf("without a limit: %v", got)
	}
}

// An agent keeps to the limit, and starts all machines.
func TestMachinesStartInTurns(t *testing.T) {
	w := newRecords(t)
	w.startLimit = 1
	w.join("a")
	t.Cleanup(func() { // as kill, which is for a host with one machine
		w.hosts["a"].stop()
		<-w.hosts["a"].done
		w.hosts["a"].hypervisor.KillAll()
	})
	machines := []string{"m1", "m2", "m3"}
	txn := w.store.Txn()
	for _, id := range machines {
		txn.Create(&argonv1.Machine{
			Meta: &argonv1.Meta{Id: id, Name: id}, Spec: &argonv1.MachineSpec{Cpus: 1, MemoryBytes: gib},
			Run: &argonv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING}, Assignment: &argonv1.Assignment{ServerId: "a", Epoch: 1},
		})
	}
	if err := txn.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.until("all running", func(st *catalog.State) bool {
		return !slices.ContainsFunc(machines, func(id string) bool { return st.Machines.Get(id).GetStatus().GetState() != stateRunning })
	})
	a := w.hosts["a"].agent
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, id := range machines[1:] {
		if after := a.machines[id].begunAt.Sub(a.machines[machines[i]].begunAt); after < bootTime {
			t.Errorf("%s was started %v after %s", id, after, machines[i])
		}
	}
}
