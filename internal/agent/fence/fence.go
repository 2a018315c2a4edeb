package fence

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/network"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/host/supervisor"
)

// Supervisor freezes and thaws guests. See supervisor.Client for the methods.
type Supervisor interface {
	Guests(ctx context.Context) ([]supervisor.Guest, error)
	Permit(ctx context.Context, until map[string]time.Duration) error
	Resume(ctx context.Context, id string, checked time.Duration) error
	Kill(ctx context.Context, id string) error
	Exit(id string) *proc.Exit
}

// Networks blocks the traffic of guests that may not run. See network.Reconciler for the methods.
type Networks interface {
	LeaseRenewed(until time.Duration)
	Permit(byMachineID map[string]network.Permit) error
}

// Options holds the dependencies of a Coordinator. All fields are required.
type Options struct {
	ServerID string
	Store    *catalog.Store
	// View must be running.
	View       *catalog.View
	Supervisor Supervisor
	Networks   Networks
	// Identify returns the machine and the assignment epoch of one of the supervisor's processes.
	Identify func(processID string) (machineID string, epoch uint64, ok bool)
	// Promise asks a volume's replicas to refuse a takeover for d; see volume.Promiser.
	Promise func(ctx context.Context, volumeID string, d time.Duration) error
	// Thawed is called for each machine whose guest was frozen and has been resumed.
	Thawed func(machineID string)
	// Emit records an event without blocking.
	Emit func(*argonv1.Event)
	// Now returns CLOCK_BOOTTIME.
	Now func() time.Duration
	Log *slog.Logger
}

// Coordinator manages the permits of this server's guests and their recovery after a lapse of the
// lease. It is safe for concurrent use.
type Coordinator struct {
	Options
	// renewed wakes the loop that recovers guests and maintains the flags.
	renewed chan struct{}

	// permitMu serializes updates of the permits, and guards the two fields below.
	permitMu sync.Mutex
	grounds  grounds
	// links holds the permits that Networks has, or nil if they are unknown.
	links map[string]network.Permit

	mu sync.Mutex
	// until is the lease's deadline.
	until time.Duration
	// leases counts the unbroken leases that this daemon has held, and settled is the last of them
	// under which all guests were resumed or killed.
	leases, settled uint64
	// outage describes the lapse that preceded the current lease, until it has been reported.
	outage *outage
	// lateAt is when this daemon first noticed that the renewal of the current lease was late, or 0.
	lateAt time.Duration
	stats  Stats
}

// New returns a Coordinator. Call Run to start it.
func New(o Options) *Coordinator {
	return &Coordinator{
		Options: o, renewed: make(chan struct{}, 1),
		grounds: grounds{promised: map[string]time.Duration{}, flags: map[string]bool{}},
	}
}

// LeaseRenewed records a new lease deadline, which the supervisor must already have. It does not
// block. After a lapse, the guests' traffic stays blocked until every guest has been resumed or
// killed.
func (c *Coordinator) LeaseRenewed(until time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.Now() >= c.until {
		if c.leases++; c.leases > 1 && c.outage == nil {
			c.outage = &outage{began: c.until, cause: causeOf(c.lateAt, c.until)}
		}
	}
	c.until, c.lateAt = max(c.until, until), 0
	if c.settled == c.leases {
		c.Networks.LeaseRenewed(c.until)
	}
	select {
	case c.renewed <- struct{}{}:
	default:
	}
}

// LimitLease moves the lease deadline back to until if it is currently later.
func (c *Coordinator) LimitLease(until time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.until = min(c.until, until)
}

// Run manages the guests until ctx is done. Their permits stay in force afterwards.
func (c *Coordinator) Run(ctx context.Context) error {
	// Promises need their own loop, because the other loop waits for the catalog.
	var promising sync.WaitGroup
	defer promising.Wait()
	promising.Go(func() { c.keepPromises(ctx) })

	var known []guest // the guests as of the last successful pass
	var revision int64
	for {
		select {
		case <-c.renewed:
		case <-ctx.Done():
			return nil
		}
		st := c.View.State()
		if st == nil || st.Revision == revision && c.isSettled() {
			continue // Guests start and stop only along with changes of the catalog.
		}
		guests, err := c.recoverGuests(ctx, known)
		if err == nil {
			known, err = guests, c.updateExemptions(ctx, guests)
		}
		if revision = st.Revision; err != nil && ctx.Err() == nil {
			revision = 0
			c.Log.Warn("failed to update the fencing state of guests; retrying at the next lease renewal", "err", err)
		}
	}
}

// isSettled reports whether all guests have been resumed or killed since the lease last lapsed.
func (c *Coordinator) isSettled() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.settled == c.leases
}

// guests lists the supervisor's guests. A process that runs no machine has an empty machineID.
func (c *Coordinator) guests(ctx context.Context) ([]guest, error) {
	all, err := c.Supervisor.Guests(ctx)
	if err != nil {
		return nil, fmt.Errorf("list guests: %w", err)
	}
	list, st := make([]guest, len(all)), c.View.State()
	for i, g := range all {
		list[i].Guest = g
		if machineID, epoch, ok := c.Identify(g.ID); ok && st != nil {
			list[i].machineID, list[i].epoch, list[i].name = machineID, epoch, st.Machines.Get(machineID).GetMeta().GetName()
		}
	}
	return list, nil
}

// updatePermits applies change to the grounds, and gives the resulting permits to the supervisor
// and the kernel. Once it has returned nil, all other permits are revoked.
func (c *Coordinator) updatePermits(ctx context.Context, change func(grounds)) error {
	c.permitMu.Lock()
	defer c.permitMu.Unlock()
	change(c.grounds)
	guests, err := c.guests(ctx)
	if err != nil {
		return err
	}
	now, st := c.Now(), c.View.State()
	maps.DeleteFunc(c.grounds.promised, func(_ string, until time.Duration) bool { return until <= now })
	processes, links, changed := map[string]time.Duration{}, map[string]network.Permit{}, false
	for _, g := range guests {
		permit := c.grounds.permit(st, c.ServerID, g)
		if changed = changed || permit.Link != g.Permit; permit.Link > 0 {
			processes[g.ID], links[g.machineID] = permit.Link, permit
		}
	}
	if changed {
		err = c.Supervisor.Permit(ctx, processes)
	}
	if c.links == nil || !maps.Equal(c.links, links) {
		c.links = links
		if failed := c.Networks.Permit(links); failed != nil {
			c.links, err = nil, errors.Join(err, failed)
		}
	}
	if err != nil {
		return fmt.Errorf("update the permits of guests: %w", err)
	}
	return nil
}
