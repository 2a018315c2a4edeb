package machine

import (
	"maps"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// migrating returns a machine on server a with epoch 3 that is migrating to server b with epoch 5.
func migrating(phase argonv1.MigrationPhase, change ...func(*catalogv1.Machine)) *catalogv1.Machine {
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

func guestInState(state hypervisor.RunState) *guestSeen {
	g := runningGuest()
	g.status.State = state
	return &g
}

func TestNextForMigration(t *testing.T) {
	running := migrationSeen{guest: guestInState(hypervisor.Running), target: "b", targetAlive: true}
	with := func(change func(*migrationSeen)) migrationSeen {
		s := running
		change(&s)
		return s
	}
	tests := []struct {
		name    string
		machine *catalogv1.Machine
		seen    migrationSeen
		barred  bool
		want    migrationStep
		why     string
	}{
		{name: "none", machine: placed(wantRunning), seen: running, want: noMigrationStep},
		{name: "assigned to another server", machine: migrating(copying, func(m *catalogv1.Machine) { m.Assignment.ServerId = "c" }), seen: running, want: noMigrationStep},
		{name: "without a lease", machine: migrating(copying), seen: running, barred: true, want: noMigrationStep},
		{name: "target is preparing", machine: migrating(preparing), seen: running, want: noMigrationStep},
		{name: "send", machine: migrating(copying), seen: running, want: send},
		{name: "disks not attached yet", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.unattached = true }), want: noMigrationStep},
		{name: "already sent, disks released", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.unattached, s.guest = true, guestInState(hypervisor.Migrated) }), want: abortMigration, why: "source server was interrupted"},
		{name: "paused by a full disk", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.guest = guestInState(hypervisor.Paused) }), want: send},
		{name: "transfer in progress", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.sending, s.guest = true, guestInState(hypervisor.Switchover) }), want: send},
		{name: "transfer completed by this run", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.sending, s.guest = true, guestInState(hypervisor.Migrated) }), want: send},
		{name: "not adopted yet", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.guest = &guestSeen{epoch: 3} }), want: noMigrationStep},
		{name: "just arrived, must resume first", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.guest = guestInState(hypervisor.Paused); s.guest.phase.is = arriving }), want: noMigrationStep},
		{name: "paused by an earlier run", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.guest = guestInState(hypervisor.Switchover) }), want: abortMigration, why: "source server was interrupted"},
		{name: "transfer completed by an earlier run", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.guest = guestInState(hypervisor.Migrated) }), want: abortMigration, why: "source server was interrupted"},
		{name: "paused by an earlier migration", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.guest = guestInState(hypervisor.Migrated); s.guest.phase.of = "h" }), want: noMigrationStep},
		{name: "disks released for an earlier migration", machine: migrating(copying), seen: with(func(s *migrationSeen) {
			s.guest = guestInState(hypervisor.Running)
			s.guest.phase = guestPhase{handingOver, "h"}
		}), want: noMigrationStep},
		{name: "running after an earlier migration", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.guest = guestInState(hypervisor.Running); s.guest.phase.of = "h" }), want: send},
		{name: "sent, outcome not recorded", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.guest = guestInState(hypervisor.Migrated); s.guest.phase.of = "i" }), want: abortMigration, why: "source server was interrupted"},
		{name: "cancelled", machine: migrating(copying, func(m *catalogv1.Machine) { m.Assignment.Migration.Cancel = true }), seen: with(func(s *migrationSeen) { s.sending = true }), want: abortMigration, why: "migration was canceled"},
		{name: "canceled while preparing", machine: migrating(preparing, func(m *catalogv1.Machine) { m.Assignment.Migration.Cancel = true }), seen: running, want: abortMigration, why: "migration was canceled"},
		{name: "stopping", machine: migrating(copying, func(m *catalogv1.Machine) { m.Run.Desired = wantStopped }), seen: running, want: abortMigration, why: "machine is stopping"},
		{name: "target lost", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.targetAlive = false }), want: abortMigration, why: "server b was lost"},
		{name: "target lost while preparing", machine: migrating(preparing), seen: with(func(s *migrationSeen) { s.targetAlive = false }), want: abortMigration, why: "server b was lost"},
		{name: "just before the deadline", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.elapsed = 119 * time.Second }), want: send},
		{name: "deadline passed", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.elapsed = 2 * time.Minute }), want: abortMigration, why: "migration timed out after 2m0s"},
		{name: "no guest", machine: migrating(preparing), seen: with(func(s *migrationSeen) { s.guest = nil }), want: abortMigration, why: "guest exited"},
		{name: "guest powered off", machine: migrating(copying), seen: with(func(s *migrationSeen) { s.guest = guestInState(hypervisor.ShutDown) }), want: abortMigration, why: "guest exited"},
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
func TestNextForMachineDuringMigration(t *testing.T) {
	guest := func(state hypervisor.RunState, epoch uint64, change ...func(*guestSeen)) machineSeen {
		g := *guestInState(state)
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
		machine *catalogv1.Machine
		seen    machineSeen
		barred  bool
		want    machineStep
	}{
		{name: "target creates a receiving guest", server: "b", machine: migrating(preparing), seen: ready, want: receive},
		{name: "no receive without a lease", server: "b", machine: migrating(preparing), seen: ready, barred: true, want: noMachineStep},
		{name: "no receive before disk sockets exist", server: "b", machine: migrating(preparing), want: noMachineStep},
		{name: "no second receiving guest", server: "b", machine: migrating(copying), seen: ready, want: noMachineStep},
		{name: "old guest is killed first", server: "b", machine: migrating(preparing), seen: guest(hypervisor.Running, 2), want: kill},
		{name: "no receive on a third server", server: "c", machine: migrating(preparing), seen: ready, want: noMachineStep},
		{name: "target announces readiness", server: "b", machine: migrating(preparing), seen: guest(hypervisor.Receiving, 5, comes), want: announceReady},
		{name: "waits", server: "b", machine: migrating(copying), seen: guest(hypervisor.Receiving, 5, comes), want: noMachineStep},
		{name: "received, waiting for handover", server: "b", machine: migrating(copying), seen: guest(hypervisor.Paused, 5, comes), want: noMachineStep},
		{name: "guest of an earlier attempt", server: "b", machine: migrating(copying), seen: guest(hypervisor.Receiving, 4, comes), want: kill},
		{name: "migration removed", server: "b", machine: placed(wantRunning), seen: guest(hypervisor.Paused, 5, comes), want: kill},
		{name: "handover committed", server: "b", machine: there, seen: guest(hypervisor.Paused, 5, comes), want: resumeAfterMigration},
		{name: "handover committed, no lease", server: "b", machine: there, seen: guest(hypervisor.Paused, 5, comes), barred: true, want: noMachineStep},
		{name: "running on the target", server: "b", machine: there, seen: guest(hypervisor.Running, 5), want: noMachineStep},
		{name: "sends", server: "a", machine: migrating(copying), seen: guest(hypervisor.Running, 3), want: noMachineStep},
		{name: "source paused", server: "a", machine: migrating(copying), seen: guest(hypervisor.Switchover, 3), want: noMachineStep},
		{name: "was sent", server: "a", machine: migrating(copying), seen: guest(hypervisor.Migrated, 3), want: noMachineStep},
		{name: "sent, then aborted", server: "a", machine: placed(wantRunning), seen: guest(hypervisor.Migrated, 3), want: resumeAfterMigration},
		{name: "sent by an earlier, aborted migration", server: "a", machine: migrating(copying), seen: guest(hypervisor.Migrated, 3, func(g *guestSeen) { g.phase.of = "h" }), want: resumeAfterMigration},
		{name: "running with disks released", server: "a", machine: placed(wantRunning), seen: guest(hypervisor.Running, 3, func(g *guestSeen) { g.phase.is = handingOver }), want: resumeAfterMigration},
		{name: "sent and handed over", server: "a", machine: there, seen: guest(hypervisor.Migrated, 3), want: kill},
		{name: "sent, stop resumes the guest first", server: "a", machine: placed(wantStopped), seen: guest(hypervisor.Migrated, 3), want: resumeAfterMigration},
		{name: "sending, stop aborts the migration first", server: "a", machine: migrating(copying, func(m *catalogv1.Machine) { m.Run.Desired = wantStopped }), seen: guest(hypervisor.Migrated, 3), want: noMachineStep},
		{name: "force stop", server: "a", machine: migrating(copying, func(m *catalogv1.Machine) { m.Run.Desired, m.Run.ForceStop = wantStopped, true }), seen: guest(hypervisor.Migrated, 3), want: kill},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got, _ := nextForMachine(tt.machine, tt.server, tt.seen, !tt.barred, noon); got != tt.want {
				t.Errorf("nextForMachine() = %v, want %v", got, tt.want)
			}
		})
	}
}

// If both servers see the same machine record, at most one of them lets its guest run. This holds
// whatever state each guest is in.
func TestAtMostOneServerRunsGuest(t *testing.T) {
	states := []hypervisor.RunState{hypervisor.Running, hypervisor.Paused, hypervisor.Receiving, hypervisor.Switchover, hypervisor.Migrated}
	rapid.Check(t, func(t *rapid.T) {
		m := placed(rapid.SampledFrom([]argonv1.DesiredState{wantRunning, wantStopped}).Draw(t, "wanted"))
		m.Assignment.ServerId = rapid.SampledFrom([]string{"a", "b", ""}).Draw(t, "server")
		if rapid.Bool().Draw(t, "migrating") {
			m.Assignment.Migration = migrating(rapid.SampledFrom([]argonv1.MigrationPhase{preparing, copying}).Draw(t, "phase")).GetAssignment().GetMigration()
		}
		m.Assignment.Epoch = rapid.SampledFrom([]uint64{3, 5}).Draw(t, "epoch")
		lets := 0
		for _, server := range []string{"a", "b"} {
			g := *guestInState(rapid.SampledFrom(states).Draw(t, server+" state"))
			g.phase = guestPhase{
				is: rapid.SampledFrom(slices.Collect(maps.Keys(transitions))).Draw(t, server+" phase"),
				of: rapid.SampledFrom([]string{"", "h", "i"}).Draw(t, server+" phase of"),
			}
			g.epoch = map[string]uint64{"a": 3, "b": 5}[server]
			step, _ := nextForMachine(m, server, machineSeen{guests: []guestSeen{g}, disks: disksSeen{ready: true}}, true, noon)
			if step == resumeAfterMigration || step == resume || step == start {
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
// for any other reason is reported as paused.
func TestObserveMigratingGuest(t *testing.T) {
	for _, tt := range []struct {
		reason hypervisor.PauseReason
		sentBy string
		want   bool
	}{{hypervisor.ByRequest, "i", false}, {hypervisor.ByDisk, "i", true}, {hypervisor.ByRequest, "h", true}, {hypervisor.ByRequest, "", true}} {
		g := *guestInState(hypervisor.Paused)
		g.status.Reason, g.phase.of = tt.reason, tt.sentBy
		o, ok := observe(migrating(copying), "a", machineSeen{guests: []guestSeen{g}, disks: disksSeen{ready: true}}, true)
		if ok != tt.want || ok && o.state != statePaused {
			t.Errorf("pause reason %q, migration %q: ok = %v, state = %v", tt.reason, tt.sentBy, ok, o.state)
		}
	}
}
