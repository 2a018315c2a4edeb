package machine

import (
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	wantRunning = argonv1.DesiredState_DESIRED_STATE_RUNNING
	wantStopped = argonv1.DesiredState_DESIRED_STATE_STOPPED
	wantRemoved = argonv1.DesiredState_DESIRED_STATE_REMOVED
)

// noon is the fixed current time in tests.
var noon = time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)

// placed returns a machine that is assigned to server a with epoch 3.
func placed(wanted argonv1.DesiredState) *catalogv1.Machine {
	return &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "m", Name: "web"}, Assignment: &catalogv1.Assignment{ServerId: "a", Epoch: 3}, Run: &catalogv1.MachineRun{Desired: wanted}, Spec: &argonv1.MachineSpec{StopTimeout: durationpb.New(10 * time.Second)},
	}
}

// limited adds limits to a machine.
func limited(m *catalogv1.Machine) *catalogv1.Machine {
	m.Spec.Limits = &argonv1.Limits{CpuPercent: 50, CpuWeight: 10, DiskIops: 100, DiskBytesPerSecond: 1 << 20}
	return m
}

// runningGuest returns an adopted, running guest with epoch 3.
func runningGuest() guestSeen {
	return guestSeen{epoch: 3, adopted: true, status: hypervisor.Status{State: hypervisor.Running}}
}

func pausedByRequest(g *guestSeen) {
	g.status = hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest}
}

// fresh marks a guest as never having run.
func fresh(g *guestSeen) {
	g.status = hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.NotStarted}
}

// placedWith returns placed(wanted) with the changes applied.
func placedWith(wanted argonv1.DesiredState, changes ...func(*catalogv1.Machine)) *catalogv1.Machine {
	m := placed(wanted)
	for _, change := range changes {
		change(m)
	}
	return m
}

// grown sets the recorded disk size to 2.
func grown(s machineSeen) machineSeen {
	s.disks.sizes = []uint64{2}
	return s
}

const wantSuspended = argonv1.DesiredState_DESIRED_STATE_SUSPENDED

func resumes(checkpoint string) func(*catalogv1.Machine) {
	return func(m *catalogv1.Machine) { m.Run.Resume = &argonv1.Resume{CheckpointId: checkpoint} }
}

func checked(m *catalogv1.Machine) { m.Run.Resume.Verified = true }

func TestNextForMachine(t *testing.T) {
	with := func(change func(*guestSeen)) machineSeen {
		g := runningGuest()
		change(&g)
		return machineSeen{guests: []guestSeen{g}, disks: disksSeen{ready: true, held: true}}
	}
	ready := machineSeen{disks: disksSeen{ready: true, held: true}}
	ioError := func(g *guestSeen) { g.status = hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByDisk} }
	tests := []struct {
		name    string
		machine *catalogv1.Machine
		seen    machineSeen
		barred  bool
		want    machineStep
	}{
		{name: "start", machine: placed(wantRunning), seen: ready, want: start},
		{name: "no start without a lease", machine: placed(wantRunning), seen: ready, barred: true, want: noMachineStep},
		{name: "no start before disks are ready", machine: placed(wantRunning), want: noMachineStep},
		{name: "no start during backoff", machine: placed(wantRunning), seen: machineSeen{disks: ready.disks, retryAt: noon.Add(1)}, want: noMachineStep},
		{name: "start after backoff", machine: placed(wantRunning), seen: machineSeen{disks: ready.disks, retryAt: noon}, want: start},
		{name: "no start when stopped", machine: placed(wantStopped), seen: ready, want: noMachineStep},
		{name: "no start when removed", machine: placed(wantRemoved), seen: ready, want: noMachineStep},
		{name: "assigned to another server", machine: &catalogv1.Machine{Assignment: &catalogv1.Assignment{ServerId: "b", Epoch: 3}, Run: &catalogv1.MachineRun{Desired: wantRunning}}, seen: ready, want: noMachineStep},
		{name: "limits changed", machine: limited(placed(wantRunning)), seen: with(func(*guestSeen) {}), want: limit},
		{name: "limits unknown", machine: placed(wantRunning), seen: with(func(g *guestSeen) { g.limits.unknown = true }), want: limit},
		{name: "limits already applied", machine: limited(placed(wantRunning)), seen: with(func(g *guestSeen) { g.limits.set = limitsOf(limited(placed(wantRunning))) }), want: noMachineStep},
		{name: "stop takes priority over limits", machine: limited(placed(wantStopped)), seen: with(func(*guestSeen) {}), want: pressPower},
		{name: "unassigned", machine: &catalogv1.Machine{Run: &catalogv1.MachineRun{Desired: wantRunning}, Assignment: &catalogv1.Assignment{Epoch: 3}}, seen: ready, want: noMachineStep},
		{name: "runs", machine: placed(wantRunning), seen: with(func(*guestSeen) {}), want: noMachineStep},
		{name: "running without a lease is left to the supervisor", machine: placed(wantRunning), seen: with(func(*guestSeen) {}), barred: true, want: noMachineStep},
		{name: "found running", machine: placed(wantRunning), seen: with(func(g *guestSeen) { g.adopted = false }), want: adopt},
		{name: "found running without a record", seen: with(func(g *guestSeen) { g.adopted = false }), want: adopt},
		{name: "machine removed", seen: with(func(*guestSeen) {}), want: kill},
		{name: "machine moved", machine: &catalogv1.Machine{Assignment: &catalogv1.Assignment{ServerId: "b", Epoch: 3}, Run: &catalogv1.MachineRun{Desired: wantRunning}}, seen: with(func(*guestSeen) {}), want: kill},
		{name: "old epoch", machine: placed(wantRunning), seen: with(func(g *guestSeen) { g.epoch = 2 }), want: kill},
		{name: "old epoch, exited", machine: placed(wantRunning), seen: with(func(g *guestSeen) { g.epoch, g.exited = 2, true }), want: reap},
		{name: "attachment ended", machine: placed(wantRunning), seen: machineSeen{guests: []guestSeen{runningGuest()}, disks: disksSeen{endReason: "deposed"}}, want: kill},
		{name: "briefly halted", machine: placed(wantRunning), seen: with(func(g *guestSeen) { g.status.State, g.statusSince = hypervisor.Halted, noon.Add(1-haltTimeout) }), want: noMachineStep},
		{name: "halted", machine: placed(wantRunning), seen: with(func(g *guestSeen) { g.status.State, g.statusSince = hypervisor.Halted, noon.Add(-haltTimeout) }), want: kill},
		{name: "halted during handover", machine: placed(wantRunning), seen: with(func(g *guestSeen) {
			g.status.State, g.statusSince, g.phase.is = hypervisor.Halted, noon.Add(-haltTimeout), handingOver
		}), want: kill},
		{name: "halted during save", machine: placed(wantRunning), seen: with(func(g *guestSeen) {
			g.status.State, g.statusSince, g.phase.is = hypervisor.Halted, noon.Add(-haltTimeout), saving
		}), want: noMachineStep},
		{name: "powered off", machine: placed(wantRunning), seen: with(func(g *guestSeen) { g.status.State = hypervisor.ShutDown }), want: kill},
		{name: "disk resized", machine: placed(wantRunning), seen: grown(with(func(g *guestSeen) { g.hardware.sizes = []uint64{1} })), want: grow},
		{name: "disk size already announced", machine: placed(wantRunning), seen: grown(with(func(g *guestSeen) { g.hardware.sizes = []uint64{2} })), want: noMachineStep},
		{name: "disk resized but not ready", machine: placed(wantRunning), seen: func() machineSeen {
			s := grown(with(func(*guestSeen) {}))
			s.disks.ready = false
			return s
		}(), want: noMachineStep},
		{name: "gone", machine: placed(wantRunning), seen: with(func(g *guestSeen) { g.exited = true }), want: reap},
		{name: "stop", machine: placed(wantStopped), seen: with(func(*guestSeen) {}), want: pressPower},
		{name: "remove", machine: placed(wantRemoved), seen: with(func(*guestSeen) {}), want: pressPower},
		{name: "still stopping", machine: placed(wantStopped), seen: with(func(g *guestSeen) { g.stop.pressedAt = noon.Add(-4 * time.Second) }), want: noMachineStep},
		{name: "first button press ignored", machine: placed(wantStopped), seen: with(func(g *guestSeen) { g.stop.pressedAt = noon.Add(-5 * time.Second) }), want: pressAgain},
		{name: "stopping, pressed twice", machine: placed(wantStopped), seen: with(func(g *guestSeen) { g.stop.pressedAt, g.stop.pressedAgain = noon.Add(-9*time.Second), true }), want: noMachineStep},
		{name: "stop timeout", machine: placed(wantStopped), seen: with(func(g *guestSeen) {
			g.stop.pressedAt, g.stop.since = noon.Add(-9*time.Second), noon.Add(-10*time.Second)
		}), want: kill},
		{name: "button press fails", machine: placed(wantStopped), seen: with(func(g *guestSeen) { g.stop.since = noon.Add(-9 * time.Second) }), want: pressPower},
		{name: "button press fails until the timeout", machine: placed(wantStopped), seen: with(func(g *guestSeen) { g.stop.since = noon.Add(-10 * time.Second) }), want: kill},
		{name: "stop resumes a paused guest", machine: placed(wantStopped), seen: with(pausedByRequest), want: resume},
		{name: "stop, just resumed", machine: placed(wantStopped), seen: with(func(g *guestSeen) { pausedByRequest(g); g.resumedAt = noon.Add(-time.Millisecond) }), want: noMachineStep},
		{name: "stop, paused until the timeout", machine: placed(wantStopped), seen: with(func(g *guestSeen) { pausedByRequest(g); g.stop.since = noon.Add(-10 * time.Second) }), want: kill},
		{name: "never unpaused", machine: placed(wantRunning), seen: with(fresh), want: resume},
		{name: "never unpaused, no lease", machine: placed(wantRunning), seen: with(fresh), barred: true, want: noMachineStep},
		{name: "never unpaused, stop", machine: placed(wantStopped), seen: with(fresh), want: kill},
		{name: "force stop", machine: func() *catalogv1.Machine { m := placed(wantStopped); m.Run.ForceStop = true; return m }(), seen: with(func(*guestSeen) {}), want: kill},
		{name: "disk no longer full", machine: placed(wantRunning), seen: with(ioError), want: resume},
		{name: "left paused by an interrupted job", machine: placed(wantRunning), seen: with(pausedByRequest), want: resume},
		{name: "paused for a checkpoint", machine: placed(wantRunning), seen: with(func(g *guestSeen) { pausedByRequest(g); g.phase.is = saving }), want: noMachineStep},
		{name: "paused for a migration", machine: placedWith(wantRunning, func(m *catalogv1.Machine) { m.Assignment.Migration = &argonv1.Migration{} }), seen: with(pausedByRequest), want: noMachineStep},
		{name: "suspending", machine: placed(wantSuspended), seen: with(pausedByRequest), want: noMachineStep},
		{name: "suspended", machine: placedWith(wantSuspended, resumes("c")), seen: with(pausedByRequest), want: kill},
		{name: "suspended, without a guest", machine: placedWith(wantSuspended, resumes("c")), seen: ready, want: noMachineStep},
		{name: "restore interrupted in an earlier run", machine: placedWith(wantRunning, resumes("c")), seen: with(pausedByRequest), want: kill},
		{name: "restored, stale view", machine: placedWith(wantRunning, resumes("c")), seen: with(func(g *guestSeen) { g.phase = guestPhase{restored, "c"} }), want: noMachineStep},
		{name: "restored, and suspended again", machine: placedWith(wantSuspended, resumes("d")), seen: with(func(g *guestSeen) { g.phase = guestPhase{restored, "c"} }), want: kill},
		{name: "resume, checkpoint not verified", machine: placedWith(wantRunning, resumes("c")), seen: machineSeen{}, want: check},
		{name: "resume, no lease", machine: placedWith(wantRunning, resumes("c")), seen: ready, barred: true, want: noMachineStep},
		{name: "resume, disks not ready", machine: placedWith(wantRunning, resumes("c"), checked), seen: machineSeen{}, want: noMachineStep},
		{name: "resume from checkpoint", machine: placedWith(wantRunning, resumes("c"), checked), seen: ready, want: restore},
		{name: "resumed just now", machine: placed(wantRunning), seen: with(func(g *guestSeen) { ioError(g); g.resumedAt = noon.Add(-time.Millisecond) }), want: noMachineStep},
		{name: "disk is full", machine: placed(wantRunning), seen: func() machineSeen {
			s := with(func(g *guestSeen) { ioError(g); g.resumedAt = noon.Add(-2 * time.Second) })
			s.disks.full = true
			return s
		}(), want: noMachineStep},
		{name: "disk is full, periodic retry", machine: placed(wantRunning), seen: func() machineSeen {
			s := with(func(g *guestSeen) { ioError(g); g.resumedAt = noon.Add(-time.Minute) })
			s.disks.full = true
			return s
		}(), want: resume},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, _ := nextForMachine(tt.machine, "a", tt.seen, !tt.barred, noon)
			if got != tt.want {
				t.Errorf("nextForMachine() = %v, want %v", got, tt.want)
			}
		})
	}
}

// If a guest ignores its power button and the stop request is then withdrawn, the machine is
// reported as running again.
func TestStopWithdrawnAfterIgnoredPowerButton(t *testing.T) {
	g := runningGuest()
	state := func(m *catalogv1.Machine, at time.Time) argonv1.MachineState {
		g.noteStop(m, true, at)
		o, _ := observe(m, "a", machineSeen{guests: []guestSeen{g}, disks: disksSeen{ready: true}}, true)
		return o.state
	}
	for _, step := range []struct {
		wanted argonv1.DesiredState
		at     time.Duration
		press  bool
		want   argonv1.MachineState
	}{
		{wantRunning, 0, false, stateRunning},
		{wantStopped, 0, true, stateStopping},
		{wantRunning, 5 * time.Second, false, stateStopping},
		{wantRunning, 10 * time.Second, false, stateRunning},
		{wantStopped, 20 * time.Second, false, stateStopping},
	} {
		if got := state(placed(step.wanted), noon.Add(step.at)); got != step.want {
			t.Errorf("after %v with desired state %v: state is %v", step.at, step.wanted, got)
		}
		if step.press {
			g.stop.pressedAt = noon.Add(step.at)
		}
	}
	if got := nextForStop(placed(wantStopped), g, noon.Add(20*time.Second)); got != pressPower {
		t.Errorf("second stop: step is %v", got)
	}
}

func TestStopTimeoutExcludesOutage(t *testing.T) {
	m, g := placed(wantStopped), runningGuest()
	timeout := record.StopTimeout(m)
	for _, step := range []struct {
		at           time.Duration
		leased, kill bool
	}{{0, true, false}, {2 * timeout, false, false}, {2*timeout + time.Second, true, false}, {3 * timeout, true, true}} {
		g.noteStop(m, step.leased, noon.Add(step.at))
		if got := nextForStop(m, g, noon.Add(step.at)); (got == kill) != step.kill {
			t.Errorf("after %v: step is %v", step.at, got)
		}
	}
}

// A machine's old guest is killed before its new guest may start.
func TestOldGuestIsKilledFirst(t *testing.T) {
	old := runningGuest()
	old.epoch = 2
	seen := machineSeen{guests: []guestSeen{old}, disks: disksSeen{ready: true}}
	if step, epoch := nextForMachine(placed(wantRunning), "a", seen, true, noon); step != kill || epoch != 2 {
		t.Errorf("nextForMachine() = %v for epoch %d, want kill for epoch 2", step, epoch)
	}
}

func TestObserve(t *testing.T) {
	guest := func(change func(*guestSeen)) machineSeen {
		g := runningGuest()
		g.acceleration = hypervisor.TCG
		change(&g)
		return machineSeen{guests: []guestSeen{g}, disks: disksSeen{ready: true, held: true}}
	}
	tests := []struct {
		name    string
		machine *catalogv1.Machine
		seen    machineSeen
		barred  bool
		want    argonv1.MachineState // Zero means no observation.
		reason  string
	}{
		{name: "elsewhere", machine: &catalogv1.Machine{Assignment: &catalogv1.Assignment{ServerId: "b"}}},
		{name: "runs", machine: placed(wantRunning), seen: guest(func(*guestSeen) {}), want: stateRunning},
		{name: "marked as lost, and still without a lease", machine: func() *catalogv1.Machine {
			m := placed(wantRunning)
			m.Status = &catalogv1.MachineStatus{BeforeLoss: &catalogv1.ReportedState{}}
			return m
		}(), seen: guest(func(*guestSeen) {}), barred: true},
		{name: "found running", machine: placed(wantRunning), seen: guest(func(g *guestSeen) { g.adopted = false })},
		{name: "gone", machine: placed(wantRunning), seen: guest(func(g *guestSeen) { g.exited = true })},
		{name: "old epoch", machine: placed(wantRunning), seen: guest(func(g *guestSeen) { g.epoch = 2 })},
		{name: "stopping", machine: placed(wantStopped), seen: guest(func(*guestSeen) {}), want: stateStopping},
		{name: "full", machine: placed(wantRunning), seen: func() machineSeen {
			s := guest(func(g *guestSeen) { g.status = hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByDisk} })
			s.disks.waitReason = "volume v is full"
			return s
		}(), want: statePaused, reason: "volume v is full"},
		{name: "paused", machine: placed(wantRunning), seen: guest(func(g *guestSeen) { g.status = hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByDisk} }), want: statePaused, reason: "io-error"},
		{name: "disk I/O blocked", machine: placed(wantRunning), seen: func() machineSeen {
			s := guest(func(*guestSeen) {})
			s.disks.waitReason = "volume v waits for replica 2"
			return s
		}(), want: statePaused, reason: "volume v waits for replica 2"},
		{name: "starting", machine: placed(wantRunning), seen: machineSeen{disks: disksSeen{waitReason: "volume v is being attached"}}, want: stateStarting, reason: "volume v is being attached"},
		{name: "reading saved memory", machine: placed(wantRunning), seen: machineSeen{doing: "1 of 2", disks: disksSeen{waitReason: "volume v is being attached"}}, want: stateStarting, reason: "1 of 2"},
		{name: "failed", machine: placed(wantRunning), seen: machineSeen{failure: "no QEMU"}, want: stateFailed, reason: "no QEMU"},
		{name: "no observation without a lease", machine: placed(wantRunning), barred: true},
		{name: "stopped", machine: placed(wantStopped), want: stateStopped},
		{name: "stopped, disks still attached", machine: placed(wantStopped), seen: machineSeen{disks: disksSeen{held: true}}, want: stateStopping},
		{name: "removed", machine: placed(wantRemoved), want: stateStopped},
		{name: "powered off from inside", machine: func() *catalogv1.Machine {
			m := placed(wantStopped)
			m.Status = &catalogv1.MachineStatus{State: stateStopping, Reason: "powered off from inside"}
			return m
		}(), want: stateStopped, reason: "powered off from inside"},
		{name: "old failure is not a stop reason", machine: func() *catalogv1.Machine {
			m := placed(wantStopped)
			m.Status = &catalogv1.MachineStatus{State: stateFailed, Reason: "no QEMU"}
			return m
		}(), want: stateStopped},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			o, ok := observe(tt.machine, "a", tt.seen, !tt.barred)
			if ok != (tt.want != 0) || o.state != tt.want || o.reason != tt.reason {
				t.Errorf("observed %v (%v), want %v %q", o, ok, tt.want, tt.reason)
			}
		})
	}
}

func TestStatusCountsStartsAndKeepsTheTime(t *testing.T) {
	m := placed(wantRunning)
	step := func(o observation, at time.Time, changed bool, starts uint32, since time.Time, event string) {
		t.Helper()
		old := proto.CloneOf(m.GetStatus())
		if got := o.apply(m, "a", at); got != changed {
			t.Fatalf("%v: status changed = %v, want %v", o, got, changed)
		}
		if m.GetStatus().GetStarts() != starts || !m.GetStatus().GetSince().AsTime().Equal(since) {
			t.Fatalf("after %v: %v, want %d starts since %v", o, m.GetStatus(), starts, since)
		}
		if got := statusEvent(m, old, "a").GetReason(); changed && got != event {
			t.Fatalf("event of %v is %q, want %q", o, got, event)
		}
	}
	at := func(s int) time.Time { return noon.Add(time.Duration(s) * time.Second) }
	step(observation{state: stateStarting}, at(0), true, 0, at(0), "")
	step(observation{state: stateStarting, reason: "disk"}, at(1), true, 0, at(0), "")
	step(observation{state: stateRunning, acceleration: "tcg"}, at(2), true, 1, at(2), "machine-started")
	step(observation{state: stateRunning, acceleration: "tcg"}, at(3), false, 1, at(2), "")
	// A daemon that adopted a running guest does not know which acceleration the guest uses.
	step(observation{state: stateRunning}, at(4), false, 1, at(2), "")
	step(observation{state: statePaused, reason: "full"}, at(5), true, 1, at(5), "machine-paused")
	step(observation{state: stateRunning}, at(6), true, 1, at(6), "machine-unpaused")
	step(observation{state: stateFailed, reason: "crash"}, at(7), true, 1, at(7), "machine-failed")
	step(observation{state: stateRunning, acceleration: "tcg"}, at(8), true, 2, at(8), "machine-started")
	m.Assignment.Epoch++
	step(observation{state: statePaused, reason: "its disk waits", acceleration: "tcg"}, at(9), true, 3, at(9), "machine-started")
	step(observation{state: stateRunning, acceleration: "tcg"}, at(9), true, 3, at(9), "machine-unpaused")
	step(observation{state: stateStopping}, at(10), true, 3, at(10), "")
	step(observation{state: stateStopped}, at(11), true, 3, at(11), "machine-stopped")
	// A stop before the guest exists does not count as a start.
	step(observation{state: stateStarting}, at(12), true, 3, at(12), "")
	step(observation{state: stateStopping}, at(13), true, 3, at(13), "")
	step(observation{state: stateStopped}, at(14), true, 3, at(14), "machine-stopped")
}

func TestGuestID(t *testing.T) {
	id, epoch, ok := ParseGuestID(GuestID("01J9-X", 42))
	if id != "01J9-X" || epoch != 42 || !ok {
		t.Errorf("got %q, %d, %v", id, epoch, ok)
	}
	for _, bad := range []string{"", "m", "-1", "m-", "m-x", "m-99999999999999999999"} {
		if _, _, ok := ParseGuestID(bad); ok {
			t.Errorf("ParseGuestID(%q) succeeded, want failure", bad)
		}
	}
}

func TestMachineOf(t *testing.T) {
	if got := MachineOf(GuestID("01J-X", 12)); got != "01J-X" {
		t.Errorf("got %s", got)
	}
}
