package machine

import (
	"context"
	"sync"
	"sync/atomic"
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
	// protections holds the streams to standbys, by machine ID.
	protections map[string]*protection
	// standbys holds the standbys of other servers' guests, by their own IDs.
	standbys map[string]*standby
	// probe is the result of the acceleration probe, or nil until the probe has succeeded.
	probe *hypervisor.Probe
	// reprobeAt is when the probe is repeated, after a wait of reprobeDelay.
	reprobeAt    time.Time
	reprobeDelay time.Duration
	// hadKVM is set if the server's record has shown KVM, which may have been found before a reboot.
	hadKVM bool
	// firstLeased is the time of the first pass in which this daemon was allowed to start guests.
	firstLeased time.Time
	// leaving is set by ShutDown and never cleared.
	leaving bool
}

// failures describes why the guests of one assignment have ended.
type failures struct {
	// crashes counts consecutive unexpected guest exits. The next guest starts after restartAt.
	crashes   int
	restartAt time.Time
	crash     string
	// restartReason explains why the agent has killed the previous guest, until the next one starts.
	restartReason string
}

// machine is the local state of a machine.
type machine struct {
	guests map[uint64]*guest // by epoch
	failures
	// epoch is the epoch of the last assignment seen. Failures under an earlier assignment are
	// forgotten, because the new one may have a different spec.
	epoch uint64
	// assignedAt is when that assignment was first seen.
	assignedAt time.Time
	// lastStart is the time of the last attempt to start a guest.
	lastStart time.Time
	orderWait orderWait
	// doing describes a slow operation that precedes the guest's start.
	doing string
	// migration is the ID of the last migration seen, and orderedAt is when it was first seen.
	migration string
	orderedAt time.Time
	// waitingSince is when a disk of the running guest was first seen blocked, or zero if none is.
	waitingSince time.Time
}

// guest is a process that runs, or ran, a machine on this server.
type guest struct {
	id string
	// driver is the hypervisor that runs the guest.
	driver hypervisor.Hypervisor
	handle hypervisor.Guest // nil until adopted
	// connection is the handle that connect has obtained. Only the machine's job uses it.
	connection hypervisor.Guest
	// plugger is the guest's hypervisor handle converted to a hypervisor.Plugger. It is nil if the
	// guest does not support hotplug.
	plugger hypervisor.Plugger
	since   time.Time
	// statusSeq counts status updates.
	statusSeq uint64
	// watched is set once a goroutine monitors the guest.
	watched bool
	// found is set if the guest was started by an earlier run of the daemon.
	found bool
	// held is set if the guest's packets may be held for a standby.
	held bool
	// killed is set if the agent killed the guest, so its exit is not a crash.
	killed bool
	// resumedAfterMigration is when the guest was resumed after a migration.
	resumedAfterMigration time.Time
	// waitedSince is when the guest's clock began to fall behind because of a blocked disk. It is
	// reset to zero once setClock has handled the pause.
	waitedSince time.Time
	// changing is a lock that is held while the guest's devices are being changed, and during
	// operations that require them to stay unchanged.
	changing chan struct{}
	// pauses passes the most recent pause to the goroutine that sets the guest's clock.
	pauses chan guestPause
	// memoryInUse is the last figure that the guest has reported, in bytes.
	memoryInUse atomic.Uint64
	guestSeen
}

// newGuest returns the entry for a guest that is about to start or was found running.
func newGuest(id string, by hypervisor.Hypervisor, seen guestSeen) *guest {
	return &guest{id: id, driver: by, guestSeen: seen, pauses: make(chan guestPause, 1), changing: make(chan struct{}, 1)}
}

// machine returns a machine's entry, creating it if necessary. The caller must hold mu.
func (t *guestTable) machine(id string) *machine {
	m := t.machines[id]
	if m == nil {
		m = &machine{guests: map[uint64]*guest{}}
		t.machines[id] = m
	}
	return m
}

// update runs the given function with mu held, and triggers a reconcile pass.
func (t *guestTable) update(change func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change()
	t.jobs.Wake()
}

// markAdopted stores a guest's handle and current status. The next pass starts monitoring the
// guest.
func (t *guestTable) markAdopted(ctx context.Context, g *guest, handle hypervisor.Guest, now hypervisor.Status) {
	// The job's own catalog write may have canceled ctx, but a migration needs the machine type.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), hypervisor.StatusTimeout)
	defer cancel()
	about, err := handle.Platform(ctx)
	if err != nil {
		t.Log.Warn("failed to query guest machine type", "guest", g.id, "err", err)
	}
	trackable, ok := handle.(hypervisor.Trackable)
	isTrackable := ok && trackable.IsTrackable()
	t.mu.Lock()
	defer t.mu.Unlock()
	g.trackable = isTrackable
	g.plugger, _ = handle.(hypervisor.Plugger)
	g.handle, g.adopted, g.since, g.machineType = handle, true, t.Now(), about.Machine
	g.setStatus(now, g.since) // Measure a halt from the current time, because the guest may have run during the query.
}

// addStarted adds a new guest to a machine. It returns the machine's restartReason, and clears it.
func (t *guestTable) addStarted(id string, g *guest) (restartReason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.machine(id)
	m.guests[g.epoch] = g
	restartReason, m.restartReason = m.restartReason, ""
	return restartReason
}

// statusOf returns the last known status of a guest.
func (t *guestTable) statusOf(g *guest) hypervisor.Status {
	t.mu.Lock()
	defer t.mu.Unlock()
	return g.status
}

// refreshStatus queries a guest's status and stores it. It discards the reply if the status was
// updated during the query, because the reply may be older.
func (t *guestTable) refreshStatus(ctx context.Context, g *guest) error {
	t.mu.Lock()
	noted := g.statusSeq
	t.mu.Unlock()
	now, err := g.handle.Status(ctx)
	if err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if g.statusSeq == noted && g.setStatus(now, t.Now()) {
		t.jobs.Wake()
	}
	return nil
}

// setStatus stores the guest's status and reports whether it changed. The caller must hold
// guestTable.mu.
func (g *guest) setStatus(now hypervisor.Status, at time.Time) bool {
	if g.statusSeq++; now == g.status {
		return false
	}
	g.status, g.statusSince = now, at
	return true
}

// isHandingOver reports whether one of the machine's guests on this server is releasing its disks
// for the last step of a live migration. The caller must hold mu.
func (t *guestTable) isHandingOver(machineID string) bool {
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

// setActivity describes the slow operation in progress for a machine that has no guest yet. An
// empty description clears it.
func (t *guestTable) setActivity(machineID, what string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.machine(machineID); m.doing != what {
		m.doing = what
		t.jobs.Wake()
	}
}
