package machine

import (
	"context"
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
)

// A job completes its catalog write and emits its event even if the job is canceled. This matters
// because the write can appear in the catalog view before its response arrives. The next reconcile
// pass then cancels the job while the job is still waiting for that response.
func TestWriteCompletesAfterJobCanceled(t *testing.T) {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	for name, c := range map[string]struct {
		do     func(a *Reconciler, m *catalogv1.Machine) error
		reason string
	}{
		"migration declined": {func(a *Reconciler, m *catalogv1.Machine) error {
			return a.migrations.recordFailure(ended, m, "no capacity")
		}, "machine-migration-failed"},
		"checkpoint rejected": {func(a *Reconciler, m *catalogv1.Machine) error {
			return a.checkpoints.refuse(ended, m, errors.New("damaged"))
		}, "machine-not-resumed"},
		"checkpoint consumed": {func(a *Reconciler, m *catalogv1.Machine) error {
			handle, err := new(fake.Hypervisor).Start(ended, hypervisor.Spec{ID: "m-1"})
			if err != nil {
				return err
			}
			return a.checkpoints.consume(ended, m, &catalogv1.Checkpoint{}, &guest{id: "m-1", handle: handle})
		}, "machine-resumed"},
	} {
		t.Run(name, func(t *testing.T) {
			w := agenttest.NewCatalog(t)
			m := &catalogv1.Machine{
				Meta: &argonv1.Meta{Id: "m", Name: "m"}, Assignment: &catalogv1.Assignment{
					ServerId: "a", Epoch: 1, LastEpoch: 2,
					Migration: &argonv1.Migration{Id: "i", ToServerId: "b", Epoch: 2},
				}, Run: &catalogv1.MachineRun{Desired: wantRunning, Resume: &argonv1.Resume{CheckpointId: "c"}},
			}
			if err := w.Store.Machines.Create(t.Context(), m); err != nil {
				t.Fatal(err)
			}
			w.Until("known", func(st *catalog.State) bool { return st.Machines.Get("m") != nil })
			a := newReconciler(w.Env("a"), Options{Ports: fakePorts{}, Dirs: fakeDirs{}})
			if err := c.do(a, m); err != nil {
				t.Fatal(err)
			}
			w.AwaitEvent("machine", "m", c.reason)
		})
	}
}

// A stale observation does not overwrite newer status: a machine that was stopped and has started
// again is not reported as stopped.
func TestStaleReportIsRejected(t *testing.T) {
	w := agenttest.NewCatalog(t)
	m := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "m", Name: "m"}, Assignment: &catalogv1.Assignment{ServerId: "a", Epoch: 1}, Run: &catalogv1.MachineRun{Desired: wantStopped},
		Status: &catalogv1.MachineStatus{State: stateStopping, ServerId: "a", Epoch: 1},
	}
	if err := w.Store.Machines.Create(t.Context(), m); err != nil {
		t.Fatal(err)
	}
	seen := proto.CloneOf(m)
	a := newReconciler(w.Env("a"), Options{})
	// The machine was started and then asked to stop again.
	if _, err := w.Store.Machines.Update(t.Context(), "m", func(m *catalogv1.Machine) error {
		m.Status.State = stateRunning
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	if err := a.report(t.Context(), seen, "a", observation{state: stateStopped}); !errors.Is(err, reconcile.ErrStale) {
		t.Errorf("stale report returned %v, want ErrStale", err)
	}
}

// The source plans an abort if its view does not show the handover yet. It must not reattach the disks.
func TestAbortAfterHandoverKeepsDisksDetached(t *testing.T) {
	w := agenttest.NewCatalog(t)
	m := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "m", Name: "m"}, Assignment: &catalogv1.Assignment{ServerId: "b", Epoch: 2},
	}
	if err := w.Store.Machines.Create(t.Context(), m); err != nil {
		t.Fatal(err)
	}
	seen := proto.CloneOf(m)
	seen.Assignment = &catalogv1.Assignment{
		ServerId: "a", Epoch: 1, Migration: &argonv1.Migration{Id: "i", ToServerId: "b", Epoch: 2},
	}
	g := &guest{guestSeen: guestSeen{phase: guestPhase{is: handingOver, of: "i"}}}
	err := newReconciler(w.Env("a"), Options{}).migrations.abort(t.Context(), seen, g, "source server was interrupted")
	if !errors.Is(err, reconcile.ErrStale) || g.phase.is != handingOver {
		t.Errorf("abort returned %v and left the phase %q, want ErrStale and %q", err, g.phase.is, handingOver)
	}
}
