package agent

import (
	"fmt"
	"slices"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
)

// Guest agent information appears in the machine's status while the guest runs, and the next daemon
// thaws a guest that was left frozen.
func TestGuestAgent(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	w.waitRunning(0)
	waitForInfo := func(want string) {
		t.Helper()
		w.until("guest info is "+want, func(st *catalog.State) bool {
			g := st.Machines.Get("m").GetStatus().GetGuest()
			return fmt.Sprint(g.GetHostname(), g.GetOs(), g.GetAddresses()) == want
		})
	}
	guest := w.hosts["a"].guest()
	guest.SetAgentInfo(&hypervisor.Info{Hostname: "web", OS: "Debian", Addresses: []string{"10.0.2.15"}})
	waitForInfo("webDebian[10.0.2.15]")
	guest.SetAgentInfo(&hypervisor.Info{Hostname: "web", OS: "Debian", Addresses: []string{"10.0.2.16"}})
	waitForInfo("webDebian[10.0.2.16]")

	if err := guest.Freeze(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.hosts["a"].crash()
	w.hosts["a"].start()
	w.untilHosts("the guest is thawed", func(h *host) bool { return !h.guest().Frozen() })
	waitForInfo("webDebian[10.0.2.16]")

	guest.SetAgentInfo(nil)
	waitForInfo("[]")
	guest.SetAgentInfo(&hypervisor.Info{Hostname: "web"})
	waitForInfo("web[]")
	w.setDesired(wantStopped)
	w.until("stopped", func(st *catalog.State) bool { return st.Machines.Get("m").GetStatus().GetState() == stateStopped })
	waitForInfo("[]")
}

// A guest's clock is set after a resume from a checkpoint and after a live migration. An event is
// recorded if the guest was paused for a long time and its clock cannot be set.
func TestClockIsSet(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	w.waitRunning(0)
	id := w.checkpoint(manual)
	w.until("taken", func(st *catalog.State) bool { return st.Checkpoints.Get(id).GetState() == cpReady })
	here := func() *fake.Guest {
		return w.hosts[w.view.State().Machines.Get("m").GetAssignment().GetServerId()].guest()
	}
	stopAndResume := func(agent *hypervisor.Info) {
		t.Helper()
		w.setDesired(wantStopped)
		w.until("stopped", unassignedInState(stateStopped))
		w.atWake = func(g *fake.Guest) { g.SetAgentInfo(agent) }
		w.resumeFrom(id)
		w.waitRunning(0)
	}
	set := func(h *host) bool { return h.guest() == nil || h.guest().ClockSet() > 0 }

	stopAndResume(&hypervisor.Info{Hostname: "web"})
	w.untilHosts("guest clock set", set)
	w.awaitMachineEvent("machine-clock-set")

	to := map[string]string{"a": "b", "b": "a"}[w.view.State().Machines.Get("m").GetAssignment().GetServerId()]
	if r := w.waitMigrationEnded(w.migrate(to)); r.GetFailure() != "" {
		t.Fatal(r)
	}
	w.waitRunning(0)
	here().SetAgentInfo(&hypervisor.Info{Hostname: "web"})
	w.untilHosts("guest clock set on the target", set)

	stopAndResume(nil)
	w.awaitMachineEvent("machine-clock-behind")
}

// A guest's clock is also set after the guest was paused because its disk stalled. An event is
// recorded if the clock cannot be set.
func TestClockIsSetAfterDiskStall(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	g := w.hosts[w.waitRunning(0).GetAssignment().GetServerId()].guest()
	waits := hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByDisk}
	g.Set(waits)
	w.awaitMachineEvent("machine-clock-behind")
	g.SetAgentInfo(&hypervisor.Info{Hostname: "web"})
	g.Set(waits)
	w.untilHosts("guest clock set", func(*host) bool { return g.ClockSet() > 0 })
}

// Some spec changes take effect only at the machine's next start. A migration must not apply them
// to the target guest, because that guest could then not load the source guest's memory. Changes to
// published ports apply while the guest runs.
func TestSpecChangeWhileRunning(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	from := w.waitRunning(0).GetAssignment().GetServerId()
	change := func(change func(*catalogv1.Machine)) {
		t.Helper()
		if _, err := w.store.Machines.Update(t.Context(), "m", func(m *catalogv1.Machine) error { change(m); return nil }); err != nil {
			t.Fatal(err)
		}
	}
	publishes := func(want ...int) {
		t.Helper()
		w.untilHosts(fmt.Sprint("published: ", want), func(h *host) bool {
			if h.guest() == nil {
				return true
			}
			var got []int
			for _, p := range h.guest().Ports() {
				got = append(got, p.GuestPort)
			}
			return slices.Equal(got, want)
		})
	}
	change(func(m *catalogv1.Machine) {
		m.Spec.Cpus, m.Spec.MemoryBytes, m.Spec.CloudInit = 4, 2*gib, &argonv1.CloudInit{Revision: 1}
		m.Spec.Ports = []*argonv1.PublishedPort{{ClusterPort: 8080, GuestPort: 80}, {ClusterPort: 8022, GuestPort: 22}}
	})
	publishes(80, 22)
	to := map[string]string{"a": "b", "b": "a"}[from]
	if r := w.waitMigrationEnded(w.migrate(to)); r.GetFailure() != "" {
		t.Fatal(r)
	}
	w.waitRunning(0)
	if s := w.hosts[to].guest().Spec(); s.CPUs != 1 || s.MemoryBytes != gib || s.Seed != "" {
		t.Errorf("unexpected guest spec on the target: %+v", s)
	}
	change(func(m *catalogv1.Machine) { m.Spec.Ports = m.GetSpec().GetPorts()[:1] })
	publishes(80)
	w.setDesired(wantStopped)
	w.until("stopped", unassignedInState(stateStopped))
	w.setDesired(wantRunning)
	m := w.waitRunning(0)
	if s := w.hosts[m.GetAssignment().GetServerId()].guest().Spec(); s.CPUs != 4 || s.MemoryBytes != 2*gib || s.Seed == "" {
		t.Errorf("unexpected guest spec after restart: %+v", s)
	}
}
