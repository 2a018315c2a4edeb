package machine

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

const (
	// longRun is how long a guest must run before its machine's count of consecutive crashes is
	// reset.
	longRun = time.Minute
	// diskWaitGrace is how long a guest's disk may be blocked before its machine is reported as
	// paused. It is long enough for a failed replica to be detected.
	diskWaitGrace = 2 * time.Second
	// briefPause is how long a checkpoint or a migration may pause a guest before its machine is reported as paused.
	briefPause = 5 * time.Second
	// resumeInterval is how often a guest that is paused by a full disk is resumed.
	resumeInterval = 10 * time.Second
	// hypervisorTimeoutTicks is the time limit for a hypervisor to respond, in multiples of the
	// agent's tick (reconcile.Env.Tick). After a timeout, the step is retried or another step is
	// chosen.
	hypervisorTimeoutTicks = 15
	// agentProbeTicks is the interval between guest agent queries until the agent responds, and
	// agentPollTicks is the interval after that. Both are in ticks.
	agentProbeTicks = 3
	agentPollTicks  = 15
)

// Options holds the dependencies of a Reconciler.
type Options struct {
	Volumes  Volumes
	Ports    Ports
	Networks Networks
	Dirs     Dirs
	Seeds    Seeds
	// Devices is nil if the server passes no devices through.
	Devices Devices
	// ImagePath returns the path of this server's copy of an image, or an error if it is damaged.
	ImagePath func(ctx context.Context, id string) (string, error)
	// Hypervisors holds the drivers that run this server's workloads.
	Hypervisors hypervisor.Registry
	Transport   Transport
	// FaultTolerant is set if the server can run fault-tolerant machines.
	FaultTolerant bool
	// StartLimit is the number of guests that may boot at the same time. Zero means no limit.
	StartLimit int
	// PauseTimeout is how long a checkpoint or a migration may keep a guest paused, in addition to the time for
	// copying its memory. Zero means one minute.
	PauseTimeout time.Duration
}

// Reconciler manages the guests on this server. Its methods are safe for concurrent use.
type Reconciler struct {
	reconcile.Env
	jobs       *reconcile.Runner
	ports      Ports
	dirs       Dirs
	drivers    hypervisor.Registry
	startLimit int
	// lastStart holds the time of the last start in each project. Only a Pass uses it.
	lastStart map[string]time.Time

	table       *guestTable
	launcher    *launcher
	monitor     *monitor
	hotplug     *hotplug
	migrations  *migrations
	checkpoints *checkpoints
	protector   *protector
}

// New returns a Reconciler. Call Scan before the first pass.
func New(env reconcile.Env, jobs *reconcile.Runner, o Options) *Reconciler {
	t := &guestTable{
		Env: env, jobs: jobs, machines: map[string]*machine{}, consoles: map[string]bool{},
		protections: map[string]*protection{}, standbys: map[string]*standby{},
	}
	l := &launcher{
		Env: env, table: t, volumes: o.Volumes, ports: o.Ports, networks: o.Networks, dirs: o.Dirs, seeds: o.Seeds,
		devices: o.Devices, imagePath: o.ImagePath, faultTolerant: o.FaultTolerant,
	}
	hp := &hotplug{Env: env, table: t, launcher: l, volumes: o.Volumes}
	pauses := pauseLimit(cmp.Or(o.PauseTimeout, time.Minute))
	return &Reconciler{
		Env: env, jobs: jobs, ports: o.Ports, dirs: o.Dirs, drivers: o.Hypervisors, startLimit: o.StartLimit,
		table: t, launcher: l, hotplug: hp, lastStart: map[string]time.Time{},
		monitor: &monitor{Env: env, table: t},
		migrations: &migrations{
			Env: env, table: t, launcher: l, hotplug: hp, pauses: pauses,
			volumes: o.Volumes, networks: o.Networks, transport: o.Transport, drivers: o.Hypervisors,
		},
		protector: &protector{
			Env: env, table: t, launcher: l, hotplug: hp, volumes: o.Volumes, transport: o.Transport, drivers: o.Hypervisors,
		},
		checkpoints: &checkpoints{
			Env: env, table: t, launcher: l, hotplug: hp, pauses: pauses, volumes: o.Volumes, drivers: o.Hypervisors,
		},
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

// LastStart returns the time at which the start limit (Options.StartLimit) last allowed the
// machine's guest to start. It returns the zero time if no start has been allowed yet.
func (rc *Reconciler) LastStart(machineID string) time.Time {
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	if m := rc.table.machines[machineID]; m != nil {
		return m.lastStart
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
	rc.launcher.releaseOrphanedDevices(guests)
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	clear(rc.table.machines)
	for id, by := range guests {
		machineID, epoch, ok := ParseGuestID(id)
		if !ok {
			rc.Log.Error("ignoring guest with an invalid ID", "guest", id)
			continue
		}
		m := rc.table.machine(machineID)
		m.guests[epoch] = newGuest(id, by, guestSeen{epoch: epoch})
	}
	for _, id := range rc.dirs.Scan(slices.Collect(maps.Keys(guests))) {
		rc.table.consoles[id] = true
	}
	return nil
}

// Awaits returns nil if the given guest on this server expects a migration from the given server,
// and an error otherwise. The source server may have seen the migration in the catalog before this
// server has. Before it returns an error, Awaits therefore waits for the local catalog view to
// catch up, or for ctx to end.
func (rc *Reconciler) Awaits(ctx context.Context, fromServerID, guestID string) error {
	if checkIncomingMigration(rc.View.State(), rc.ServerID, fromServerID, guestID) == nil {
		return nil
	}
	if err := rc.View.Sync(ctx); err != nil {
		return fmt.Errorf("check whether guest %q expects a migration: %w", guestID, err)
	}
	return checkIncomingMigration(rc.View.State(), rc.ServerID, fromServerID, guestID)
}
