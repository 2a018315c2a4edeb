package machine

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

const (
	// defaultStopTimeout is how long a guest has to power itself down.
	defaultStopTimeout = 60 * time.Second
	// longRun is how long a guest has to run for its earlier failures to be
	// forgotten.
	longRun = time.Minute
	// timeout is how long a guest's disk may not serve before its machine
	// counts as paused: a replica that goes away is noticed within that time.
	timeout = 2 * time.Second
	// resumeEvery is how often a guest that stands still because of a full
	// disk is tried again.
	resumeEvery = 10 * time.Second
	// answerWithin is how long a guest's hypervisor may take to answer before the
	// step is tried again, or another one. In ticks.
	answerWithin = 15
	// askEvery and askAgain are how often a guest's agent is asked about the
	// guest: before it has answered, and then. In ticks.
	askEvery = 3
	askAgain = 15
)

// Options holds the dependencies of a Reconciler.
type Options struct {
	Volumes  Volumes
	Ports    Ports
	Networks Networks
	Dirs     Dirs
	Seeds    Seeds
	// Hypervisors holds the drivers that run this server's workloads.
	Hypervisors hypervisor.Registry
	Transport   Transport
	// StartLimit is the number of guests that may boot at the same time. Zero means no limit.
	StartLimit int
}

// Reconciler manages the guests on this server. Its methods are safe for concurrent use.
type Reconciler struct {
	reconcile.Env
	jobs       *reconcile.Runner
	ports      Ports
	dirs       Dirs
	drivers    hypervisor.Registry
	startLimit int

	table       *guestTable
	launcher    *launcher
	monitor     *monitor
	hotplug     *hotplug
	migrations  *migrations
	checkpoints *checkpoints
}

// New returns a Reconciler. Call Scan before the first pass.
func New(env reconcile.Env, jobs *reconcile.Runner, o Options) *Reconciler {
	t := &guestTable{Env: env, jobs: jobs, machines: map[string]*machine{}, consoles: map[string]bool{}}
	l := &launcher{Env: env, table: t, volumes: o.Volumes, ports: o.Ports, networks: o.Networks, dirs: o.Dirs, seeds: o.Seeds}
	hp := &hotplug{Env: env, table: t, launcher: l, volumes: o.Volumes}
	return &Reconciler{
		Env: env, jobs: jobs, ports: o.Ports, dirs: o.Dirs, drivers: o.Hypervisors, startLimit: o.StartLimit,
		table: t, launcher: l, hotplug: hp,
		monitor: &monitor{Env: env, table: t},
		migrations: &migrations{
			Env: env, table: t, launcher: l, hotplug: hp,
			volumes: o.Volumes, networks: o.Networks, transport: o.Transport, drivers: o.Hypervisors,
		},
		checkpoints: &checkpoints{Env: env, table: t, launcher: l, hotplug: hp, volumes: o.Volumes, drivers: o.Hypervisors},
	}
}

// Load returns the sorted IDs of the machines that this server runs or is about to run, and the
// number of their guests.
func (rc *Reconciler) Load() (machineIDs []string, guests int) {
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	for _, m := range rc.table.machines {
		guests += len(m.guests)
	}
	return slices.Sorted(maps.Keys(rc.table.machines)), guests
}

// LastStart returns when the last attempt to start a machine's guest was admitted under the start
// limit, or the zero time if there was none.
func (rc *Reconciler) LastStart(machineID string) time.Time {
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	if m := rc.table.machines[machineID]; m != nil {
		return m.begunAt
	}
	return time.Time{}
}

// Scan discovers the guests that are already running. It replaces the result of an earlier Scan, and must
// not be called after the first pass.
func (rc *Reconciler) Scan(ctx context.Context) error {
	guests, err := rc.drivers.Guests(ctx)
	if err != nil {
		return fmt.Errorf("list guests: %w", err)
	}
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	clear(rc.table.machines)
	for id, by := range guests {
		machineID, epoch, ok := parseGuestID(id)
		if !ok {
			rc.Log.Error("a guest with a strange name runs here; it is left alone", "guest", id)
			continue
		}
		m := rc.table.machine(machineID)
		m.guests[epoch] = newGuest(id, by, guestSeen{epoch: epoch})
	}
	for _, id := range rc.dirs.Kept() {
		rc.table.consoles[id] = true
	}
	return nil
}

// Awaits returns why no guest here waits for a state that another server sends; nil:
// this one does. That server may have seen sooner than this one that it does: then the
// catalog is asked, until ctx ends.
func (rc *Reconciler) Awaits(ctx context.Context, fromServerID, guestID string) error {
	if awaitsState(rc.View.State(), rc.ServerID, fromServerID, guestID) == nil {
		return nil
	}
	if err := rc.View.Sync(ctx); err != nil {
		return fmt.Errorf("look whether guest %q is awaited here: %w", guestID, err)
	}
	return awaitsState(rc.View.State(), rc.ServerID, fromServerID, guestID)
}
