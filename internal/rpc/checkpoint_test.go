package rpc

import (
	"context"
	"slices"
	"sync"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// withRunning returns a fixture in which the machine "web" runs on server "a" with two disks. The
// fixture's fake agents create replicas and take snapshots. They do not handle checkpoints, which
// each test simulates itself.
func withRunning(t *testing.T) *fixture {
	t.Helper()
	w := withVolume(t, "root")
	_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	_, err = w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "web"},
		Spec: &argonv1.MachineSpec{VolumeIds: []string{"root", "data"}, MemoryBytes: 1 << 30},
	})
	w.must(err)
	w.machine(func(m *catalogv1.Machine) {
		m.Assignment.ServerId, m.Assignment.Epoch = "A", 1
		m.Status = &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING, ServerId: "A", Epoch: 1}
	})
	return w
}

// machine updates the record of machine web directly, bypassing the API.
func (w *fixture) machine(change func(*catalogv1.Machine)) {
	w.t.Helper()
	m, err := w.store.Machines.ByName(w.t.Context(), "web")
	w.must(err)
	_, err = w.store.Machines.Update(w.t.Context(), m.GetMeta().GetId(), func(m *catalogv1.Machine) error {
		change(m)
		return nil
	})
	w.must(err)
}

// checkpoint updates a checkpoint's record directly, bypassing the API.
func (w *fixture) checkpoint(name string, change func(*catalogv1.Checkpoint)) {
	w.t.Helper()
	c, err := w.store.Checkpoints.ByName(w.t.Context(), name)
	w.must(err)
	_, err = w.store.Checkpoints.Update(w.t.Context(), c.GetMeta().GetId(), func(c *catalogv1.Checkpoint) error {
		change(c)
		return nil
	})
	w.must(err)
}

// completeCheckpoints completes every requested checkpoint, as the agent and the leader would,
// until the test ends.
func (w *fixture) completeCheckpoints() {
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() {
		for ctx.Err() == nil {
			changed := w.view.Changed()
			st := w.view.State()
			for id, c := range st.Checkpoints.All() {
				if c.GetState() == argonv1.CheckpointState_CHECKPOINT_STATE_REQUESTED && volumes.ReplicasSettled(st, st.Volumes.Get(c.GetMemoryVolumeId())) {
					w.completeCheckpoint(ctx, st, id)
				}
			}
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	})
	w.t.Cleanup(func() { cancel(); done.Wait() })
}

// completeCheckpoint completes one checkpoint. After a conflict, the next pass of
// completeCheckpoints retries.
func (w *fixture) completeCheckpoint(ctx context.Context, st *catalog.State, id string) {
	c := proto.CloneOf(st.Checkpoints.Get(id))
	m := proto.CloneOf(st.Machines.Get(c.GetMachineId()))
	c.State, c.ServerId, c.Epoch, c.Machine = argonv1.CheckpointState_CHECKPOINT_STATE_READY, m.GetAssignment().GetServerId(), m.GetAssignment().GetEpoch(), proto.CloneOf(m)
	txn := w.store.Txn()
	if c.GetPurpose() == argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND {
		m.Run.Resume, m.Assignment.ServerId = &argonv1.Resume{CheckpointId: id}, ""
		m.Status = &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_SUSPENDED}
		_ = txn.Put(m).Put(c).Commit(ctx)
		return
	}
	c.Snapshots = map[string]uint32{}
	for _, volume := range m.GetSpec().GetVolumeIds() {
		v := proto.CloneOf(st.Volumes.Get(volume))
		v.NextSnapshotId = max(v.GetNextSnapshotId(), 1)
		s := &argonv1.Snapshot{Id: v.GetNextSnapshotId(), Name: "checkpoint-" + id, State: argonv1.SnapshotState_SNAPSHOT_STATE_READY, SizeBytes: v.GetSizeBytes()}
		for _, r := range v.GetReplicas() {
			s.ReplicaIds = append(s.ReplicaIds, r.GetId())
		}
		v.NextSnapshotId++
		v.Snapshots, c.Snapshots[volume] = append(v.Snapshots, s), s.GetId()
		txn.Put(v)
	}
	_ = txn.Put(c).Commit(ctx)
}

// checkpointed returns a fixture in which machine web is stopped and has a checkpoint named "then".
func checkpointed(t *testing.T) *fixture {
	t.Helper()
	w := withRunning(t)
	w.completeCheckpoints()
	_, err := call(t, w.machines.CheckpointMachine, &argonv1.CheckpointMachineRequest{Name: "web", Checkpoint: "then"})
	w.must(err)
	w.stopWeb()
	return w
}

// stopWeb stops machine web and records it as stopped.
func (w *fixture) stopWeb() {
	w.t.Helper()
	_, err := call(w.t, w.machines.StopMachine, &argonv1.StopMachineRequest{Name: "web"})
	w.must(err)
	w.machine(func(m *catalogv1.Machine) {
		m.Assignment.ServerId, m.Status = "", &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_STOPPED}
	})
}

// server updates a server's record.
func (w *fixture) server(id string, change func(*argonv1.Server)) {
	w.t.Helper()
	_, err := w.store.Servers.Update(w.t.Context(), id, func(s *argonv1.Server) error {
		change(s)
		return nil
	})
	w.must(err)
}

// allRecords returns the catalog records that must stay unchanged when an API call is rejected.
func (w *fixture) allRecords() []proto.Message {
	w.t.Helper()
	w.must(w.view.Sync(w.t.Context()))
	st := w.view.State()
	var all []proto.Message
	for _, m := range resource.SortedRecords(&st.Machines) {
		all = append(all, m)
	}
	for _, v := range resource.SortedRecords(&st.Volumes) {
		all = append(all, v)
	}
	for _, c := range resource.SortedRecords(&st.Checkpoints) {
		all = append(all, c)
	}
	return all
}

func sameRecords(a, b []proto.Message) bool {
	return slices.EqualFunc(a, b, func(x, y proto.Message) bool { return proto.Equal(x, y) })
}

func (w *fixture) resumeFrom(checkpoint, server string) error {
	_, err := call(w.t, w.machines.ResumeMachine, &argonv1.ResumeMachineRequest{Name: "web", Checkpoint: checkpoint, Server: server})
	return err
}

func (w *fixture) clone(name string) error {
	_, err := call(w.t, w.machines.CloneMachine, &argonv1.CloneMachineRequest{Name: "web", Clone: name, Checkpoint: "then"})
	return err
}

// A checkpoint with a missing part cannot be resumed or cloned, and the attempt changes nothing.
func TestCheckpointWithMissingParts(t *testing.T) {
	snapshot := func(change func(*catalogv1.Volume, *argonv1.Snapshot)) func(w *fixture) {
		return func(w *fixture) { w.updateVolume("data", func(v *catalogv1.Volume) { change(v, v.GetSnapshots()[0]) }) }
	}
	memory := func(change func(*catalogv1.Volume)) func(w *fixture) {
		return func(w *fixture) {
			c, err := w.store.Checkpoints.ByName(w.t.Context(), "then")
			w.must(err)
			_, err = w.store.Volumes.Update(w.t.Context(), c.GetMemoryVolumeId(), func(v *catalogv1.Volume) error {
				change(v)
				return nil
			})
			w.must(err)
		}
	}
	for says, change := range map[string]func(w *fixture){
		"the snapshot of its disk data no longer exists": snapshot(func(v *catalogv1.Volume, _ *argonv1.Snapshot) { v.Snapshots = nil }),
		"snapshot of its disk data no longer exists":     snapshot(func(_ *catalogv1.Volume, s *argonv1.Snapshot) { s.Removing = true }),
		"its disk": func(w *fixture) {
			v, err := w.store.Volumes.ByName(w.t.Context(), "data")
			w.must(err)
			w.must(w.store.Volumes.Delete(w.t.Context(), v))
		},
		"its memory volume has no replica in sync": memory(func(v *catalogv1.Volume) {
			for _, r := range v.GetReplicas() {
				r.State = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
			}
		}),
		"its memory volume is in sync only on servers that are down": memory(func(v *catalogv1.Volume) {
			v.Replicas = v.GetReplicas()[:1]
			v.Replicas[0].ServerId = "Z"
		}),
		"its memory volume no longer exists": func(w *fixture) {
			c, err := w.store.Checkpoints.ByName(w.t.Context(), "then")
			w.must(err)
			v, err := w.store.Volumes.Get(w.t.Context(), c.GetMemoryVolumeId())
			w.must(err)
			w.must(w.store.Volumes.Delete(w.t.Context(), v))
		},
	} {
		t.Run(says, func(t *testing.T) {
			w := checkpointed(t)
			change(w)
			before := w.allRecords()
			wantError(t, w.resumeFrom("then", ""), connect.CodeFailedPrecondition, says)
			wantError(t, w.clone("twin"), connect.CodeFailedPrecondition, says)
			if !sameRecords(before, w.allRecords()) {
				t.Error("rejected call changed the catalog")
			}
			view, err := call(t, w.checkpoints.GetCheckpoint, &argonv1.GetCheckpointRequest{Name: "then"})
			if err != nil || view.GetCheckpoint().GetUnusableReason() == "" {
				t.Errorf("GetCheckpoint() = %v, %v; want an unusable reason", view, err)
			}
		})
	}
}

// A machine cannot resume on an unsuitable server, whether from a checkpoint or from a suspend.
func TestResumeOnUnsuitableServer(t *testing.T) {
	full := func(w *fixture) {
		w.server("B", func(s *argonv1.Server) { s.Capacity.MemoryBytes = 1 << 30 })
	}
	for name, c := range map[string]struct {
		server      string
		change      func(w *fixture)
		code        connect.Code
		wantMessage string
	}{
		"unknown": {"z", func(*fixture) {}, connect.CodeNotFound, `server "z" does not exist`},
		"full":    {"b", full, connect.CodeResourceExhausted, "on server b"},
		"drained": {"b", func(w *fixture) {
			w.server("B", func(s *argonv1.Server) { s.Drain = &argonv1.Drain{} })
		}, connect.CodeFailedPrecondition, "server b is drained"},
		"witness": {"b", func(w *fixture) {
			w.server("B", func(s *argonv1.Server) { s.Witness = true })
		}, connect.CodeFailedPrecondition, "server b is a witness"},
		"down": {"c", func(w *fixture) {
			w.must(w.store.Servers.Create(w.t.Context(), &argonv1.Server{Meta: &argonv1.Meta{Id: "C", Name: "c"}, Roles: record.AllRoles()}))
		}, connect.CodeFailedPrecondition, "server c is down"},
		"no server has capacity": {"", func(w *fixture) {
			full(w)
			w.server("A", func(s *argonv1.Server) { s.Capacity.MemoryBytes = 1 << 30 })
		}, connect.CodeResourceExhausted, "memory free"},
	} {
		t.Run(name, func(t *testing.T) {
			w := checkpointed(t)
			c.change(w)
			before := w.allRecords()
			wantError(t, w.resumeFrom("then", c.server), c.code, c.wantMessage)
			if !sameRecords(before, w.allRecords()) {
				t.Error("rejected call changed the catalog")
			}
			// Repeat with the machine suspended.
			w.machine(func(m *catalogv1.Machine) {
				m.Run.Desired, m.Run.Resume = argonv1.DesiredState_DESIRED_STATE_SUSPENDED, &argonv1.Resume{CheckpointId: "x"}
			})
			before = w.allRecords()
			wantError(t, w.resumeFrom("", c.server), c.code, c.wantMessage)
			if !sameRecords(before, w.allRecords()) {
				t.Error("rejected resume of the suspended machine changed the catalog")
			}
		})
	}
}

func TestCheckpointsAreRefused(t *testing.T) {
	w := checkpointed(t)
	take := func(name string) error {
		_, err := call(t, w.machines.CheckpointMachine, &argonv1.CheckpointMachineRequest{Name: "web", Checkpoint: name})
		return err
	}
	suspend := func() error {
		_, err := call(t, w.machines.SuspendMachine, &argonv1.SuspendMachineRequest{Name: "web"})
		return err
	}
	before := w.allRecords()
	wantError(t, take("later"), connect.CodeFailedPrecondition, "is stopped")
	wantError(t, suspend(), connect.CodeFailedPrecondition, "is stopped")
	wantError(t, w.clone("web"), connect.CodeAlreadyExists, `machine "web" already exists`)
	wantError(t, w.clone("data"), connect.CodeAlreadyExists, `volume "data" already exists`)
	wantError(t, w.clone("No"), connect.CodeInvalidArgument, "machine name")
	wantError(t, w.resumeFrom("none", ""), connect.CodeNotFound, `checkpoint "none"`)
	wantError(t, w.resumeFrom("", ""), connect.CodeFailedPrecondition, "is not suspended")
	if !sameRecords(before, w.allRecords()) {
		t.Error("rejected call changed the catalog")
	}
	for state, says := range map[argonv1.CheckpointState]string{
		argonv1.CheckpointState_CHECKPOINT_STATE_TAKING: "it is taking", argonv1.CheckpointState_CHECKPOINT_STATE_FAILED: "it is failed", argonv1.CheckpointState_CHECKPOINT_STATE_REMOVING: "it is removing",
	} {
		w.checkpoint("then", func(c *catalogv1.Checkpoint) { c.State = state })
		wantError(t, w.resumeFrom("then", ""), connect.CodeFailedPrecondition, says)
		wantError(t, w.clone("twin"), connect.CodeFailedPrecondition, says)
	}
	w.checkpoint("then", func(c *catalogv1.Checkpoint) { c.State = argonv1.CheckpointState_CHECKPOINT_STATE_READY })

	w.machine(func(m *catalogv1.Machine) {
		m.Run.Desired, m.Assignment.ServerId = argonv1.DesiredState_DESIRED_STATE_RUNNING, "A"
		m.Status = &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING, ServerId: "A", Epoch: m.GetAssignment().GetEpoch()}
	})
	before = w.allRecords()
	wantError(t, take("then"), connect.CodeAlreadyExists, `checkpoint "then" already exists`)
	wantError(t, take("Then"), connect.CodeInvalidArgument, "checkpoint name")
	wantError(t, w.resumeFrom("then", ""), connect.CodeFailedPrecondition, "stop it first")
	for _, id := range []string{"A", "B"} {
		w.server(id, func(s *argonv1.Server) { s.Used = &argonv1.Resources{DiskBytes: 99 << 30} })
	}
	wantError(t, take("later"), connect.CodeResourceExhausted, "no capacity for the machine's memory")
	wantError(t, suspend(), connect.CodeResourceExhausted, "no capacity for the machine's memory")
	if !sameRecords(before, w.allRecords()) {
		t.Error("rejected call changed the catalog")
	}
}

// Of two conflicting concurrent calls, one succeeds and the other gets an error.
func TestConcurrentCheckpointCalls(t *testing.T) {
	take := func(w *fixture) error {
		_, err := call(w.t, w.machines.CheckpointMachine, &argonv1.CheckpointMachineRequest{Name: "web"})
		return err
	}
	suspend := func(w *fixture) error {
		_, err := call(w.t, w.machines.SuspendMachine, &argonv1.SuspendMachineRequest{Name: "web"})
		return err
	}
	for name, c := range map[string]struct {
		before func(t *testing.T) *fixture
		a, b   func(w *fixture) error
	}{
		"checkpoint and suspend": {withRunning, take, suspend},
		"checkpoint twice":       {withRunning, take, take},
		"suspend twice":          {withRunning, suspend, suspend},
		"resume twice": {
			func(t *testing.T) *fixture {
				w := withRunning(t)
				w.completeCheckpoints()
				w.must(suspend(w))
				return w
			},
			func(w *fixture) error { return w.resumeFrom("", "a") }, func(w *fixture) error { return w.resumeFrom("", "b") },
		},
		"resume from a checkpoint twice": {
			checkpointed,
			func(w *fixture) error { return w.resumeFrom("then", "a") }, func(w *fixture) error { return w.resumeFrom("then", "b") },
		},
		"resume from and remove a checkpoint": {
			checkpointed, func(w *fixture) error { return w.resumeFrom("then", "") },
			func(w *fixture) error {
				_, err := call(w.t, w.checkpoints.RemoveCheckpoint, &argonv1.RemoveCheckpointRequest{Name: "then"})
				return err
			},
		},
		"clone twice to the same name": {
			checkpointed, func(w *fixture) error { return w.clone("twin") }, func(w *fixture) error { return w.clone("twin") },
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := c.before(t)
			results := make(chan error, 2)
			for _, call := range []func(w *fixture) error{c.a, c.b} {
				go func() { results <- call(w) }()
			}
			// The call that succeeds waits until the checkpoint is taken, so the call that fails
			// returns first.
			errs := []error{<-results}
			w.completeCheckpoints()
			errs = append(errs, <-results)
			won := 0
			for _, err := range errs {
				switch code := connect.CodeOf(err); {
				case err == nil:
					won++
				case code != connect.CodeFailedPrecondition && code != connect.CodeAlreadyExists && code != connect.CodeNotFound:
					t.Errorf("unexpected error: %v", err)
				}
			}
			if won != 1 {
				t.Errorf("%d of 2 calls succeeded, want 1: %v", won, errs)
			}
		})
	}
}

// Each guest that resumes from a checkpoint gets a new VM generation ID, unless it was saved
// without a generation ID device.
func TestGenerationIDs(t *testing.T) {
	for name, old := range map[string]bool{"with generation ID device": false, "without generation ID device": true} {
		t.Run(name, func(t *testing.T) {
			w := withRunning(t)
			if old {
				w.machine(func(m *catalogv1.Machine) { m.Run.GenerationId = "" })
			}
			w.completeCheckpoints()
			_, err := call(t, w.machines.CheckpointMachine, &argonv1.CheckpointMachineRequest{Name: "web", Checkpoint: "then"})
			w.must(err)
			w.stopWeb()
			w.must(w.clone("twin"))
			seen := map[string]bool{}
			generation := func(machine string) string {
				m, err := w.store.Machines.ByName(t.Context(), machine)
				w.must(err)
				return m.GetRun().GetGenerationId()
			}
			for _, g := range []string{generation("web"), generation("twin"), func() string {
				w.must(w.resumeFrom("then", ""))
				return generation("web")
			}()} {
				if (g == "") != old || g != "" && seen[g] {
					t.Errorf("unexpected generation ID %q; already seen: %v", g, seen)
				}
				seen[g] = true
			}
		})
	}
}

func TestResumeRestoresLimitsAndUUID(t *testing.T) {
	w := checkpointed(t)
	w.machine(func(m *catalogv1.Machine) {
		m.Spec.MaxCpus, m.Spec.SystemUuid = 7, "8c5f7c1e-3b52-4d0a-9f11-0123456789ab"
		m.Spec.Cpus, m.Spec.Limits = 7, &argonv1.Limits{CpuPercent: 700}
	})
	w.must(w.resumeFrom("then", ""))
	m, err := w.store.Machines.ByName(t.Context(), "web")
	if s := m.GetSpec(); err != nil || s.GetMaxCpus() != 0 || s.GetSystemUuid() != "" {
		t.Errorf("got the spec %v, %v; want that of the checkpoint", s, err)
	}
}

func TestCloneOfCheckpointKeepsBootURL(t *testing.T) {
	const url = "http://192.0.2.1/boot.ipxe"
	w := checkpointed(t)
	w.machine(func(m *catalogv1.Machine) { m.Spec.BootUrl = url })
	res, err := call(t, w.machines.CloneMachine, &argonv1.CloneMachineRequest{Name: "web", Clone: "b", Checkpoint: "then"})
	if got := res.GetMachine().GetSpec().GetBootUrl(); got != url {
		t.Errorf("got %q, %v; want %q", got, err, url)
	}
}

func TestResumeDropsUnreachableShare(t *testing.T) {
	w := checkpointed(t)
	w.machine(func(m *catalogv1.Machine) { m.Spec.Shares = []*argonv1.ShareMount{{Name: "files"}} })
	res, err := call(t, w.machines.ResumeMachine, &argonv1.ResumeMachineRequest{Name: "web", Checkpoint: "then"})
	if got := res.GetMachine().GetSpec().GetShares(); err != nil || len(got) > 0 || len(res.GetWarnings()) != 1 {
		t.Errorf("got %v, %v; want no shares, and a warning", res, err)
	}
}

// The removal of a checkpoint would ignore the protection of its memory volume.
func TestMemoryVolumeCannotBeProtected(t *testing.T) {
	w := checkpointed(t)
	c, err := w.store.Checkpoints.ByName(t.Context(), "then")
	w.must(err)
	v, err := w.store.Volumes.Get(t.Context(), c.GetMemoryVolumeId())
	w.must(err)
	protect := &client.Change{Name: v.GetMeta().GetName(), DeletionProtection: proto.Bool(true)}
	if _, err := client.Set[*argonv1.Volume](t.Context(), w.client, protect); reasonOf(err) != resource.ReasonInUse {
		t.Errorf("error = %v, want a refusal", err)
	}
}

func TestSuspendRaisesTheGeneration(t *testing.T) {
	w := withRunning(t)
	w.completeCheckpoints()
	var before, after int64
	w.machine(func(m *catalogv1.Machine) { before = int64(m.GetMeta().GetGeneration()) })
	ctx, cancel := context.WithCancel(t.Context())
	var suspending sync.WaitGroup
	suspending.Go(func() { _, _ = w.machines.SuspendMachine(ctx, &argonv1.SuspendMachineRequest{Name: "web"}) })
	_, err := w.env.Await(ctx, func(st *catalog.State) bool {
		m := catalog.Named(&st.Machines, "web")
		after = int64(m.GetMeta().GetGeneration())
		return record.ToSuspend(m)
	})
	cancel()
	suspending.Wait()
	if err != nil || after <= before {
		t.Errorf("the generation went from %d to %d: %v", before, after, err)
	}
}
