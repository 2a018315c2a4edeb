package machine

import (
	"context"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// guestTable holds the mutable state of this package.
type guestTable struct {
	reconcile.Env
	jobs *reconcile.Runner

	// mu guards the fields below, and the machines and guests that they refer to. It is the first
	// lock in the agent's lock order.
	mu       sync.Mutex
	machines map[string]*machine
	// consoles holds the machines whose last console output is stored on this server.
	consoles map[string]bool
	// probe is the result of the acceleration probe, or nil until the probe has succeeded.
	probe *hypervisor.Probe
	// leaving is set by ShutDown and never cleared.
	leaving bool
}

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
func (t *guestTable) machine(id string) *machine {
	m := t.machines[id]
	if m == nil {
		m = &machine{guests: map[uint64]*guest{}}
		t.machines[id] = m
	}
	return m
}

// note changes what is known of a guest.
func (t *guestTable) note(change func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change()
	t.jobs.Wake()
}

// take makes a guest ours that does so now: the next pass begins to watch it.
func (t *guestTable) take(ctx context.Context, g *guest, handle hypervisor.Guest, now hypervisor.Status) {
	about, err := handle.Platform(ctx)
	if err != nil {
		t.Log.Warn("a guest does not say what kind of machine it is", "guest", g.id, "err", err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	g.plugger, _ = handle.(hypervisor.Plugger)
	g.handle, g.adopted, g.since, g.machineType = handle, true, t.Now(), about.Machine
	g.does(now, g.since) // halted since then, not before: it may have gone on while it was asked
}

// ask notes how a guest does now, if that is new. If somebody else has noted it since the question,
// the answer may be the older one.
func (t *guestTable) ask(ctx context.Context, g *guest) error {
	t.mu.Lock()
	noted := g.noted
	t.mu.Unlock()
	now, err := g.handle.Status(ctx)
	if err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if g.noted == noted && g.does(now, t.Now()) {
		t.jobs.Wake()
	}
	return nil
}

// does notes how the guest does, and reports whether that is new. The caller holds guestTable.mu.
func (g *guest) does(now hypervisor.Status, at time.Time) bool {
	if g.noted++; now == g.status {
		return false
	}
	g.status, g.haltedAt = now, time.Time{}
	if now.State == hypervisor.Halted {
		g.haltedAt = at
	}
	return true
}

// leaves reports whether a machine's guest here hands its disks over. The caller
// holds mu.
func (t *guestTable) leaves(machineID string) bool {
	m := t.machines[machineID]
	if m == nil {
		return false
	}
	for _, g := range m.guests {
		if g.phase.is == handingOver {
			return true
		}
	}
	return false
}

// say notes what is done for a machine that has no guest yet; empty: nothing that
// takes long.
func (t *guestTable) say(machineID, what string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.machine(machineID); m.doing != what {
		m.doing = what
		t.jobs.Wake()
	}
}
