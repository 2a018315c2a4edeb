package agent

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// migrate requests a live migration of m to a server the way the API does, and returns its ID.
func (w *testCluster) migrate(to string) (id string) {
	w.t.Helper()
	m, err := w.store.Machines.Update(w.t.Context(), "m", func(m *catalogv1.Machine) error {
		m.Assignment.Migration = &argonv1.Migration{
			Id: catalog.NewID(), ToServerId: to, Epoch: record.NextEpoch(m.GetAssignment()), Phase: preparing,
			Since: timestamppb.Now(), Deadline: timestamppb.New(time.Now().Add(time.Hour)),
		}
		m.Assignment.LastEpoch = m.GetAssignment().GetMigration().GetEpoch()
		return nil
	})
	if err != nil {
		w.t.Fatal(err)
	}
	return m.GetAssignment().GetMigration().GetId()
}

// waitMigrationEnded waits until a migration has ended and exactly one guest runs, on the assigned
// server. It returns the migration's report.
func (w *testCluster) waitMigrationEnded(id string) *argonv1.MigrationReport {
	w.t.Helper()
	st := w.until("ended", func(st *catalog.State) bool {
		m := st.Machines.Get("m")
		return m.GetAssignment().GetMigration().GetId() != id && m.GetAssignment().GetLastMigration().GetId() == id
	})
	w.waitForSingleGuest()
	return st.Machines.Get("m").GetAssignment().GetLastMigration()
}

// waitForSingleGuest waits until exactly one guest exists and is running on the assigned server.
func (w *testCluster) waitForSingleGuest() {
	w.t.Helper()
	deadline := time.Now().Add(30 * time.Second)
	for {
		m := w.waitRunning(0)
		h := w.hosts[m.GetAssignment().GetServerId()]
		if w.guests() == 1 && h.guest() != nil && h.guest().ID() == machine.GuestID("m", m.GetAssignment().GetEpoch()) {
			if s, _ := h.guest().Status(w.t.Context()); s.State == hypervisor.Running {
				break
			}
		}
		if time.Now().After(deadline) {
			w.t.Fatalf("timed out waiting for a single running guest: %d guests, machine %v", w.guests(), m)
		}
		time.Sleep(time.Millisecond)
	}
	if wrong := w.census.Violations(); len(wrong) > 0 {
		w.t.Fatal(wrong)
	}
}

func TestMigrationThereAndBack(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	at := w.waitRunning(0).GetAssignment().GetServerId()
	first := w.hosts[at].guest().PID()
	for _, to := range []string{"c", at, "c"} {
		if r := w.waitMigrationEnded(w.migrate(to)); r.GetFailure() != "" || r.GetToServerId() != to {
			t.Fatalf("migration to %s failed: %v", to, r)
		}
		m := w.waitRunning(0)
		if m.GetAssignment().GetServerId() != to || m.GetStatus().GetStarts() != 1 {
			t.Errorf("machine is on %s after %d starts", m.GetAssignment().GetServerId(), m.GetStatus().GetStarts())
		}
		w.until("volume attached on the target", func(st *catalog.State) bool { return st.Volumes.Get("v").GetAttachment().GetServerId() == to })
	}
	if w.hosts["c"].guest().PID() == first {
		t.Error("the guest's process did not change")
	}
	w.awaitMachineEvent("machine-migrated")
}

// The test injects a failure of each participant at each step of a migration. Two guests must never
// run at the same time, and exactly one guest must be running at the end.
func TestMigrationFailsAtEachStep(t *testing.T) {
	broken := errors.New("broken")
	for _, step := range []string{"send", "finish", "finished"} {
		for _, fault := range []struct {
			name string
			do   func(w *testCluster, from, to *host) error
			// moves is set if the machine may end up on another server.
			moves bool
		}{
			{name: "transfer fails", do: func(*testCluster, *host, *host) error { return broken }},
			{name: "target guest dies", do: func(_ *testCluster, _, to *host) error { to.hypervisor.KillAll(); return broken }},
			{name: "source guest dies", moves: true, do: func(_ *testCluster, from, _ *host) error { from.hypervisor.KillAll(); return broken }},
			{name: "canceled", do: func(w *testCluster, _, _ *host) error {
				return w.updateIfMigrating(func(m *catalogv1.Machine) { m.Assignment.Migration.Cancel = true })
			}},
			{name: "migration removed from the record", do: func(w *testCluster, _, _ *host) error {
				return w.updateIfMigrating(func(m *catalogv1.Machine) {
					m.Assignment.LastMigration = &argonv1.MigrationReport{Id: m.GetAssignment().GetMigration().GetId(), Failure: "removed by the test"}
					m.Assignment.Migration = nil
				})
			}},
			{name: "target server dies", do: func(_ *testCluster, _, to *host) error { to.kill(); return nil }},
			{name: "source daemon restarts", do: func(_ *testCluster, from, _ *host) error {
				go func() {
					from.stopDaemon()
					from.start()
				}()
				return nil
			}, moves: true},
			{name: "target daemon restarts", moves: true, do: func(_ *testCluster, _, to *host) error {
				to.stopDaemon()
				to.start()
				return nil
			}},
		} {
			t.Run(step+"/"+fault.name, func(t *testing.T) {
				w := newTestCluster(t, "a", "b", "c")
				w.create(2, "a", "b")
				from := w.waitRunning(0).GetAssignment().GetServerId()
				to, first := "c", w.hosts[from].guest().PID()
				w.setTransfer(func(_ context.Context, at string) error {
					if at != step {
						return nil
					}
					w.setTransfer(nil)
					return fault.do(w, w.hosts[from], w.hosts[to])
				})
				r := w.waitMigrationEnded(w.migrate(to))
				if now := w.waitRunning(0).GetAssignment().GetServerId(); !fault.moves && now != from {
					t.Errorf("machine moved to %s from %s: %v", now, from, r)
				}
				if !fault.moves && w.hosts[from].guest().PID() != first {
					t.Errorf("guest was restarted: %v", r)
				}
			})
		}
	}
}

func (w *testCluster) setTransfer(f func(context.Context, string) error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.transfer = f
}

func (w *testCluster) updateIfMigrating(change func(*catalogv1.Machine)) error {
	_, err := w.store.Machines.Update(context.Background(), "m", func(m *catalogv1.Machine) error {
		if m.GetAssignment().GetMigration() == nil {
			return catalog.ErrUnchanged
		}
		change(m)
		return nil
	})
	return err
}

// The source server dies in the middle of each step. The machine restarts elsewhere, and the
// waiting target guest is removed.
func TestSourceServerDiesDuringMigration(t *testing.T) {
	for _, step := range []string{"send", "finish", "finished"} {
		t.Run(step, func(t *testing.T) {
			w := newTestCluster(t, "a", "b", "c")
			w.create(2, "a", "b")
			m := w.waitRunning(0)
			from, came, died := w.hosts[m.GetAssignment().GetServerId()], make(chan struct{}), make(chan struct{})
			w.setTransfer(func(ctx context.Context, at string) error {
				if at != step {
					return nil
				}
				close(came)
				<-ctx.Done() // canceled when the daemon exits
				return ctx.Err()
			})
			w.migrate("c")
			go func() {
				defer close(died)
				<-came
				from.kill()
			}()
			<-died
			w.setTransfer(nil)
			w.until("elsewhere", func(st *catalog.State) bool { return st.Machines.Get("m").GetAssignment().GetServerId() != from.id })
			w.waitForSingleGuest()
		})
	}
}

// The machine is stopped during a migration.
func TestStopDuringMigration(t *testing.T) {
	for _, step := range []string{"send", "finish", "finished"} {
		t.Run(step, func(t *testing.T) {
			w := newTestCluster(t, "a", "b", "c")
			w.create(2, "a", "b")
			w.waitRunning(0)
			w.setTransfer(func(_ context.Context, at string) error {
				if at == step {
					w.setDesired(wantStopped)
				}
				return nil
			})
			w.migrate("c")
			w.until("stopped", func(st *catalog.State) bool {
				m := st.Machines.Get("m")
				return m.GetStatus().GetState() == stateStopped && m.GetAssignment().GetServerId() == "" && m.GetAssignment().GetMigration() == nil
			})
			w.untilHosts("all guests gone", func(h *host) bool { return h.guest() == nil })
			if wrong := w.census.Violations(); len(wrong) > 0 {
				t.Error(wrong)
			}
		})
	}
}

// The target server cannot run the machine.
func TestMigrationRefusedByTarget(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	from := w.waitRunning(0).GetAssignment().GetServerId()
	w.hosts["c"].hypervisor.Fail(errors.New("out of memory"))
	if r := w.waitMigrationEnded(w.migrate("c")); r.GetFailure() != "server c cannot run the machine: out of memory" {
		t.Errorf("got %v", r)
	}
	if now := w.waitRunning(0).GetAssignment().GetServerId(); now != from {
		t.Errorf("machine moved to %s from %s", now, from)
	}
	w.awaitMachineEvent("machine-migration-failed")
}

// If a drain requests a migration and the target server refuses it, the drain sees it as a failed
// migration. Otherwise the drain would retry it forever.
func TestRefusedMigrationCountsForTheDrain(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	from := w.waitRunning(0).GetAssignment().GetServerId()
	w.hosts[map[string]string{"a": "b", "b": "a"}[from]].hypervisor.Fail(errors.New("out of memory"))
	drained, err := w.store.Servers.Update(t.Context(), from, func(s *argonv1.Server) error {
		s.Drain = &argonv1.Drain{Since: timestamppb.Now()}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	w.until("the drain has seen the failure", func(st *catalog.State) bool {
		return workload.FailedDrainMigration(drained, st.Machines.Get("m").GetAssignment()) != nil
	})
}

// If a migration is aborted while a disk is being detached, the guest resumes and is not restarted.
func TestMigrationAbortedDuringDetach(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	m := w.waitRunning(0)
	from := w.hosts[m.GetAssignment().GetServerId()]
	first, hold := from.guest().PID(), &held{began: make(chan struct{}), release: make(chan struct{})}
	volumes := from.agent.Volumes.(*fakeVolumes)
	volumes.holdAfterDetach.Store(hold)
	id := w.migrate("c")
	<-hold.began
	volumes.holdAfterDetach.Store(nil)
	if err := w.updateIfMigrating(func(m *catalogv1.Machine) { m.Assignment.Migration.Cancel = true }); err != nil {
		t.Fatal(err)
	}
	w.until("migration aborted", func(st *catalog.State) bool {
		return st.Machines.Get("m").GetAssignment().GetLastMigration().GetId() == id
	})
	passes := 0
	w.untilHosts("several passes completed", func(h *host) bool {
		passes++
		return h != from || passes > 5
	})
	close(hold.release)
	w.until("attached again", func(st *catalog.State) bool { return st.Volumes.Get("v").GetAttachment().GetServerId() == from.id })
	w.waitForSingleGuest()
	if now := from.guest().PID(); now != first || w.waitRunning(0).GetStatus().GetStarts() != 1 {
		t.Errorf("guest was restarted: PID %d, was %d", now, first)
	}
}

// A migration succeeds when it is requested right after a failed one, before the guest's status is
// polled again.
func TestMigrationAfterFailure(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	from := w.waitRunning(0).GetAssignment().GetServerId()
	first := w.hosts[from].guest().PID()
	for _, h := range w.hosts {
		h.stopDaemon()
		h.tick = time.Hour
		h.start()
	}
	for _, step := range []string{"send", "finish", "finished"} {
		w.setTransfer(func(_ context.Context, at string) error {
			if at != step {
				return nil
			}
			w.setTransfer(nil)
			return errors.New("broken")
		})
		id := w.migrate("c")
		st := w.until("migration aborted", func(st *catalog.State) bool {
			return st.Machines.Get("m").GetAssignment().GetLastMigration().GetId() == id
		})
		if r := st.Machines.Get("m").GetAssignment().GetLastMigration(); r.GetFailure() == "" {
			t.Fatalf("migration did not fail at %s: %v", step, r)
		}
		if r := w.waitMigrationEnded(w.migrate("c")); r.GetFailure() != "" {
			t.Errorf("after a failure at %s: %v", step, r)
		}
		if r := w.waitMigrationEnded(w.migrate(from)); r.GetFailure() != "" {
			t.Errorf("migration back to the source failed: %v", r)
		}
	}
	if m := w.waitRunning(0); m.GetStatus().GetStarts() != 1 || w.hosts[from].guest().PID() == first {
		t.Errorf("machine was started %d times", m.GetStatus().GetStarts())
	}
}

// When hypervisors support different machine types, a guest keeps the type that it was started with
// and cannot migrate to a server that lacks it.
func TestMigrationKeepsMachineType(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c", "d")
	w.hosts["c"].hypervisor.SetMachineTypes("fake-2", "fake-1")
	w.hosts["d"].hypervisor.SetMachineTypes("fake-2")
	w.create(2, "a", "b")
	from := w.waitRunning(0).GetAssignment().GetServerId()
	w.until("machine type reported", func(st *catalog.State) bool { return st.Machines.Get("m").GetStatus().GetMachineType() == "fake-1" })
	if r := w.waitMigrationEnded(w.migrate("d")); !strings.Contains(r.GetFailure(), `server d cannot run the machine: unsupported machine type "fake-1"`) {
		t.Errorf("migration to a server without the machine type: %v", r)
	}
	for _, to := range []string{"c", from} {
		if r := w.waitMigrationEnded(w.migrate(to)); r.GetFailure() != "" {
			t.Fatalf("migration to %s failed: %v", to, r)
		}
		if about, _ := w.hosts[to].guest().Platform(t.Context()); about.Machine != "fake-1" {
			t.Errorf("on %s the machine type is %s", to, about.Machine)
		}
	}
	// Stopping clears the machine type, so the next start uses the newest one.
	w.setDesired(wantStopped)
	w.until("stopped", func(st *catalog.State) bool { return st.Machines.Get("m").GetAssignment().GetServerId() == "" })
	if kind := w.view.State().Machines.Get("m").GetStatus().GetMachineType(); kind != "" {
		t.Errorf("stopped machine still has machine type %s", kind)
	}
}

// If the target daemon exits before it records that the machine resumed, the next daemon records
// it.
func TestArrivalIsRecordedLater(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	w.waitRunning(0)
	w.waitMigrationEnded(w.migrate("c"))
	to := w.hosts["c"]
	w.until("recorded", func(st *catalog.State) bool {
		return st.Machines.Get("m").GetAssignment().GetLastMigration().GetResumed() != nil
	})
	to.stopDaemon()
	_, err := w.store.Machines.Update(t.Context(), "m", func(m *catalogv1.Machine) error {
		m.Assignment.LastMigration.Resumed = nil
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	to.start()
	w.until("recorded again", func(st *catalog.State) bool {
		return st.Machines.Get("m").GetAssignment().GetLastMigration().GetResumed() != nil
	})
	w.waitForSingleGuest()
}

// A migration is aborted when it exceeds its deadline.
func TestMigrationTakesTooLong(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	from := w.waitRunning(0).GetAssignment().GetServerId()
	first := w.hosts[from].guest().PID()
	w.setTransfer(func(ctx context.Context, at string) error {
		if at != "send" {
			return nil
		}
		// Make the deadline expire.
		if err := w.updateIfMigrating(func(m *catalogv1.Machine) { m.Assignment.Migration.Deadline = timestamppb.Now() }); err != nil {
			return err
		}
		<-ctx.Done()
		return ctx.Err()
	})
	r := w.waitMigrationEnded(w.migrate("c"))
	if !strings.Contains(r.GetFailure(), "migration timed out after") || r.GetCancelled() {
		t.Errorf("got %v", r)
	}
	if now := w.waitRunning(0).GetAssignment().GetServerId(); now != from || w.hosts[from].guest().PID() != first {
		t.Errorf("machine moved to %s from %s", now, from)
	}
}

// A migration succeeds even if the requester's clock is hours behind the source server's.
func TestMigrationWithClockSkew(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	w.waitRunning(0)
	hoursAgo := time.Now().Add(-3 * time.Hour)
	m, err := w.store.Machines.Update(t.Context(), "m", func(m *catalogv1.Machine) error {
		workload.RequestMigration(m.Assignment, catalog.NewID(), "c", hoursAgo, time.Hour)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if r := w.waitMigrationEnded(m.GetAssignment().GetMigration().GetId()); r.GetFailure() != "" {
		t.Errorf("got %v", r)
	}
}

// If a replica is out of sync when the machine migrates, the target server resyncs it.
func TestMigrationWhileReplicaIsBehind(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	from := w.waitRunning(0).GetAssignment().GetServerId()
	behind := map[string]string{"a": "b", "b": "a"}[from]
	w.hosts[behind].kill()
	w.until("replica out of sync", func(st *catalog.State) bool { return !allInSync(st.Volumes.Get("v"), 2) })
	if r := w.waitMigrationEnded(w.migrate("c")); r.GetFailure() != "" {
		t.Fatalf("got %v", r)
	}
	w.hosts[behind].start()
	w.until("in sync again", func(st *catalog.State) bool {
		v := st.Volumes.Get("v")
		return allInSync(v, 2) && v.GetAttachment().GetServerId() == "c"
	})
	if r := w.waitMigrationEnded(w.migrate(behind)); r.GetFailure() != "" {
		t.Errorf("migration to the resynced server failed: %v", r)
	}
}
