package agent

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	device "github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/volumetest"
)

const (
	cpFailed   = argonv1.CheckpointState_CHECKPOINT_STATE_FAILED
	forSuspend = argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND
)

const manual = argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_MANUAL

// checkpoint requests a checkpoint the way the API does and returns its ID.
func (w *testCluster) checkpoint(purpose argonv1.CheckpointPurpose) string {
	w.t.Helper()
	for {
		// Like the API, retry after a conflict, for example with an agent's status update.
		id, err := w.tryCheckpoint(w.view.State(), purpose)
		if !errors.Is(err, catalog.ErrConflict) {
			if err != nil {
				w.t.Fatal(err)
			}
			return id
		}
	}
}

func (w *testCluster) tryCheckpoint(st *catalog.State, purpose argonv1.CheckpointPurpose) (string, error) {
	ids := workload.CheckpointIDs{Checkpoint: catalog.NewID(), Memory: catalog.NewID()}
	c, memory, err := workload.NewCheckpoint(st, st.Machines.Get("m"), "then", purpose, ids, time.Now())
	if err != nil {
		return "", err
	}
	txn := w.store.Txn().Create(c).Create(memory)
	if purpose == forSuspend {
		m := proto.CloneOf(st.Machines.Get("m"))
		m.Run.Desired = wantSuspended
		txn.Put(m)
	}
	return ids.Checkpoint, txn.Commit(w.t.Context())
}

// resumeFrom resumes the stopped machine from a checkpoint the way the API does.
func (w *testCluster) resumeFrom(id string) {
	w.t.Helper()
	if _, err := w.store.Machines.Update(w.t.Context(), "m", func(m *catalogv1.Machine) error {
		m.Run.Desired, m.Run.Resume = wantRunning, &argonv1.Resume{CheckpointId: id}
		return nil
	}); err != nil {
		w.t.Fatal(err)
	}
}

func unassignedInState(state argonv1.MachineState) func(*catalog.State) bool {
	return func(st *catalog.State) bool {
		m := st.Machines.Get("m")
		return m.GetAssignment().GetServerId() == "" && m.GetStatus().GetState() == state
	}
}

// guestMemory returns the simulated memory of the machine's guest on its assigned server.
func (w *testCluster) guestMemory() string {
	w.t.Helper()
	return w.hosts[w.view.State().Machines.Get("m").GetAssignment().GetServerId()].guest().Memory()
}

func TestCheckpointAndResume(t *testing.T) {
	for name, pausedOnly := range map[string]bool{"live save": false, "paused save": true} {
		t.Run(name, func(t *testing.T) {
			w := newTestCluster(t, "a", "b")
			w.create(2, "a", "b")
			m := w.waitRunning(0)
			g := w.hosts[m.GetAssignment().GetServerId()].guest()
			g.SetMemory("then")
			if pausedOnly {
				g.SavePausedOnly()
			}
			id := w.checkpoint(manual)
			c := w.until("taken", func(st *catalog.State) bool { return st.Checkpoints.Get(id).GetState() == cpReady }).Checkpoints.Get(id)
			if c.GetTaken() == nil || (c.GetPauseReason() != "") != pausedOnly || c.GetSnapshots()["v"] == 0 {
				t.Errorf("unexpected checkpoint: %v", c)
			}
			w.awaitMachineEvent("checkpoint-taken")
			w.until("running", func(st *catalog.State) bool { return st.Machines.Get("m").GetStatus().GetState() == stateRunning })
			g.SetMemory("later")
			w.setDesired(wantStopped)
			w.until("stopped", unassignedInState(stateStopped))
			w.resumeFrom(id)
			w.waitRunning(m.GetAssignment().GetEpoch())
			if got := w.guestMemory(); got != "then" || w.guests() != 1 {
				t.Errorf("guest memory is %q; %d guests running", got, w.guests())
			}
			if st := w.view.State(); st.Machines.Get("m").GetRun().GetResume() != nil || st.Checkpoints.Get(id).GetState() != cpReady {
				t.Errorf("unexpected records after resume: %v, %v", st.Machines.Get("m"), st.Checkpoints.Get(id))
			}
		})
	}
}

// A checkpoint snapshots all of a machine's disks as one group, and resuming from it rolls all of
// them back.
func TestCheckpointOfSeveralDisks(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	for _, id := range []string{"w", "x"} {
		v := &catalogv1.Volume{Meta: &argonv1.Meta{Id: id, Name: id}, SizeBytes: gib, DesiredReplicas: 1, NextReplicaId: 2, Replicas: []*argonv1.Replica{
			{Id: 1, ServerId: "a", State: argonv1.ReplicaState_REPLICA_STATE_CREATING},
		}}
		if err := w.store.Volumes.Create(t.Context(), v); err != nil {
			t.Fatal(err)
		}
	}
	w.create(2, "a", "b")
	if _, err := w.store.Machines.Update(t.Context(), "m", func(m *catalogv1.Machine) error {
		m.Spec.VolumeIds = []string{"v", "w", "x"}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	m := w.waitRunning(0)
	id := w.checkpoint(manual)
	st := w.until("taken", func(st *catalog.State) bool { return st.Checkpoints.Get(id).GetState() == cpReady })
	c := st.Checkpoints.Get(id)
	for _, disk := range []string{"v", "w", "x"} {
		s := record.Snapshot(st.Volumes.Get(disk), c.GetSnapshots()[disk])
		if s.GetGroup() != id || s.GetGroupSize() != 4 {
			t.Errorf("disk %s: %v", disk, s)
		}
	}
	if why := workload.Unusable(st, c); why != "" {
		t.Error(why)
	}
	w.setDesired(wantStopped)
	w.until("stopped", unassignedInState(stateStopped))
	w.resumeFrom(id)
	w.waitRunning(m.GetAssignment().GetEpoch())
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, disk := range []string{"v", "w", "x"} {
		if got := w.rolledBack[disk]; got != c.GetSnapshots()[disk] || got == 0 {
			t.Errorf("disk %s was rolled back to snapshot %d, not to %d", disk, got, c.GetSnapshots()[disk])
		}
	}
}

// After any failure during a checkpoint, exactly one guest runs and the partial checkpoint is
// cleaned up.
func TestCheckpointFails(t *testing.T) {
	for name, fail := range map[string]func(w *testCluster, h *host) error{
		"volume snapshot fails": func(*testCluster, *host) error { return errors.New("failed to freeze a volume") },
		"guest exits":           func(_ *testCluster, h *host) error { h.guest().Exit(); return nil },
		"save fails":            func(_ *testCluster, h *host) error { h.guest().FailSave(errors.New("no space left")); return nil },
		"server fails": func(w *testCluster, h *host) error {
			h.crashed.Store(true)
			h.hypervisor.KillAll()
			_, err := w.cli.Revoke(w.t.Context(), h.lease)
			h.lease = 0
			return errors.Join(err, errors.New("server failed"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newTestCluster(t, "a", "b")
			w.create(2, "a", "b")
			m := w.waitRunning(0)
			h := w.hosts[m.GetAssignment().GetServerId()]
			w.atInstant = func(context.Context) error { return fail(w, h) }
			id := w.checkpoint(manual)
			st := w.until("checkpoint failed and cleaned up", func(st *catalog.State) bool {
				c := st.Checkpoints.Get(id)
				return c.GetState() == cpFailed && st.Volumes.Len() == 1 && len(st.Volumes.Get("v").GetSnapshots()) <= 1
			})
			for _, s := range st.Volumes.Get("v").GetSnapshots() {
				if !s.GetRemoving() {
					t.Errorf("leftover snapshot: %v", s)
				}
			}
			w.awaitMachineEvent("checkpoint-failed")
			if h.guest() != nil && h.guest().Prepared() {
				t.Error("resources prepared for the save were not released")
			}
			w.until("running", func(st *catalog.State) bool {
				return st.Machines.Get("m").GetStatus().GetState() == stateRunning && w.guests() == 1
			})
		})
	}
}

// Removing a machine during a checkpoint removes both the machine and the checkpoint.
func TestRemoveMachineDuringCheckpoint(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	w.waitRunning(0)
	w.atInstant = func(context.Context) error {
		_, err := w.store.Machines.Update(context.Background(), "m", func(m *catalogv1.Machine) error {
			m.Run.Desired, m.Run.ForceStop = wantRemoved, true
			return nil
		})
		return err
	}
	w.checkpoint(manual)
	st := w.until("gone", func(st *catalog.State) bool {
		return st.Machines.Len() == 0 && st.Checkpoints.Len() == 0 && st.Volumes.Len() == 1
	})
	w.until("snapshots removed", func(st *catalog.State) bool { return len(st.Volumes.Get("v").GetSnapshots()) == 0 })
	if w.guests() != 0 || st.Volumes.Get("v") == nil {
		t.Errorf("%d guests running; %d volumes", w.guests(), st.Volumes.Len())
	}
}

// A checkpoint fails if a disk snapshot is incomplete, even if its memory was saved.
func TestCheckpointWithoutItsDisks(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	w.waitRunning(0)
	w.lateDisks = true
	id := w.checkpoint(manual)
	asked := w.until("snapshot requested", func(st *catalog.State) bool {
		return len(st.Volumes.Get("v").GetSnapshots()) > 0 || st.Checkpoints.Get(id).GetState() == cpReady
	})
	if asked.Checkpoints.Get(id).GetState() == cpReady {
		t.Fatal("checkpoint is ready without its disk snapshot")
	}
	if _, err := w.store.Volumes.Update(t.Context(), "v", func(v *catalogv1.Volume) error {
		v.Snapshots = nil
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	st := w.until("decided", func(st *catalog.State) bool {
		state := st.Checkpoints.Get(id).GetState()
		return state != cpWanted && state != cpTaking
	})
	if c := st.Checkpoints.Get(id); c.GetState() != cpFailed || !strings.Contains(c.GetReason(), "snapshot of volume v was removed") {
		t.Errorf("checkpoint ended in state %v: %s", c.GetState(), c.GetReason())
	}
	w.until("running", func(st *catalog.State) bool { return st.Machines.Get("m").GetStatus().GetState() == stateRunning })
}

// If the desired state changes while memory is being restored, the restored guest never resumes and
// the checkpoint is not consumed.
func TestResumeCanceledDuringRestore(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	m := w.waitRunning(0)
	id := w.checkpoint(forSuspend)
	w.until("suspended", unassignedInState(stateSuspended))
	woken := make(chan *fake.Guest, 100)
	var once sync.Once
	w.atWake = func(g *fake.Guest) {
		once.Do(func() {
			_, err := w.store.Machines.Update(context.Background(), "m", func(m *catalogv1.Machine) error {
				m.Run.Desired = wantSuspended
				return nil
			})
			if err != nil {
				t.Error(err)
			}
			woken <- g
		})
	}
	w.setDesired(wantRunning)
	g := <-woken
	<-g.Done()
	if n := g.Resumed(); n != 0 {
		t.Errorf("guest was resumed %d times", n)
	}
	st := w.until("suspended again", unassignedInState(stateSuspended))
	if st.Machines.Get("m").GetRun().GetResume().GetCheckpointId() != id || st.Checkpoints.Get(id).GetState() != cpReady {
		t.Errorf("checkpoint is %v; resume request is %v", st.Checkpoints.Get(id), st.Machines.Get("m").GetRun().GetResume())
	}
	w.setDesired(wantRunning)
	w.waitRunning(m.GetAssignment().GetEpoch())
	if w.guests() != 1 {
		t.Errorf("%d guests running", w.guests())
	}
}

// If the daemon is killed while the guest is paused for a checkpoint, the next daemon resumes the
// guest and fails the checkpoint.
func TestDaemonCrashDuringCheckpoint(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	w.waitRunning(0)
	h := w.hosts["a"]
	g := h.guest()
	stands, ended := make(chan struct{}), make(chan struct{})
	w.atInstant = func(context.Context) error {
		close(stands)
		<-ended
		return errors.New("killed")
	}
	id := w.checkpoint(manual)
	<-stands
	h.crashed.Store(true)
	h.stop()
	close(ended)
	<-h.done
	_ = g.Pause(t.Context())
	h.start()
	w.until("checkpoint failed", func(st *catalog.State) bool { return st.Checkpoints.Get(id).GetState() == cpFailed })
	w.until("running again", func(*catalog.State) bool {
		s, _ := g.Status(t.Context())
		return s.State == "running" || h.guest() != g
	})
	if h.guest() != g || h.hypervisor.Starts() != 1 {
		t.Error("guest was restarted")
	}
}

func TestSuspendAndResume(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	m := w.waitRunning(0)
	for range 2 { // The second round suspends the resumed guest.
		w.hosts[w.view.State().Machines.Get("m").GetAssignment().GetServerId()].guest().SetMemory("there")
		id := w.checkpoint(forSuspend)
		st := w.until("suspended", unassignedInState(stateSuspended))
		if got := st.Machines.Get("m").GetRun().GetResume().GetCheckpointId(); got != id || w.guests() != 0 {
			t.Fatalf("suspended to checkpoint %q; %d guests running", got, w.guests())
		}
		w.hosts[m.GetAssignment().GetServerId()].kill() // Restarting the former server must not affect the suspended machine.
		w.hosts[m.GetAssignment().GetServerId()].start()
		if _, err := w.store.Machines.Update(t.Context(), "m", func(m *catalogv1.Machine) error {
			m.Run.Desired = wantRunning
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		m = w.waitRunning(m.GetAssignment().GetEpoch())
		if m.GetStatus().GetMachineType() == "" {
			t.Error("the status of the resumed machine lacks the machine type")
		}
		if got := w.guestMemory(); got != "there" || w.guests() != 1 {
			t.Errorf("guest memory is %q; %d guests running", got, w.guests())
		}
		w.until("checkpoint consumed", func(st *catalog.State) bool { return st.Checkpoints.Len() == 0 && st.Volumes.Len() == 1 })
	}
}

// A machine whose state cannot be saved keeps running.
func TestSuspendFails(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	w.waitRunning(0)
	g := w.hosts["a"].guest()
	g.FailSave(errors.New("no space left"))
	id := w.checkpoint(forSuspend)
	w.until("still running", func(st *catalog.State) bool {
		return st.Checkpoints.Get(id).GetState() == cpFailed && st.Machines.Get("m").GetRun().GetDesired() == wantRunning && st.Machines.Get("m").GetStatus().GetState() == stateRunning
	})
	if w.hosts["a"].guest() != g {
		t.Error("guest was restarted")
	}
}

// A resume is not retried forever if the saved memory is corrupted after it was verified. A resume by policy is not
// retried after any failure.
func TestCheckpointFailsAfterVerify(t *testing.T) {
	for name, c := range map[string]struct{ orStart, damage bool }{
		"explicit resume": {damage: true}, "resume by policy": {orStart: true, damage: true}, "hypervisor fails": {orStart: true},
	} {
		t.Run(name, func(t *testing.T) {
			w := newTestCluster(t, "a")
			w.create(1, "a")
			m := w.waitRunning(0)
			id := w.checkpoint(manual)
			st := w.until("taken", func(st *catalog.State) bool { return st.Checkpoints.Get(id).GetState() == cpReady })
			w.setDesired(wantStopped)
			w.until("stopped", unassignedInState(stateStopped))
			if c.damage {
				w.damage(st.Checkpoints.Get(id).GetMemoryVolumeId())
			} else {
				w.hosts["a"].hypervisor.Fail(errors.New("cannot load the memory"))
			}
			if _, err := w.store.Machines.Update(t.Context(), "m", func(m *catalogv1.Machine) error {
				m.Run.Desired, m.Run.Resume = wantRunning, &argonv1.Resume{CheckpointId: id, BootOnFailure: c.orStart, Verified: true}
				return nil
			}); err != nil {
				t.Fatal(err)
			}
			w.awaitMachineEvent("machine-not-resumed")
			w.hosts["a"].hypervisor.Fail(nil)
			if c.orStart {
				w.waitRunning(m.GetAssignment().GetEpoch())
			} else {
				w.until("stopped again", unassignedInState(stateStopped))
			}
		})
	}
}

// With the resume failover policy, a lost machine resumes from its last checkpoint. It boots if the
// checkpoint is missing or corrupt.
func TestFailoverResumesFromCheckpoint(t *testing.T) {
	for name, c := range map[string]struct {
		take, damage bool
		want         string
	}{
		"valid checkpoint":   {take: true, want: "then"},
		"no checkpoint":      {},
		"corrupt checkpoint": {take: true, damage: true},
	} {
		t.Run(name, func(t *testing.T) {
			w := newTestCluster(t, "a", "b")
			w.create(2, "a", "b")
			m := w.waitRunning(0)
			if _, err := w.store.Machines.Update(t.Context(), "m", func(m *catalogv1.Machine) error {
				m.Spec.OnFailure = argonv1.FailoverPolicy_FAILOVER_POLICY_RESUME
				return nil
			}); err != nil {
				t.Fatal(err)
			}
			w.hosts[m.GetAssignment().GetServerId()].guest().SetMemory("then")
			if c.take {
				id := w.checkpoint(manual)
				st := w.until("taken", func(st *catalog.State) bool { return st.Checkpoints.Get(id).GetState() == cpReady })
				if c.damage {
					w.damage(st.Checkpoints.Get(id).GetMemoryVolumeId())
				}
			}
			w.hosts[m.GetAssignment().GetServerId()].kill()
			w.waitRunning(m.GetAssignment().GetEpoch())
			if got := w.guestMemory(); got != c.want || w.guests() != 1 {
				t.Errorf("guest memory is %q; %d guests running", got, w.guests())
			}
			if c.want == "" {
				w.awaitMachineEvent("machine-not-resumed")
			}
		})
	}
}

// damage corrupts the saved memory stream on a volume.
func (w *testCluster) damage(volumeID string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	overwrite(w.t, w.content[volumeID])
}

func overwrite(t *testing.T, dev *volumetest.MemDevice) {
	t.Helper()
	done := make(chan error, 1)
	dev.Submit(&device.Request{Op: device.OpZero, Off: 0, Len: 512, Done: func(err error) { done <- err }})
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

func TestCrashBeforeSuspend(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	w.waitRunning(0)
	w.hosts["a"].crash()
	w.hosts["a"].guest().Set(hypervisor.Status{State: hypervisor.Crashed, Reason: hypervisor.ByWatchdog})
	id := w.checkpoint(forSuspend)
	w.hosts["a"].start()
	w.until("restarted", func(st *catalog.State) bool {
		return st.Checkpoints.Get(id).GetState() == cpFailed && st.Machines.Get("m").GetStatus().GetStarts() == 2
	})
	w.awaitMachineEvent("machine-crashed")
}
