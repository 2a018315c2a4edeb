package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file carries out what machine.go and status.go decide.

// machine is what is known here of a machine.
type machine struct {
	guests map[uint64]*guest // by epoch
	// crashes counts the guests in a row that went without being told to; the next one
	// starts after restartAt.
	crashes   int
	restartAt time.Time
	crash     string
	// epoch is of the assignment that was seen last: what has failed by an earlier one says
	// nothing of the next, which may be of something else.
	epoch uint64
	// begunAt is when a guest was last started, or tried to be.
	begunAt time.Time
	// doing says what is done that takes long before there is a guest.
	doing string
	// migration is the order that was seen last, orderedAt when it was seen first.
	migration string
	orderedAt time.Time
	// waitingSince is when a disk of the running guest was first seen not to
	// serve; zero while all do.
	waitingSince time.Time
}

// guest is one process that runs, or ran, a machine here.
type guest struct {
	id string
	// by is what runs it.
	by     hypervisor.Hypervisor
	handle hypervisor.Guest // nil until adopted
	// plugger is the handle, too; nil: its devices can't be changed.
	plugger hypervisor.Plugger
	since   time.Time
	// noted counts how often its status was.
	noted uint64
	// watched: a goroutine follows it.
	watched bool
	// found: it ran before this daemon did.
	found bool
	// killed: by us, so its end is no crash.
	killed bool
	// wentOn is when it was told to go on after a migration.
	wentOn time.Time
	// waitedSince is since when its clock has lost time for a disk's sake; zero if that was seen to.
	waitedSince time.Time
	// changing is held by who changes its devices, and by whom they must stay the
	// same for.
	changing chan struct{}
	// stood has how its clock came to be behind, for who sets it: the last time.
	stood chan stop
	guestSeen
}

// newGuest is one that is to run, or was found running.
func newGuest(id string, by hypervisor.Hypervisor, seen guestSeen) *guest {
	return &guest{id: id, by: by, guestSeen: seen, stood: make(chan stop, 1), changing: make(chan struct{}, 1)}
}

// machine finds or makes the entry of a machine. The caller holds mu.
func (a *Agent) machine(id string) *machine {
	m := a.machines[id]
	if m == nil {
		m = &machine{guests: map[uint64]*guest{}}
		a.machines[id] = m
	}
	return m
}

// ErrNotHere: the machine has no guest on this server.
var ErrNotHere = errors.New("the machine does not run on this server")

// Guest is the machine's guest on this server, for its console. ErrNotHere if
// there is none.
func (a *Agent) Guest(machineID string) (hypervisor.Guest, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if m := a.machines[machineID]; m != nil {
		for _, g := range m.guests {
			if g.adopted && !g.exited {
				return g.handle, nil
			}
		}
	}
	return nil, ErrNotHere
}

// guestFates says for each machine that has guests here whether they may stay:
// all are of the epoch that the catalog shows.
func (p *plan) guestFates() map[string]bool {
	fates := map[string]bool{}
	for id, local := range p.agent.machines {
		m := p.st.Machines.Get(id)
		for epoch := range local.guests {
			stays := belongs(m, p.agent.ServerID) && m.GetAssignment().GetEpoch() == epoch
			if before, ok := fates[id]; ok {
				stays = stays && before
			}
			fates[id] = stays
		}
	}
	return fates
}

// forgetConsoles deletes what was kept of machines that are no more.
func (p *plan) forgetConsoles() {
	for id := range p.agent.consoles {
		if p.st.Machines.Get(id) == nil && p.agent.machines[id] == nil {
			p.agent.Dirs.Forget(id)
			delete(p.agent.consoles, id)
		}
	}
}

func (p *plan) planMachines() {
	a := p.agent
	p.forgetConsoles()
	for m := range p.st.MachinesOn(a.ServerID) {
		a.machine(m.GetMeta().GetId())
	}
	for id, local := range a.machines {
		m := p.st.Machines.Get(id)
		if len(local.guests) == 0 && !belongs(m, a.ServerID) && !receives(m, a.ServerID) {
			delete(a.machines, id)
			continue
		}
		p.planMachine(id, m, local)
	}
	p.planStarts()
}

func (p *plan) planMachine(id string, m *argonv1.Machine, local *machine) {
	a, key := p.agent, "machine/"+id
	if epoch := m.GetAssignment().GetEpoch(); belongs(m, a.ServerID) && epoch != local.epoch {
		local.epoch, local.restartAt = epoch, time.Time{}
		delete(a.jobs.failed, key)
	}
	seen := p.seeMachine(key, m, local)
	if o, ok := observe(m, a.ServerID, seen, p.allowed); ok && a.differs(o, m, p.now) {
		name := p.serverName()
		p.add("status/"+id, job{step: fmt.Sprint(o), run: func(ctx context.Context) error { return a.report(ctx, m, name, o) }})
	}
	p.planMigration(id, m, local)
	p.planArrival(id, m, local)
	step, epoch := nextForMachine(m, a.ServerID, seen, p.allowed, p.now)
	if step == rest {
		return
	}
	key, j := p.machineJob(id, step, m, local.guests[epoch], seen)
	j.step = step.String() + " " + strconv.FormatUint(epoch, 10) + j.step
	if (step == start || step == restore) && a.jobs.running[key] == nil {
		p.starts[id] = j
		return
	}
	p.add(key, j)
}

// machineJob is what carries a step out, and its key. Its step is only what tells it
// from others of the same name.
func (p *plan) machineJob(id string, step machineStep, m *argonv1.Machine, g *guest, seen machineSeen) (key string, j job) {
	a, key := p.agent, "machine/"+id
	switch step {
	case adopt:
		j.run = func(ctx context.Context) error { return a.adopt(ctx, id, m, g) }
	case start:
		j.waits, j.run = true, func(ctx context.Context) error { return a.start(ctx, m) }
	case pressPower:
		j.waits, j.run = true, func(ctx context.Context) error { return a.pressPower(ctx, g) }
	case pressAgain:
		j.waits, j.run = true, func(ctx context.Context) error { return a.pressAgain(ctx, g) }
	case kill:
		why := seen.disks.over
		if why == "" && g.isHalted(p.now) {
			why = processHalted + ", and another takes its place"
		}
		j.urgent = true
		j.run = func(ctx context.Context) error { return a.kill(ctx, m, g, why) }
	case resume:
		j.run = func(ctx context.Context) error { return a.resume(ctx, m, g) }
	case limit:
		// A failure must not hold up what else there is to do.
		key = "limits/" + id
		j.step = fmt.Sprint(limitsOf(m))
		j.run = func(ctx context.Context) error { return a.limit(ctx, g, limitsOf(m)) }
	case forward:
		key = "ports/" + id
		j.step = fmt.Sprint(portsOf(m))
		j.run = func(ctx context.Context) error { return a.forward(ctx, m, g) }
	case inform:
		key = "secrets/" + id
		j.step = secretsOf(m)
		j.run = func(ctx context.Context) error { return a.inform(ctx, m, g) }
	case grow:
		key = "disks/" + id
		sizes := seen.disks.sizes
		j.step = fmt.Sprint(sizes)
		j.run = func(ctx context.Context) error { return a.growDisks(ctx, m, g, sizes) }
	case change:
		key = "devices/" + id
		c := record.Changing(m)
		j.step = fmt.Sprint(c)
		j.run = func(ctx context.Context) error { return a.changeGuest(ctx, m, g) }
	case check:
		c, st := p.st.Checkpoints.Get(m.GetRun().GetResume().GetCheckpointId()), p.st
		j.waits, j.run = true, func(ctx context.Context) error { return a.check(ctx, st, m, c) }
	case restore:
		c := p.st.Checkpoints.Get(m.GetRun().GetResume().GetCheckpointId())
		j.waits, j.run = true, func(ctx context.Context) error { return a.restore(ctx, m, c) }
	case receive:
		j.waits, j.run = true, func(ctx context.Context) error { return a.receive(ctx, m) }
	case announceIt:
		j.run = func(ctx context.Context) error { return a.announceReceiver(ctx, m) }
	case goOn:
		j.run = func(ctx context.Context) error { return a.goOn(ctx, g) }
	case reap:
		allowed := p.allowed
		j.run = func(ctx context.Context) error { return a.reap(ctx, m, g, allowed) }
	}
	return key, j
}

// seeMachine gathers what the decisions are made from.
func (p *plan) seeMachine(key string, m *argonv1.Machine, local *machine) machineSeen {
	seen := machineSeen{doing: local.doing}
	suspending := beingSuspended(p.st, m)
	for _, g := range local.guests {
		g.noteStop(m, p.now)
		if g.phase.is == restored && m.GetRun().GetResume() == nil {
			_ = p.agent.turn(g, recordCounts, "") // which can be
		}
		one := g.guestSeen
		one.suspending = suspending
		seen.guests = append(seen.guests, one)
	}
	if seen.disks = p.seeDisks(m); p.agent.leaves(m.GetMeta().GetId()) {
		seen.disks = disksSeen{waits: "they go to another server"} // as is wanted
	}
	seen.disks.spare = len(local.guests) > 0 && p.spare(m)
	if why := p.lacks(m); why != "" && len(local.guests) == 0 {
		seen.disks.ready, seen.disks.waits = false, cmp.Or(seen.disks.waits, why)
	}
	switch {
	case seen.disks.waits == "" || len(local.guests) == 0:
		local.waitingSince = time.Time{}
	case local.waitingSince.IsZero():
		local.waitingSince = p.now
	}
	if len(local.guests) > 0 && !seen.disks.full && p.now.Sub(local.waitingSince) < timeout {
		seen.disks.waits = ""
	}
	if r := p.agent.jobs.failed[key]; r.err != nil {
		seen.failure, seen.retryAt = r.err.Error(), r.at
	}
	if local.crashes > 0 && p.now.Before(local.restartAt) {
		seen.failure, seen.retryAt = local.crash, local.restartAt
	}
	if running := p.agent.jobs.running[key]; running != nil && running.waits {
		seen.failure = "" // it is being started
	}
	return seen
}

// lacks says what this server does not have yet that a machine is run by; empty if nothing.
func (p *plan) lacks(m *argonv1.Machine) string {
	if id := m.GetSpec().GetContainer().GetImageId(); record.IsContainer(m) {
		if id != "" && !p.agent.images[id] {
			return fmt.Sprintf("image %s is on its way here", cmp.Or(p.st.Images.Get(id).GetMeta().GetName(), id))
		}
		return ""
	}
	if _, err := p.agent.accelerates(); errors.Is(err, errNotProbed) {
		return err.Error()
	}
	return ""
}

// differs reports whether an observation would change the record.
func (a *Agent) differs(o observation, m *argonv1.Machine, now time.Time) bool {
	probe := &argonv1.Machine{Assignment: &argonv1.Assignment{Epoch: m.GetAssignment().GetEpoch()}, Status: m.GetStatus()}
	return o.apply(probe, a.ServerID, now)
}

// report writes an observation to the machine's record, and tells of it. It does
// neither if the record is not the one any more that the observation was made
// from, in what an observation depends on: the epoch, what is wanted, and what
// was observed before. A view that is behind shows a machine that has just powered
// itself off as one to be started; and one that was stopped, and is being started
// since, must not be called stopped any more: it would be given another server.
func (a *Agent) report(ctx context.Context, seen *argonv1.Machine, serverName string, o observation) error {
	var old *argonv1.MachineStatus
	m, err := a.Store.Machines.Update(ctx, seen.GetMeta().GetId(), func(m *argonv1.Machine) error {
		if !belongs(m, a.ServerID) || m.GetAssignment().GetEpoch() != seen.GetAssignment().GetEpoch() || record.WantedHere(m) != record.WantedHere(seen) ||
			!proto.Equal(m.GetStatus(), seen.GetStatus()) {
			return ErrOvertaken
		}
		old = m.GetStatus()
		if !o.apply(m, a.ServerID, a.Now()) {
			return ErrOvertaken
		}
		return nil
	})
	if errors.Is(err, catalog.ErrNotFound) {
		return ErrOvertaken
	}
	if err != nil {
		return fmt.Errorf("report that the machine is %v: %w", o.state, err)
	}
	a.tell(ctx, tell(m, old, serverName))
	return nil
}

// adopt takes up a guest that was found running.
func (a *Agent) adopt(ctx context.Context, id string, m *argonv1.Machine, g *guest) error {
	ctx, cancel := a.answering(ctx)
	defer cancel()
	handle, err := g.by.Adopt(ctx, g.id)
	if errors.Is(err, os.ErrNotExist) {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.machine(id).guests, g.epoch)
		return nil
	}
	if err != nil {
		return fmt.Errorf("take up guest %s, which was found running: %w", g.id, err)
	}
	if m != nil {
		if _, err := a.Ports.Open(ctx, m, g.id); err != nil {
			a.Log.Warn("published ports do not lead to the guest", "machine", m.GetMeta().GetName(), "err", err)
		}
	}
	status, err := handle.Status(ctx)
	if err != nil {
		return fmt.Errorf("take up guest %s, which was found running: %w", g.id, err)
	}
	a.mu.Lock()
	g.found, g.limits.unknown, g.ports.unknown, g.secrets.unknown, g.hardware.asked, g.info = true, true, true, true, true, m.GetStatus().GetGuest()
	g.hardware.reported = m.GetStatus().GetDiskSizes()
	if status.State == hypervisor.Receiving || status.Reason == hypervisor.ByRequest {
		_ = a.turn(g, stateAwaited, "") // whoever made it stand still is gone
	}
	a.mu.Unlock()
	a.take(ctx, g, handle, status)
	return nil
}

// take makes a guest ours that does so now: the next pass begins to watch it.
func (a *Agent) take(ctx context.Context, g *guest, handle hypervisor.Guest, now hypervisor.Status) {
	about, err := handle.Platform(ctx)
	if err != nil {
		a.Log.Warn("a guest does not say what kind of machine it is", "guest", g.id, "err", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	g.plugger, _ = handle.(hypervisor.Plugger)
	g.handle, g.adopted, g.since, g.machineType = handle, true, a.Now(), about.Machine
	g.does(now, g.since) // halted since then, not before: it may have gone on while it was asked
}

// start starts the guest of a machine whose disks are all ready.
func (a *Agent) start(ctx context.Context, m *argonv1.Machine) error {
	id, epoch := m.GetMeta().GetId(), m.GetAssignment().GetEpoch()
	by, accel, err := a.runs(m)
	if err != nil {
		return err
	}
	m, err = a.announce(ctx, id, epoch, a.hardwareOn(accel))
	if err != nil {
		return err
	}
	g := newGuest(GuestID(id, epoch), by, guestSeen{epoch: epoch, acceleration: accel, limits: limitsSeen{unknown: limitsOf(m) != hypervisor.Limits{}}})
	spec, err := a.spec(ctx, m, g)
	defer closeDevices(spec.Networks...)
	if err == nil {
		var handle hypervisor.Guest
		if handle, err = by.Start(ctx, spec); err == nil {
			a.take(ctx, g, handle, hypervisor.Status{State: hypervisor.Running, Unhealthy: spec.Container != nil && spec.Container.Health != nil})
			a.mu.Lock()
			defer a.mu.Unlock()
			a.machine(id).guests[epoch] = g
			return nil
		}
	}
	a.clearAway(g)
	return fmt.Errorf("start the guest: %w", err)
}

// runs is what runs a machine here, and on what.
func (a *Agent) runs(m *argonv1.Machine) (hypervisor.Hypervisor, hypervisor.Acceleration, error) {
	if record.IsContainer(m) {
		if a.Containers == nil {
			return nil, "", errors.New("this server can't run copies of programs")
		}
		return a.Containers, hypervisor.Host, nil
	}
	probe, err := a.probed()
	if err != nil {
		return nil, "", err
	}
	switch want := hypervisor.Acceleration(record.Word(m.GetSpec().GetAcceleration())); {
	case want == hypervisor.TCG:
		return a.Hypervisor, want, nil
	case want == hypervisor.KVM && probe.Acceleration != hypervisor.KVM:
		return nil, "", fmt.Errorf("the machine wants KVM, which this server can't give: %s", probe.Reason)
	}
	return a.Hypervisor, probe.Acceleration, nil
}

// clearAway removes what a guest leaves that does not run any more, or never did.
func (a *Agent) clearAway(g *guest) {
	a.Ports.Close(g.id)
	machineID, _, _ := parseGuestID(g.id)
	a.Dirs.Remove(g.id, machineID)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.consoles[machineID] = true
}

// announce writes that the machine is being started, right before it is: so
// the record never shows a run that is over as if it went on, and a machine
// that was moved or stopped in the meantime is not started. It also writes what the
// guest is made of, as hardware says, and returns the machine as that.
func (a *Agent) announce(ctx context.Context, id string, number uint64, hardware func(*argonv1.Machine) *argonv1.Hardware) (*argonv1.Machine, error) {
	m, err := a.Store.Machines.Update(ctx, id, func(m *argonv1.Machine) error {
		if !belongs(m, a.ServerID) || m.GetAssignment().GetEpoch() != number || !record.ToRunHere(m) {
			return ErrOvertaken
		}
		m.Assignment.ActiveHardware = hardware(m)
		observation{state: stateStarting}.apply(m, a.ServerID, a.Now())
		return nil
	})
	if errors.Is(err, catalog.ErrNotFound) {
		return nil, ErrOvertaken
	}
	if err != nil {
		return nil, fmt.Errorf("announce the start: %w", err)
	}
	return record.AsStarted(m), nil
}

// limit gives a guest its limits. What this server or this guest can't have is
// told in its status, and not tried again until it is wanted otherwise.
func (a *Agent) limit(ctx context.Context, g *guest, limits hypervisor.Limits) error {
	detail := ""
	limiter, err := hypervisor.As[hypervisor.Limiter](g.handle)
	if err == nil {
		err = limiter.SetLimits(ctx, limits)
	}
	switch {
	case errors.Is(err, hypervisor.ErrUnsupported):
		detail = err.Error()
	case err != nil:
		return fmt.Errorf("set its limits: %w", err)
	}
	a.note(func() { g.limits.set, g.limits.unknown, g.limits.detail = limits, false, detail })
	return nil
}

// forward gives a guest that runs the ports that are published now.
func (a *Agent) forward(ctx context.Context, m *argonv1.Machine, g *guest) error {
	ports, err := a.Ports.Open(ctx, m, g.id)
	if err == nil {
		ctx, cancel := a.answering(ctx)
		defer cancel()
		var publisher hypervisor.Publisher
		if publisher, err = hypervisor.As[hypervisor.Publisher](g.handle); err == nil {
			err = publisher.SetPorts(ctx, ports)
		}
	}
	if err != nil {
		return fmt.Errorf("publish its ports: %w", err)
	}
	a.note(func() { g.ports.set, g.ports.unknown = portsOf(m), false })
	return nil
}

// inform has a guest hear of the secrets that its record says.
func (a *Agent) inform(ctx context.Context, m *argonv1.Machine, g *guest) error {
	ctx, cancel := a.answering(ctx)
	defer cancel()
	listener, err := hypervisor.As[hypervisor.Listener](g.handle)
	if err == nil {
		err = listener.Tell(ctx, m.GetSpec().GetContainer().GetReloadSignal())
	}
	if err != nil {
		return fmt.Errorf("tell it of its secrets: %w", err)
	}
	a.note(func() { g.secrets = secretsSeen{told: secretsOf(m)} })
	return nil
}

// answering is the time that a guest's hypervisor gets to answer. One that hangs must
// not keep the guest from being ended: that is a step like this one.
func (a *Agent) answering(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, answerWithin*a.Tick)
}
