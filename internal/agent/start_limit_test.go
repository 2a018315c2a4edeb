package agent

import (
	"slices"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/catalog"
)

// An agent obeys the start limit and eventually starts all machines.
func TestStartLimit(t *testing.T) {
	w := newEmptyTestCluster(t)
	w.startLimit = 1
	w.join("a")
	t.Cleanup(func() { // Do the same as host.kill, which cannot be used because it supports only hosts with one machine.
		w.hosts["a"].stop()
		<-w.hosts["a"].done
		w.hosts["a"].hypervisor.KillAll()
	})
	machines := []string{"m1", "m2", "m3"}
	txn := w.store.Txn()
	for _, id := range machines {
		txn.Create(&catalogv1.Machine{
			Meta: &argonv1.Meta{Id: id, Name: id}, Spec: &argonv1.MachineSpec{Cpus: 1, MemoryBytes: gib},
			Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING}, Assignment: &catalogv1.Assignment{ServerId: "a", Epoch: 1},
		})
	}
	if err := txn.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.until("all running", func(st *catalog.State) bool {
		return !slices.ContainsFunc(machines, func(id string) bool { return st.Machines.Get(id).GetStatus().GetState() != stateRunning })
	})
	a := w.hosts["a"].agent
	for i, id := range machines[1:] {
		if after := a.machines.LastStart(id).Sub(a.machines.LastStart(machines[i])); after < machine.BootTime {
			t.Errorf("%s was started %v after %s", id, after, machines[i])
		}
	}
}
