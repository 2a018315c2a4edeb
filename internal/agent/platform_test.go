package agent

import (
	"context"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// restartDaemon makes a host's agent use the cluster's current options, and probe again.
func (h *host) restartDaemon() {
	h.stopDaemon()
	h.start()
}

// setKVM gives a host KVM and a QEMU with the given machine versions. Without versions, it takes KVM away.
func (w *testCluster) setKVM(name string, versions ...string) {
	w.t.Helper()
	h := w.hosts[name]
	h.hypervisor.KVM.Store(len(versions) > 0)
	h.hypervisor.QEMU.Store(&argonv1.QemuSupport{MachineVersions: versions, HardwareRevision: record.HardwareRevision})
	h.restartDaemon()
	w.until("probed", func(st *catalog.State) bool {
		return len(st.Servers.Get(name).GetQemu().GetMachineVersions()) == len(versions)
	})
}

func TestUpgradeOfQEMUIsNoticed(t *testing.T) {
	w := newTestCluster(t, "a")
	w.setKVM("a", "7.2")
	w.hosts["a"].hypervisor.QEMU.Store(&argonv1.QemuSupport{MachineVersions: []string{"10.0", "7.2"}})
	w.until("upgraded", func(st *catalog.State) bool { return len(st.Servers.Get("a").GetQemu().GetMachineVersions()) == 2 })
}

func TestWatchdogActions(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	w.waitRunning(0)
	w.hosts["a"].guest().Set(hypervisor.Status{State: hypervisor.Crashed, Reason: hypervisor.ByPanic})
	w.until("restarted", func(st *catalog.State) bool {
		s := st.Machines.Get("m").GetStatus()
		return s.GetState() == stateRunning && s.GetStarts() == 2
	})
	w.updateMachine(func(m *catalogv1.Machine) { m.Spec.Model = &argonv1.Model{Watchdog: argonv1.Watchdog_WATCHDOG_STOP} })
	w.hosts["a"].catchUp()
	w.hosts["a"].guest().Set(hypervisor.Status{State: hypervisor.Crashed, Reason: hypervisor.ByWatchdog})
	w.until("stopped by the watchdog", func(st *catalog.State) bool {
		s := st.Machines.Get("m").GetStatus()
		return s.GetState() == argonv1.MachineState_MACHINE_STATE_STOPPED && strings.Contains(s.GetReason(), "watchdog")
	})
}

func TestMachineVersionIsPinned(t *testing.T) {
	w := newTestCluster(t, "a")
	w.setKVM("a", "7.2")
	w.create(1, "a")
	epoch := w.waitRunning(0).GetAssignment().GetEpoch()
	w.setKVM("a", "10.0", "7.2")
	for _, want := range []string{"7.2", "10.0"} {
		w.stopAndDetach()
		if want == "10.0" {
			w.updateMachine(func(m *catalogv1.Machine) { m.MachineVersion = "" })
		}
		w.setDesired(argonv1.DesiredState_DESIRED_STATE_RUNNING)
		epoch = w.waitRunning(epoch).GetAssignment().GetEpoch()
		if got := w.hosts["a"].guest().Spec().MachineVersion; got != want {
			t.Errorf("the guest has version %q, want %q", got, want)
		}
	}
}

func TestNoFallbackFromKVM(t *testing.T) {
	w := newTestCluster(t, "a")
	w.setKVM("a", "10.0")
	w.create(1, "a")
	w.waitRunning(0)
	w.setKVM("a")
	refused := func(st *catalog.State) bool {
		return strings.Contains(st.Machines.Get("m").GetStatus().GetReason(), "only with --acceleration tcg")
	}
	w.hosts["a"].guest().Exit()
	w.until("refused by the agent", refused)
	w.stopAndDetach()
	w.setDesired(argonv1.DesiredState_DESIRED_STATE_RUNNING)
	w.until("refused by the controller", func(st *catalog.State) bool {
		return refused(st) && st.Machines.Get("m").GetAssignment().GetServerId() == ""
	})
	w.updateMachine(func(m *catalogv1.Machine) { m.Spec.Acceleration = argonv1.Acceleration_ACCELERATION_TCG })
	w.waitRunning(0)
}

// withPauseTimeout returns a cluster whose running machine may be paused only briefly.
func withPauseTimeout(t *testing.T) *testCluster {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	h := w.hosts[w.waitRunning(0).GetAssignment().GetServerId()]
	w.updateMachine(func(m *catalogv1.Machine) { m.Spec.MemoryBytes, m.Assignment.ActiveHardware.MemoryBytes = 1<<20, 1<<20 })
	w.pauseTimeout = time.Millisecond
	h.restartDaemon()
	return w
}

func TestStuckSwitchoverResumesGuest(t *testing.T) {
	w := withPauseTimeout(t)
	w.setTransfer(func(ctx context.Context, at string) error {
		if at == "finish" {
			<-ctx.Done()
		}
		return ctx.Err()
	})
	if r := w.waitMigrationEnded(w.migrate("c")); !strings.Contains(r.GetFailure(), "paused for longer than") {
		t.Errorf("got %v", r)
	}
	w.awaitRunningGuest()
}

func TestStuckCheckpointResumesGuest(t *testing.T) {
	w := withPauseTimeout(t)
	w.atInstant = func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}
	w.checkpoint(manual)
	if message := w.awaitEvent("machine", "m", "checkpoint-failed"); !strings.Contains(message, "paused for longer than") {
		t.Errorf("got the event %q", message)
	}
	w.awaitRunningGuest()
}

func (w *testCluster) awaitRunningGuest() {
	w.t.Helper()
	g := w.hosts[w.waitRunning(0).GetAssignment().GetServerId()].guest()
	w.untilHosts("the guest runs", func(*host) bool {
		status, err := g.Status(w.t.Context())
		return err == nil && status.State == hypervisor.Running
	})
}

func TestDowntimeIgnoresClockSkew(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	w.waitRunning(0)
	w.clockOffset = -time.Hour
	w.hosts["c"].restartDaemon()
	w.waitMigrationEnded(w.migrate("c"))
	var r *argonv1.MigrationReport
	w.until("resumed", func(st *catalog.State) bool {
		r = st.Machines.Get("m").GetAssignment().GetLastMigration()
		return r.GetResumed() != nil
	})
	if downtime := r.GetResumed().AsTime().Sub(r.GetPaused().AsTime()); downtime < 0 {
		t.Errorf("got a downtime of %v", downtime)
	}
}
