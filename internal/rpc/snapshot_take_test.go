package rpc

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// withSlowSnapshots returns a test cluster with the running machine "web". Snapshots of the
// machine's disk "root" complete only when the test calls agentsPass. withSlowSnapshots also
// returns the API object that serves the test's clients.
func withSlowSnapshots(t *testing.T) (*fixture, *API) {
	t.Helper()
	w := newFixture(t)
	api := New(w.local, w.env.Log)
	w.serve(ForSocket(api.Handler()))
	w.must(w.store.Volumes.Create(t.Context(), &catalogv1.Volume{
		Meta: &argonv1.Meta{Id: "V", Name: "root"}, SizeBytes: resource.MiB, DesiredReplicas: 1, Epoch: 1,
		Replicas: []*argonv1.Replica{{Id: 1, ServerId: "A", State: resourcetest.InSync}},
	}))
	w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "M", Name: "web"}, Spec: &argonv1.MachineSpec{VolumeIds: []string{"V"}},
		Assignment: &catalogv1.Assignment{ServerId: "A"}, Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
	}))
	return w, api
}

// requestedSnapshot waits until a snapshot of "root" is being taken.
func (w *fixture) requestedSnapshot() (*catalog.State, *argonv1.Snapshot) {
	w.t.Helper()
	var found *argonv1.Snapshot
	st, err := w.env.Await(w.t.Context(), func(st *catalog.State) bool {
		for _, found = range st.Volumes.Get("V").GetSnapshots() {
			if found.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_CREATING {
				return true
			}
		}
		return false
	})
	w.must(err)
	return st, found
}

func TestSnapshotConsistency(t *testing.T) {
	const (
		crash    = argonv1.SnapshotConsistency_SNAPSHOT_CONSISTENCY_CRASH
		quiesced = argonv1.SnapshotConsistency_SNAPSHOT_CONSISTENCY_QUIESCED
	)
	w, api := withSlowSnapshots(t)
	guests := w.env.Guests.(*fakeGuests)
	there := *w.env
	there.ServerID = "B"
	b := &fixture{t: t, local: &fakeLocal{env: &there}}
	remote := New(b.local, w.env.Log)
	b.serve(ForSocket(remote.Handler()))
	w.setPeers(onePeer{"B", b.listener})
	for _, c := range []struct {
		name, server string
		freeze       error
		expires      bool
		want         argonv1.SnapshotConsistency
	}{
		{"frozen", "A", nil, false, quiesced},
		{"no-agent", "A", hypervisor.ErrNoAgent, false, crash},
		{"expired", "A", nil, true, crash},
		{"frozen-elsewhere", "B", nil, false, quiesced},
		{"expired-elsewhere", "B", nil, true, crash},
	} {
		t.Run(c.name, func(t *testing.T) {
			w.machine(func(m *catalogv1.Machine) { m.Assignment.ServerId = c.server })
			limit, thawed := time.Hour, make(chan struct{})
			if c.expires {
				limit = time.Nanosecond
			}
			api.freezer.Limit, remote.freezer.Limit = limit, limit
			guests.mu.Lock()
			guests.freeze, guests.thawed = c.freeze, thawed
			guests.mu.Unlock()
			var res *argonv1.CreateSnapshotResponse
			done := make(chan error)
			go func() {
				var err error
				res, err = call(t, w.snaps.CreateSnapshot, &argonv1.CreateSnapshotRequest{Machine: "web", Name: c.name})
				done <- err
			}()
			st, _ := w.requestedSnapshot()
			if c.expires {
				<-thawed
			}
			w.agentsPass(t.Context(), st)
			if err := <-done; err != nil {
				t.Fatal(err)
			}
			if c.freeze == nil {
				<-thawed
			}
			if got := res.GetSnapshots()[0].GetSnapshot().GetConsistency(); got != c.want || (len(res.GetWarnings()) > 0) != c.expires {
				t.Errorf("got %v with warnings %q, want %v", got, res.GetWarnings(), c.want)
			}
		})
	}
}

// Freezes of one guest are serialized. A concurrent second freeze would fail, and its cleanup would
// thaw the guest while the first freeze still needs it frozen.
func TestFreezesDoNotOverlap(t *testing.T) {
	w, api := withSlowSnapshots(t)
	m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M"}}
	first, err := api.freezer.FreezeLocal(t.Context(), w.env, m)
	w.must(err)
	impatient, cancel := context.WithCancel(t.Context())
	cancel()
	if second, err := api.freezer.FreezeLocal(impatient, w.env, m); !errors.Is(err, context.Canceled) {
		t.Errorf("the second freeze did not wait: %v", err)
		second.Release()
	}
	if calls := w.env.Guests.(*fakeGuests).calls; !slices.Equal(calls, []string{"freeze"}) || !first.Release() {
		t.Errorf("guest calls = %v", calls)
	}
}

// The temporary snapshot that CopyMachine takes records which run of the daemon created it, so that
// the controller can remove the snapshot after a daemon crash. The snapshot is also removed when
// the caller disconnects.
func TestInterruptedCopyLeavesNoSnapshot(t *testing.T) {
	w, api := withSlowSnapshots(t)
	w.env.RunID = "run"
	w.must(w.store.PutLease(t.Context(), 0, 0, &argonv1.Lease{ServerId: "A", RunId: "run"}))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() {
		_, err := machines.Service{Env: api.local.Env(), Freezer: api.freezer}.CopyMachine(ctx, &argonv1.CopyMachineRequest{Name: "web", Copy: "twin"})
		done <- err
	}()
	if _, s := w.requestedSnapshot(); s.GetTemporaryFor().GetRunId() != "run" || s.GetTemporaryFor().GetServerId() != "A" {
		t.Errorf("the controller could not remove %v after a crash", s)
	}
	cancel()
	<-done
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	if left := st.Volumes.Get("V").GetSnapshots(); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

// A copy of a half-imported volume would look complete, and could keep a failed import from removing its volume.
func TestVolumeIsUnusableDuringImport(t *testing.T) {
	w, api := withSlowSnapshots(t)
	w.must(w.store.Volumes.Create(t.Context(), &catalogv1.Volume{
		Meta: &argonv1.Meta{Name: "half"}, SizeBytes: resource.MiB, DesiredReplicas: 1, Epoch: 1,
		Replicas:     []*argonv1.Replica{{Id: 1, ServerId: "A", State: resourcetest.InSync}},
		TemporaryFor: &argonv1.DaemonRun{ServerId: "A"},
	}))
	_, snapshotErr := volumes.Snapshots{Env: api.local.Env(), Freezer: api.freezer}.CreateSnapshot(t.Context(), &argonv1.CreateSnapshotRequest{Volume: "half", Name: "s"})
	_, setErr := standard.For(api.local.Env(), volumes.Kind()).UpdateResource(t.Context(), &argonv1.UpdateResourceRequest{
		Resource: schema.Wrap(&argonv1.Volume{Meta: &argonv1.Meta{Name: "half", DeletionProtection: true}}),
	})
	for call, err := range map[string]error{"CreateSnapshot": snapshotErr, "UpdateVolume": setErr} {
		if e, ok := errors.AsType[*resource.Error](err); !ok || e.Detail.GetReason() != resource.ReasonBusy {
			t.Errorf("%s returned %v", call, err)
		}
	}
}
