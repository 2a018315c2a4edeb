package agent

import (
	"testing"
	"time"

	"go.uber.org/goleak"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	wantRunning = argonv1.DesiredState_DESIRED_STATE_RUNNING
	wantStopped = argonv1.DesiredState_DESIRED_STATE_STOPPED
	wantRemoved = argonv1.DesiredState_DESIRED_STATE_REMOVED
)

const wantSuspended = argonv1.DesiredState_DESIRED_STATE_SUSPENDED

// An agent runs a reconcile pass when one of its own machines changes, but not when another
// server's machine does.
func TestUnrelatedChangesTriggerNoPass(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(1, "a")
	w.waitRunning(0)
	a := w.hosts["a"]
	a.stopDaemon()
	a.tick = time.Hour
	a.start()
	change := func(id string, cpus int) {
		_, err := w.store.Machines.Update(t.Context(), id, func(m *catalogv1.Machine) error {
			m.Spec.Cpus = uint32(cpus)
			return nil
		})
		if err == nil {
			err = a.agent.View.Sync(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	other := &catalogv1.Machine{Meta: &argonv1.Meta{Id: "other", Name: "other"}, Spec: &argonv1.MachineSpec{}, Run: &catalogv1.MachineRun{Desired: wantStopped}}
	if err := w.store.Machines.Create(t.Context(), other); err != nil {
		t.Fatal(err)
	}
	for n, before := 2, a.passes.Load(); a.passes.Load() < before+3; n++ {
		change("m", n) // Repeat until the agent has adopted its guest and reacts to each change.
	}
	// Jobs that are still running from the agent's startup also trigger passes, so repeat the
	// measurement until they have finished. Repeating cannot hide a bug: an agent that reacts to
	// the other server's machine fails every round.
	var counts []int64
	for range 20 {
		before := a.passes.Load()
		for n := range 50 {
			change("other", n)
		}
		passes := int64(a.passes.Load() - before)
		if passes <= 10 {
			return
		}
		counts = append(counts, passes)
	}
	t.Errorf("rounds of 50 changes to another machine triggered %v passes, want at most 10", counts)
}
