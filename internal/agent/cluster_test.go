package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/agent/replica"
	"github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
)

// allInSync reports whether the volume has exactly n replicas, all in sync.
func allInSync(v *catalogv1.Volume, n int) bool {
	return len(v.GetReplicas()) == n && !slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return !record.InSync(r) })
}

func TestMachineSurvivesItsServer(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	first := w.waitRunning(0)
	if on := first.GetAssignment().GetServerId(); on != "a" && on != "b" {
		t.Fatalf("machine runs on %s, which has no replica of its disk", on)
	}
	w.hosts[first.GetAssignment().GetServerId()].kill()

	second := w.waitRunning(first.GetAssignment().GetEpoch())
	if second.GetAssignment().GetServerId() == first.GetAssignment().GetServerId() || second.GetStatus().GetStarts() != 2 {
		t.Fatalf("after the loss of %s: %v", first.GetAssignment().GetServerId(), second)
	}
	if n := w.guests(); n != 1 {
		t.Fatalf("%d guests running", n)
	}

	// When the lost server returns, it starts no guest and its replica is resynced.
	back := w.hosts[first.GetAssignment().GetServerId()]
	before := back.hypervisor.Starts()
	back.start()
	st := w.until("healthy again", func(st *catalog.State) bool { return allInSync(st.Volumes.Get("v"), 2) })
	if got := st.Machines.Get("m"); got.GetAssignment().GetServerId() != second.GetAssignment().GetServerId() || w.guests() != 1 || back.hypervisor.Starts() != before {
		t.Errorf("after the return of %s: %v, %d guests", back.id, got, w.guests())
	}
	for _, reason := range []string{"machine-placed", "machine-started", "machine-lost"} {
		w.awaitMachineEvent(reason)
	}
}

// A signal such as SIGSTOP halts a guest's process while the daemon is down. The next daemon must
// restart that guest, as it restarts any other halted guest.
func TestGuestHaltedWhileNoDaemonRan(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	w.waitRunning(0)
	h := w.hosts["a"]
	g := h.guest()
	h.crash()
	g.Set(hypervisor.Status{State: hypervisor.Halted})
	h.start()
	w.until("restarted", func(st *catalog.State) bool {
		s := st.Machines.Get("m").GetStatus()
		return s.GetState() == stateRunning && s.GetStarts() == 2
	})
}

// A hypervisor with no optional capabilities runs machines, also across a daemon restart.
// Unsupported operations fail without affecting the guest.
func TestHypervisorWithoutOptionalCapabilities(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	for _, h := range w.hosts {
		h.stopDaemon()
		h.plain = true
		h.start()
	}
	w.create(2, "a", "b")
	m := w.waitRunning(0)
	on, to := w.hosts[m.GetAssignment().GetServerId()], map[string]string{"a": "b", "b": "a"}[m.GetAssignment().GetServerId()]
	on.stopDaemon()
	on.start()
	if r := w.waitMigrationEnded(w.migrate(to)); !strings.Contains(r.GetFailure(), hypervisor.ErrUnsupported.Error()) {
		t.Errorf("migration = %v, want an unsupported error", r)
	}
	id := w.checkpoint(manual)
	st := w.until("checkpoint failed", func(st *catalog.State) bool { return st.Checkpoints.Get(id).GetState() == cpFailed })
	if why := st.Checkpoints.Get(id).GetReason(); !strings.Contains(why, hypervisor.ErrUnsupported.Error()) {
		t.Errorf("checkpoint failure reason = %q, want an unsupported error", why)
	}
	if on.hypervisor.Starts() != 1 || w.guests() != 1 {
		t.Errorf("%d starts, %d guests", on.hypervisor.Starts(), w.guests())
	}
	w.setDesired(wantStopped)
	w.until("stopped", unassignedInState(stateStopped))
}

func TestMachineStopStartRemove(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	m := w.waitRunning(0)
	stopped := func(st *catalog.State) bool {
		m, v := st.Machines.Get("m"), st.Volumes.Get("v")
		return m.GetStatus().GetState() == stateStopped && m.GetAssignment().GetServerId() == "" && v.GetAttachment() == nil && v.GetClean()
	}

	w.setDesired(wantStopped)
	w.until("stopped and unassigned, with a clean volume", stopped)
	w.setDesired(wantRunning)
	m = w.waitRunning(m.GetAssignment().GetEpoch())

	w.hosts[m.GetAssignment().GetServerId()].guest().PowerDown(t.Context())
	st := w.until("stopped by guest poweroff", stopped)
	if got := st.Machines.Get("m"); got.GetRun().GetDesired() != wantStopped || got.GetStatus().GetReason() != "powered off from inside" {
		t.Fatalf("machine after guest poweroff: %v", got)
	}

	w.setDesired(wantRunning)
	w.waitRunning(m.GetAssignment().GetEpoch())
	_, err := w.store.Machines.Update(t.Context(), "m", func(m *catalogv1.Machine) error {
		m.Run.Desired = wantRemoved
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	_, err = w.store.Volumes.Update(t.Context(), "v", func(v *catalogv1.Volume) error {
		v.Removing = true
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	w.until("removed", func(st *catalog.State) bool {
		return st.Machines.Len() == 0 && st.Volumes.Len() == 0 && st.VolumeStatus.Len() == 0
	})
	for _, h := range w.hosts {
		h.mu.Lock()
		if len(h.replicas) > 0 {
			t.Errorf("server %s still has replicas %v", h.id, h.replicas)
		}
		h.mu.Unlock()
	}
	if n := w.guests(); n != 0 {
		t.Errorf("%d guests still running", n)
	}
}

// A guest whose process was halted by a stop signal is restarted, unless the process is continued
// before the timeout.
func TestHaltedGuestIsStartedAgain(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	w.waitRunning(0)
	g := w.hosts["a"].guest()
	g.Set(hypervisor.Status{State: hypervisor.Halted})
	w.until("seen", func(st *catalog.State) bool {
		s := st.Machines.Get("m").GetStatus()
		return s.GetState() == statePaused && strings.Contains(s.GetReason(), "stopped by a signal")
	})
	g.Set(hypervisor.Status{State: hypervisor.Running})
	w.until("running again", func(st *catalog.State) bool { return st.Machines.Get("m").GetStatus().GetState() == stateRunning })
	if n := w.view.State().Machines.Get("m").GetStatus().GetStarts(); n != 1 {
		t.Errorf("%d starts", n)
	}
	g.Set(hypervisor.Status{State: hypervisor.Halted})
	w.until("restarted", func(st *catalog.State) bool {
		s := st.Machines.Get("m").GetStatus()
		return s.GetState() == stateRunning && s.GetStarts() == 2
	})
	w.awaitMachineEvent("machine-restarted")
}

func TestCrashedGuestIsStartedAgain(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	m := w.waitRunning(0)
	w.hosts["a"].guest().Exit()
	w.until("restarted", func(st *catalog.State) bool {
		s := st.Machines.Get("m").GetStatus()
		return s.GetState() == stateRunning && s.GetStarts() == 2
	})
	if got := w.view.State().Machines.Get("m").GetAssignment().GetEpoch(); got != m.GetAssignment().GetEpoch() {
		t.Errorf("guest crash reassigned the machine: epoch %d", got)
	}
	w.awaitMachineEvent("machine-crashed")
}

func TestGuestInInternalErrorIsStartedAgain(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	w.waitRunning(0)
	w.hosts["a"].guest().Set(hypervisor.Status{State: hypervisor.Crashed, Reason: "internal-error"})
	w.until("restarted", func(st *catalog.State) bool {
		s := st.Machines.Get("m").GetStatus()
		return s.GetState() == stateRunning && s.GetStarts() == 2
	})
	if message := w.awaitEvent("machine", "m", "machine-crashed"); !strings.Contains(message, "internal-error") {
		t.Errorf("the event does not give the cause: %s", message)
	}
}

func TestKVMIsFoundLater(t *testing.T) {
	w := newTestCluster(t, "a")
	for _, want := range []string{"tcg", "kvm"} {
		w.until(want, func(st *catalog.State) bool {
			return record.FormatEnum(st.Servers.Get("a").GetAcceleration()) == want
		})
		w.hosts["a"].hypervisor.KVM.Store(true)
	}
}

func TestGuestThatCannotStartIsTriedAgain(t *testing.T) {
	w := newTestCluster(t, "a")
	w.hosts["a"].hypervisor.Fail(errors.New("no such hypervisor"))
	w.create(1, "a")
	w.until("failed, with the reason", func(st *catalog.State) bool {
		s := st.Machines.Get("m").GetStatus()
		return s.GetState() == stateFailed && strings.Contains(s.GetReason(), "no such hypervisor")
	})
	w.hosts["a"].mu.Lock()
	w.hosts["a"].hypervisor.Fail(nil)
	w.hosts["a"].mu.Unlock()
	w.waitRunning(0)
}

func TestGuestOutlivesItsDaemon(t *testing.T) {
	for _, how := range []string{"clean exit", "crash"} {
		t.Run(how, func(t *testing.T) {
			w := newTestCluster(t, "a", "b")
			w.create(2, "a", "b")
			m := w.waitRunning(0)
			h := w.hosts[m.GetAssignment().GetServerId()]
			guest := h.guest()
			if how == "clean exit" {
				h.stopDaemon()
			} else {
				h.crash()
			}
			epoch := w.until("known", func(st *catalog.State) bool { return true }).Volumes.Get("v").GetEpoch()
			h.start()
			w.until("attached again", func(st *catalog.State) bool {
				v := st.Volumes.Get("v")
				return v.GetEpoch() > epoch && v.GetAttachment().GetMachineId() == "m"
			})
			// The guest is adopted concurrently with its volumes being attached.
			w.untilAgents("guest adopted", func(*host) bool {
				_, err := h.agent.Guest("m")
				return err == nil
			})
			if h.guest() != guest || h.hypervisor.Starts() != 1 {
				t.Errorf("guest was restarted (%d starts)", h.hypervisor.Starts())
			}
		})
	}
}

// If the daemon is killed after creating a guest but before unpausing it, the next daemon unpauses
// it.
func TestDaemonCrashBeforeGuestUnpaused(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	w.waitRunning(0)
	h := w.hosts["a"]
	g := h.guest()
	h.crash()
	g.Set(hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.NotStarted})
	h.start()
	w.untilHosts("guest running", func(*host) bool {
		s, _ := g.Status(t.Context())
		return s.State == hypervisor.Running
	})
	if h.guest() != g || h.hypervisor.Starts() != 1 {
		t.Error("guest was restarted")
	}
}

// A guest whose hypervisor hangs is killed on a forced stop or after the stop timeout.
func TestGuestThatHangsIsStopped(t *testing.T) {
	testForcedStop(t, (*fake.Guest).Wedge, func(w *testCluster) {
		a := w.hosts["a"].agent
		w.untilAgents("stop job running", func(*host) bool {
			return a.jobs.Running("machine/m")
		})
	})
}

// testForcedStop checks that an unresponsive guest is killed on a forced stop and after the stop
// timeout. The spoil callback makes the guest unresponsive, and the begun callback blocks until the
// graceful stop has started.
func testForcedStop(t *testing.T, spoil func(*fake.Guest), begun func(*testCluster)) {
	for name, change := range map[string]func(*catalogv1.Machine){
		"force stop":   func(m *catalogv1.Machine) { m.Run.ForceStop = true },
		"stop timeout": func(m *catalogv1.Machine) { m.Spec.StopTimeout = durationpb.New(time.Second) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newTestCluster(t, "a")
			w.create(1, "a")
			w.waitRunning(0)
			spoil(w.hosts["a"].guest())
			w.setDesired(wantStopped)
			begun(w)
			if _, err := w.store.Machines.Update(t.Context(), "m", func(m *catalogv1.Machine) error {
				change(m)
				return nil
			}); err != nil {
				t.Fatal(err)
			}
			w.until("stopped", func(st *catalog.State) bool { return st.Machines.Get("m").GetStatus().GetState() == stateStopped })
			if name == "stop timeout" {
				w.awaitMachineEvent("machine-stop-forced")
			}
		})
	}
}

func TestStaleGuestIsKilled(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	m := w.waitRunning(0)
	old := w.hosts[m.GetAssignment().GetServerId()]
	guest := old.guest()
	// The daemon hangs and its lease expires while its guests keep running. The supervisor would
	// normally kill the guests. This test checks the fallback that applies if the supervisor fails
	// to kill them.
	old.crash()
	if _, err := w.cli.Revoke(t.Context(), old.lease); err != nil {
		t.Fatal(err)
	}
	old.lease = 0
	w.waitRunning(m.GetAssignment().GetEpoch())
	old.start()
	<-guest.Done()
	if w.guests() != 1 {
		t.Errorf("%d guests running", w.guests())
	}
}

func TestGuestOfADeposedPrimaryIsKilled(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	w.waitRunning(0)
	guest := w.hosts["a"].guest()
	w.mu.Lock()
	primary := w.primaries["v"]
	w.mu.Unlock()
	w.hosts["a"].hypervisor.Fail(errors.New("not yet"))
	primary.end(errors.New("deposed by a test"))
	<-guest.Done()
	w.until("failed", func(st *catalog.State) bool { return st.Machines.Get("m").GetStatus().GetState() == stateFailed })
	events, err := w.catalog.Store.Events.List(t.Context(), 100, catalog.EventFilter{Kind: "machine"})
	if err != nil || strings.Contains(fmt.Sprint(events), "machine-restarted") {
		t.Errorf("a restart is reported before the machine has started: %v, %v", events, err)
	}
	w.hosts["a"].hypervisor.Fail(nil)
	w.until("restarted", func(st *catalog.State) bool {
		s := st.Machines.Get("m").GetStatus()
		return s.GetState() == stateRunning && s.GetStarts() == 2
	})
	w.awaitMachineEvent("machine-restarted")
}

func TestFullDiskPausesTheMachine(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	w.waitRunning(0)
	guest := w.hosts["a"].guest()
	w.mu.Lock()
	primary := w.primaries["v"]
	w.mu.Unlock()
	primary.setFull(true)
	guest.Set(hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByDisk})
	w.until("paused, with the reason", func(st *catalog.State) bool {
		s := st.Machines.Get("m").GetStatus()
		return s.GetState() == statePaused && strings.Contains(s.GetReason(), "disk is full")
	})
	primary.setFull(false)
	w.until("running again", func(st *catalog.State) bool { return st.Machines.Get("m").GetStatus().GetState() == stateRunning })
	if w.hosts["a"].guest() != guest {
		t.Error("guest was restarted")
	}
}

func TestUnresponsiveGuestIsStoppedByForce(t *testing.T) {
	testForcedStop(t, (*fake.Guest).IgnorePowerButton, func(w *testCluster) {
		w.until("stopping", func(st *catalog.State) bool { return st.Machines.Get("m").GetStatus().GetState() == stateStopping })
	})
}

// A guest is notified when its disk grows, also after a daemon restart.
func TestGuestSeesItsDiskGrow(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	on := w.hosts[w.waitRunning(0).GetAssignment().GetServerId()]
	guest := on.guest()
	for _, size := range []uint64{2 << 30, 3 << 30} {
		if _, err := w.store.Volumes.Update(t.Context(), "v", func(v *catalogv1.Volume) error {
			v.SizeBytes = size
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		w.untilHosts("guest notified of the new size", func(*host) bool { return guest.Grown(0) == int64(size) })
		on.crash()
		on.start()
	}
	if on.guest() != guest || on.hypervisor.Starts() != 1 {
		t.Errorf("guest was restarted (%d starts)", on.hypervisor.Starts())
	}
}

// An unattached volume is repaired by a server that has an in-sync replica.
func TestUnattachedVolumeIsRepaired(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(3, "a", "b")
	w.waitRunning(0)
	w.setDesired(wantStopped)
	w.until("detached", func(st *catalog.State) bool { return st.Volumes.Get("v").GetAttachment() == nil })
	w.join("c")
	w.until("repaired and detached", func(st *catalog.State) bool {
		v := st.Volumes.Get("v")
		return allInSync(v, 3) && v.GetAttachment() == nil && v.GetClean()
	})
}

func TestConnect(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	m := w.waitRunning(0)
	here := w.hosts[m.GetAssignment().GetServerId()].agent
	if _, err := here.Connect(t.Context(), "v"); err == nil || !strings.Contains(err.Error(), "used by machine m") {
		t.Fatalf("connect a machine's disk: %v", err)
	}
	w.stopAndDetach()
	for _, h := range w.hosts {
		h.catchUp()
	}
	c, err := w.hosts["a"].agent.Connect(t.Context(), "v")
	if err != nil {
		t.Fatal(err)
	}
	if again, err := w.hosts["a"].agent.Connect(t.Context(), "v"); err != nil {
		t.Error(err)
	} else {
		again.Close()
	}
	w.until("attached", func(st *catalog.State) bool { return st.Volumes.Get("v").GetAttachment().GetServerId() == "a" })
	// Server b can refuse the connection only after its catalog view shows the attachment on server
	// a.
	w.hosts["b"].catchUp()
	if _, err := w.hosts["b"].agent.Connect(t.Context(), "v"); err == nil || !strings.Contains(err.Error(), "attached on server a") {
		t.Errorf("connect on two servers: %v", err)
	}
	// Once a connection is closed, any server can connect immediately.
	c.Close()
	if c, err = w.hosts["b"].agent.Connect(t.Context(), "v"); err != nil {
		t.Fatal(err)
	}
	c.Close()
	w.until("detached", func(st *catalog.State) bool {
		return st.Volumes.Get("v").GetAttachment() == nil && st.Volumes.Get("v").GetClean()
	})
}

// A failed attach is retried on the next Connect.
func TestConnectAfterAFailure(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	w.waitRunning(0)
	w.stopAndDetach()
	a := w.hosts["a"]
	a.catchUp()
	a.mu.Lock()
	a.attachFails, a.attachTakes = errors.New("catalog unavailable"), 100*time.Millisecond
	a.mu.Unlock()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for failed := 0; ; failed++ {
		c, err := a.agent.Connect(ctx, "v")
		if err == nil {
			c.Close()
			if failed == 0 {
				t.Error("first Connect succeeded, want an error")
			}
			return
		}
		if ctx.Err() != nil || !strings.Contains(err.Error(), "catalog unavailable") {
			t.Fatalf("after %d failures: %v", failed, err)
		}
		time.Sleep(reconcile.StaleRetryDelay) // Back off like a caller that waits for a checkpoint's memory volume.
	}
}

// A Connect during a local detach waits for the next attachment.
func TestConnectWhileDetaching(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	w.waitRunning(0)
	w.stopAndDetach()
	w.hosts["a"].catchUp()
	a := w.hosts["a"].agent
	c, err := a.Connect(t.Context(), "v")
	if err != nil {
		t.Fatal(err)
	}
	detach := &held{began: make(chan struct{}), release: make(chan struct{})}
	volumes := a.Volumes.(*fakeVolumes)
	volumes.holdDetach.Store(detach)
	c.Close()
	<-detach.began
	again := make(chan *volume.Connection, 1)
	second := &waitingContext{Context: t.Context(), waiting: make(chan struct{})}
	go func() {
		c, err := a.Connect(second, "v")
		if err != nil {
			t.Error(err)
		}
		again <- c
	}()
	select {
	case <-second.waiting:
	case <-again:
		t.Error("the second user did not wait for the next attachment")
		close(detach.release)
		return
	}
	// With a canceled context, Connect checks the attachment exactly once.
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := a.Connect(canceled, "v"); !errors.Is(err, context.Canceled) {
		t.Errorf("Connect did not wait for the detach to finish (error: %v)", err)
	}
	volumes.holdDetach.Store(nil)
	close(detach.release)
	if c := <-again; chans.IsClosed(c.Done()) {
		t.Error("connection closed immediately")
	} else {
		c.Close()
	}
}

// waitingContext is a context that closes its waiting channel when a caller first selects on Done.
type waitingContext struct {
	context.Context
	waiting chan struct{}
	once    sync.Once
}

func (c *waitingContext) Done() <-chan struct{} {
	c.once.Do(func() { close(c.waiting) })
	return c.Context.Done()
}

// A volume that is attached only for background work, such as a long scrub, is released when
// another server wants to connect it. The background work resumes afterwards.
func TestMaintenanceYieldsToConnect(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	w.waitRunning(0)
	w.stopAndDetach()
	scrubbed := func(n uint64) {
		_, err := w.store.Volumes.Update(t.Context(), "v", func(v *catalogv1.Volume) error {
			v.Scrub = &argonv1.Scrub{Requested: 1, Finished: n}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	scrubbed(0)
	w.until("attached for maintenance", func(st *catalog.State) bool {
		at := st.Volumes.Get("v").GetAttachment()
		return at.GetServerId() == "a" && !at.GetConnected()
	})
	w.hosts["b"].catchUp()
	b := w.hosts["b"].agent
	c, err := b.Connect(t.Context(), "v")
	if err != nil {
		t.Fatal(err)
	}
	w.until("connected on b", func(st *catalog.State) bool {
		at := st.Volumes.Get("v").GetAttachment()
		return at.GetServerId() == "b" && at.GetConnected()
	})
	c.Close()
	w.until("attached for maintenance again", func(st *catalog.State) bool {
		at := st.Volumes.Get("v").GetAttachment()
		return at != nil && !at.GetConnected()
	})
	scrubbed(1)
	w.until("detached again", func(st *catalog.State) bool {
		return st.Volumes.Get("v").GetAttachment() == nil && st.Volumes.Get("v").GetClean()
	})
}

func TestReplicasCreatedFromImage(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.hosts["a"].mu.Lock()
	w.hosts["a"].images["i"] = true
	w.hosts["a"].mu.Unlock()
	image := &catalogv1.Image{
		Meta: &argonv1.Meta{Id: "i", Name: "i"}, SizeBytes: gib, Copies: []*argonv1.ImageCopy{{ServerId: "a", Ready: true}},
	}
	if err := w.store.Images.Create(t.Context(), image); err != nil {
		t.Fatal(err)
	}
	v := &catalogv1.Volume{
		Meta: &argonv1.Meta{Id: "v", Name: "v"}, SizeBytes: gib, DesiredReplicas: 2, NextReplicaId: 3, Base: &argonv1.Base{ImageId: "i"},
		Replicas: []*argonv1.Replica{
			{Id: 1, ServerId: "b", State: argonv1.ReplicaState_REPLICA_STATE_CREATING},
			{Id: 2, ServerId: "c", State: argonv1.ReplicaState_REPLICA_STATE_CREATING},
		},
	}
	if err := w.store.Volumes.Create(t.Context(), v); err != nil {
		t.Fatal(err)
	}
	st := w.until("replicas created and in sync", func(st *catalog.State) bool { return allInSync(st.Volumes.Get("v"), 2) })
	if v := st.Volumes.Get("v"); v.GetEpoch() != 0 || !v.GetReplicas()[0].GetBased() || v.GetBase() == nil {
		t.Errorf("volume was attached or is not based on the image: %v", v)
	}
	st = w.until("copied", func(st *catalog.State) bool {
		copies := st.Images.Get("i").GetCopies()
		return len(copies) == 3 && !slices.ContainsFunc(copies, func(c *argonv1.ImageCopy) bool { return !c.GetReady() })
	})
	_, err := w.store.Volumes.Update(t.Context(), "v", func(v *catalogv1.Volume) error {
		v.Removing = true
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := w.store.Images.Delete(t.Context(), st.Images.Get("i")); err != nil {
		t.Fatal(err)
	}
	w.untilHosts("image deleted", func(h *host) bool { return len(h.images) == 0 })
}

// evacuate requests a drain of the server that also moves its replicas.
func (w *testCluster) evacuate(server string) {
	w.t.Helper()
	_, err := w.store.Servers.Update(w.t.Context(), server, func(s *argonv1.Server) error {
		s.Drain = &argonv1.Drain{Evacuate: true}
		return nil
	})
	if err != nil {
		w.t.Fatal(err)
	}
}

// waitEvacuated waits until the server's replica is gone from both the volume's record and the
// server's disk. It also waits until the desired number of replicas are in sync on other servers.
func (w *testCluster) waitEvacuated(server string) *catalog.State {
	w.t.Helper()
	st := w.until("replica moved off "+server, func(st *catalog.State) bool {
		v := st.Volumes.Get("v")
		return allInSync(v, int(v.GetDesiredReplicas())) &&
			!slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return r.GetServerId() == server })
	})
	w.untilHosts("evacuated replica deleted", func(h *host) bool { return h.id != server || len(h.replicas) == 0 })
	return st
}

// The test evacuates two servers that hold replicas of a running machine's disk. The first server
// does not run the machine, so evacuating that server must not affect the machine. The second
// server runs the machine.
func TestEvacuationOfADiskInUse(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	m := w.waitRunning(0)
	home, other := m.GetAssignment().GetServerId(), "a"
	if home == "a" {
		other = "b"
	}
	g := w.hosts[home].guest()
	w.evacuate(other)
	st := w.waitEvacuated(other)
	if now := st.Machines.Get("m"); now.GetAssignment().GetEpoch() != m.GetAssignment().GetEpoch() || w.hosts[home].guest() != g || st.Volumes.Get("v").GetAttachment().GetServerId() != home {
		t.Errorf("machine changed from %v to %v", m, now)
	}

	if _, err := w.store.Servers.Update(t.Context(), other, func(s *argonv1.Server) error {
		s.Drain = nil
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	w.evacuate(home)
	w.waitEvacuated(home)
	w.untilHosts("guest left the server", func(h *host) bool { return h.id != home || h.guest() == nil })
	if now := w.waitRunning(m.GetAssignment().GetEpoch()); now.GetAssignment().GetServerId() == home || w.guests() != 1 {
		t.Errorf("machine runs on %s; %d guests running", now.GetAssignment().GetServerId(), w.guests())
	}
}

// If a server loses its replica of an unattached volume, the loss is detected as soon as the server
// returns. Detection does not wait for the volume's next use. The volume's remaining replica is
// never dropped.
func TestMissingReplicaIsRebuilt(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	w.waitRunning(0)
	w.setDesired(wantStopped)
	w.until("stopped and detached", func(st *catalog.State) bool {
		return st.Machines.Get("m").GetAssignment().GetServerId() == "" && st.Volumes.Get("v").GetAttachment() == nil && allInSync(st.Volumes.Get("v"), 2)
	})
	b := w.hosts["b"]
	b.kill()
	b.mu.Lock()
	clear(b.replicas)
	b.mu.Unlock()
	b.start()
	w.untilHosts("replica recreated on b", func(h *host) bool { return h != b || len(h.replicas["v"]) == 1 })
	w.until("in sync again", func(st *catalog.State) bool { return allInSync(st.Volumes.Get("v"), 2) })
}

// Evacuation never removes the last in-sync replica.
func TestEvacuationKeepsTheLastReplica(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(1, "a")
	m := w.waitRunning(0)
	w.hosts["b"].kill()
	w.evacuate("a")
	w.awaitMachineEvent("machine-not-moved")
	if st := w.view.State(); !allInSync(st.Volumes.Get("v"), 1) || st.Machines.Get("m").GetAssignment().GetEpoch() != m.GetAssignment().GetEpoch() {
		t.Errorf("%v, %v", st.Volumes.Get("v"), st.Machines.Get("m"))
	}
	// The replica moves once another server is available.
	w.hosts["b"].start()
	w.waitEvacuated("a")
	w.waitRunning(m.GetAssignment().GetEpoch())
}

// A failed disk does not block other work. Its server reports the failure, and its replicas are
// rebuilt elsewhere. The old replicas are removed from the records immediately, and from the disk
// once the disk recovers.
func TestBadDisk(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	w.waitRunning(0)
	w.setDesired(wantStopped)
	w.until("stopped and detached", func(st *catalog.State) bool {
		return st.Machines.Get("m").GetAssignment().GetServerId() == "" && st.Volumes.Get("v").GetAttachment() == nil && allInSync(st.Volumes.Get("v"), 2)
	})
	b := w.hosts["b"]
	problem := func(text string) {
		b.mu.Lock()
		b.badDisk = text
		b.mu.Unlock()
		w.until("recorded", func(st *catalog.State) bool { return record.BadDisk(st.Servers.Get("b")).GetProblem() == text })
	}
	problem("it burns")
	w.until("replica rebuilt elsewhere", func(st *catalog.State) bool {
		v := st.Volumes.Get("v")
		return allInSync(v, 2) && !slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return r.GetServerId() == "b" })
	})
	b.mu.Lock()
	if len(b.replicas["v"]) != 1 || len(b.leftovers) != 1 {
		t.Errorf("replicas on disk: %v; pending deletions: %v", b.replicas, b.leftovers)
	}
	b.leftovers = append(b.leftovers, replica.Leftover{VolumeID: "w", ReplicaID: 1, Disk: "other"})
	b.mu.Unlock()
	b.kill() // Pending deletions must survive a restart.
	b.start()
	w.untilHosts("leftover on the other disk deleted", func(h *host) bool { return h != b || len(h.leftovers) == 1 && h.leftovers[0].VolumeID == "v" })
	problem("")
	w.untilHosts("leftover on the recovered disk deleted", func(h *host) bool { return h != b || len(h.replicas) == 0 && len(h.leftovers) == 0 })
	if said := w.awaitEvent("server", "b", "disk-failed"); !strings.Contains(said, "serial ZA1234, slot 07) is no longer used: it burns") {
		t.Errorf("unexpected event message %q", said)
	}
	w.awaitEvent("server", "b", "disk-repaired")
}
