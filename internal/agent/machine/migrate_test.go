package machine

import (
	"maps"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// migrating returns a machine on server a with epoch 3 that is migrating to server b with epoch 5.
func leaving(phase argonv1.MigrationPhase, change ...func(*argonv1.Machine)) *argonv1.Machine {
	m := placed(wantRunning)
	m.Assignment.LastEpoch = 5
	m.Assignment.Migration = &argonv1.Migration{
		Id: "i", ToServerId: "b", Epoch: 5, Phase: phase,
		Since: timestamppb.New(noon.Add(-time.Minute)), Deadline: timestamppb.New(noon.Add(time.Minute)),
	}
	for _, c := range change {
		c(m)
	}
	return m
}

func in(state hypervisor.RunState) *guestSeen {
	g := runningGuest()
	g.status.State = state
	return &g
}

func TestNextForMigration(t *testing.T) {
	running := migrationSeen{guest: in(hypervisor.Running), target: "b", targetAlive: true}
	with := func(change func(*migrationSeen)) migrationSeen {
		s := running
		change(&s)
		return s
	}
	tests := []struct {
		name    string
		machine *argonv1.Machine
		seen    migrationSeen
		barred  bool
		want    migrationStep
		why     string
	}{
		{name: "none", machine: placed(wantRunning), seen: running, want: stay},
		{name: "assigned to another server", machine: leaving(copying, func(m *argonv1.Machine) { m.Assignment.ServerId = "c" }), seen: running, want: stay},
		{name: "without a lease", machine: leaving(copying), seen: running, barred: true, want: stay},
		{name: "target is preparing", machine: leaving(preparing), seen: running, want: stay},
		{name: "send", machine: leaving(copying), seen: running, want: send},
		{name: "disks not attached yet", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.unattached = true }), want: stay},
		{name: "already sent, disks released", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.unattached, s.guest = true, in(hypervisor.Left) }), want: giveUp, why: "source server was interrupted"},
		{name: "paused by a full disk", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.guest = in(hypervisor.Paused) }), want: send},
		{name: "transfer in progress", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.sending, s.guest = true, in(hypervisor.Leaving) }), want: send},
		{name: "transfer completed by this run", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.sending, s.guest = true, in(hypervisor.Left) }), want: send},
		{name: "not adopted yet", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.guest = &guestSeen{epoch: 3} }), want: stay},
		{name: "just arrived, must resume first", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.guest = in(hypervisor.Paused); s.guest.phase.is = arriving }), want: stay},
		{name: "paused by an earlier run", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.guest = in(hypervisor.Leaving) }), want: giveUp, why: "source server was interrupted"},
		{name: "transfer completed by an earlier run", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.guest = in(hypervisor.Left) }), want: giveUp, why: "source server was interrupted"},
		{name: "paused by an earlier migration", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.guest = in(hypervisor.Left); s.guest.phase.of = "h" }), want: stay},
		{name: "disks released for an earlier migration", machine: leaving(copying), seen: with(func(s *migrationSeen) {
			s.guest = in(hypervisor.Running)
			s.guest.phase = guestPhase{handingOver, "h"}
		}), want: stay},
		{name: "running after an earlier migration", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.guest = in(hypervisor.Running); s.guest.phase.of = "h" }), want: send},
		{name: "sent, outcome not recorded", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.guest = in(hypervisor.Left); s.guest.phase.of = "i" }), want: giveUp, why: "source server was interrupted"},
		{name: "cancelled", machine: leaving(copying, func(m *argonv1.Machine) { m.Assignment.Migration.Cancel = true }), seen: with(func(s *migrationSeen) { s.sending = true }), want: giveUp, why: "migration was canceled"},
		{name: "canceled while preparing", machine: leaving(preparing, func(m *argonv1.Machine) { m.Assignment.Migration.Cancel = true }), seen: running, want: giveUp, why: "migration was canceled"},
		{name: "stopping", machine: leaving(copying, func(m *argonv1.Machine) { m.Run.Desired = wantStopped }), seen: running, want: giveUp, why: "machine is stopping"},
		{name: "target lost", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.targetAlive = false }), want: giveUp, why: "server b was lost"},
		{name: "target lost while preparing", machine: leaving(preparing), seen: with(func(s *migrationSeen) { s.targetAlive = false }), want: giveUp, why: "server b was lost"},
		{name: "just before the deadline", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.lasts = 119 * time.Second }), want: send},
		{name: "deadline passed", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.lasts = 2 * time.Minute }), want: giveUp, why: "migration timed out after 2m0s"},
		{name: "no guest", machine: leaving(preparing), seen: with(func(s *migrationSeen) { s.guest = nil }), want: giveUp, why: "guest exited"},
		{name: "guest powered off", machine: leaving(copying), seen: with(func(s *migrationSeen) { s.guest = in(hypervisor.ShutDown) }), want: giveUp, why: "guest exited"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, why := nextForMigration(tt.machine, "a", tt.seen, !tt.barred)
			if got != tt.want || why != tt.why {
				t.Errorf("nextForMigration() = %v, %q; want %v, %q", got, why, tt.want, tt.why)
			}
		})
	}
}

// This test covers the steps that the source and target choose for the guests of a migrating
// machine.
func TestNextForMachineOnItsWay(t *testing.T) {
	guest := func(state hypervisor.RunState, epoch uint64, change ...func(*guestSeen)) machineSeen {
		g := *in(state)
		g.epoch = epoch
		for _, c := range change {
			c(&g)
		}
		return machineSeen{guests: []guestSeen{g}, disks: disksSeen{ready: true}}
	}
	comes := func(g *guestSeen) { g.phase.is = arriving }
	ready := machineSeen{disks: disksSeen{ready: true}}
	there := placed(wantRunning)
	there.Assignment.ServerId, there.Assignment.Epoch = "b", 5
	tests := []struct {
		name    string
		server  string
		machine *argonv1.Machine
		seen    machineSeen
		barred  bool
		want    machineStep
	}{
		{name: "target creates a receiving guest", server: "b", machine: leaving(preparing), seen: ready, want: receive},
		{name: "no receive without a lease", server: "b", machine: leaving(preparing), seen: ready, barred: true, want: rest},
		{name: "no receive before disk sockets exist", server: "b", machine: leaving(preparing), want: rest},
		{name: "no second receiving guest", server: "b", machine: leaving(copying), seen: ready, want: rest},
		{name: "old guest is killed first", server: "b", machine: leaving(preparing), seen: guest(hypervisor.Running, 2), want: kill},
		{name: "no receive on a third server", server: "c", machine: leaving(preparing), seen: ready, want: rest},
		{name: "target announces readiness", server: "b", machine: leaving(preparing), seen: guest(hypervisor.Receiving, 5, comes), want: announceIt},
		{name: "waits", server: "b", machine: leaving(copying), seen: guest(hypervisor.Receiving, 5, comes), want: rest},
		{name: "received, waiting for handover", server: "b", machine: leaving(copying), seen: guest(hypervisor.Paused, 5, comes), want: rest},
		{name: "guest of an earlier attempt", server: "b", machine: leaving(copying), seen: guest(hypervisor.Receiving, 4, comes), want: kill},
		{name: "migration removed", server: "b", machine: placed(wantRunning), seen: guest(hypervisor.Paused, 5, comes), want: kill},
		{name: "handover committed", server: "b", machine: there, seen: guest(hypervisor.Paused, 5, comes), want: goOn},
		{name: "handover committed, no lease", server: "b", machine: there, seen: guest(hypervisor.Paused, 5, comes), barred: true, want: rest},
		{name: "running on the target", server: "b", machine: there, seen: guest(hypervisor.Running, 5), want: rest},
		{name: "sends", server: "a", machine: leaving(copying), seen: guest(hypervisor.Running, 3), want: rest},
		{name: "source paused", server: "a", machine: leaving(copying), seen: guest(hypervisor.Leaving, 3), want: rest},
		{name: "was sent", server: "a", machine: leaving(copying), seen: guest(hypervisor.Left, 3), want: rest},
		{name: "sent, then aborted", server: "a", machine: placed(wantRunning), seen: guest(hypervisor.Left, 3), want: goOn},
		{name: "sent by an earlier, aborted migration", server: "a", machine: leaving(copying), seen: guest(hypervisor.Left, 3, func(g *guestSeen) { g.phase.of = "h" }), want: goOn},
		{name: "running with disks released", server: "a", machine: placed(wantRunning), seen: guest(hypervisor.Running, 3, func(g *guestSeen) { g.phase.is = handingOver }), want: goOn},
		{name: "sent and handed over", server: "a", machine: there, seen: guest(hypervisor.Left, 3), want: kill},
		{name: "sent, stop resumes the guest first", server: "a", machine: placed(wantStopped), seen: guest(hypervisor.Left, 3), want: goOn},
		{name: "sending, stop aborts the migration first", server: "a", machine: leaving(copying, func(m *argonv1.Machine) { m.Run.Desired = wantStopped }), seen: guest(hypervisor.Left, 3), want: rest},
		{name: "force stop", server: "a", machine: leaving(copying, func(m *argonv1.Machine) { m.Run.Desired, m.Run.ForceStop = wantStopped, true }), seen: guest(hypervisor.Left, 3), want: kill},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got, _ := nextForMachine(tt.machine, tt.server, tt.seen, !tt.barred, noon); got != tt.want {
				t.Errorf("nextForMachine() = %v, want %v", got, tt.want)
			}
		})
	}
}

// Given the same record, at most one server lets its guest run, whatever the guests' states.
func TestOneServerLetsItRun(t *testing.T) {
	states := []hypervisor.RunState{hypervisor.Running, hypervisor.Paused, hypervisor.Receiving, hypervisor.Leaving, hypervisor.Left}
	rapid.Check(t, func(t *rapid.T) {
		m := placed(rapid.SampledFrom([]argonv1.DesiredState{wantRunning, wantStopped}).Draw(t, "wanted"))
		m.Assignment.ServerId = rapid.SampledFrom([]string{"a", "b", ""}).Draw(t, "server")
		if rapid.Bool().Draw(t, "migrating") {
			m.Assignment.Migration = leaving(rapid.SampledFrom([]argonv1.MigrationPhase{preparing, copying}).Draw(t, "phase")).GetAssignment().GetMigration()
		}
		m.Assignment.Epoch = rapid.SampledFrom([]uint64{3, 5}).Draw(t, "epoch")
		lets := 0
		for _, server := range []string{"a", "b"} {
			g := *in(rapid.SampledFrom(states).Draw(t, server+" state"))
			g.phase = guestPhase{
				is: rapid.SampledFrom(slices.Collect(maps.Keys(transitions))).Draw(t, server+" phase"),
				of: rapid.SampledFrom([]string{"", "h", "i"}).Draw(t, server+" phase of"),
			}
			g.epoch = map[string]uint64{"a": 3, "b": 5}[server]
			step, _ := nextForMachine(m, server, machineSeen{guests: []guestSeen{g}, disks: disksSeen{ready: true}}, true, noon)
			if step == goOn || step == resume || step == start {
				lets++
				if !reconcile.AssignedTo(m, server) || m.GetAssignment().GetEpoch() != g.epoch {
					t.Errorf("server %s runs a guest that does not own the machine", server)
				}
			}
		}
		if lets > 1 {
			t.Error("both servers run the machine")
		}
	})
}

// A guest that is paused briefly for a migration is not reported as paused. A guest that is paused
// for another reason is.
func TestObserveGuestThatIsSent(t *testing.T) {
	for _, tt := range []struct {
		reason hypervisor.PauseReason
		sentBy string
		want   bool
	}{{hypervisor.ByRequest, "i", false}, {hypervisor.ByDisk, "i", true}, {hypervisor.ByRequest, "h", true}, {hypervisor.ByRequest, "", true}} {
		g := *in(hypervisor.Paused)
		g.status.Reason, g.phase.of = tt.reason, tt.sentBy
		o, ok := observe(leaving(copying), "a", machineSeen{guests: []guestSeen{g}, disks: disksSeen{ready: true}}, true)
		if ok != tt.want || ok && o.state != statePaused {
			t.Errorf("pause reason %q, migration %q: ok = %v, state = %v", tt.reason, tt.sentBy, ok, o.state)
		}
	}
}
