package lease

import (
	"context"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
)

// Gate reports whether this server may act on its view of the catalog. The server must hold its
// lease, and must have read the catalog since that lease began. The second condition is needed
// because other servers may have taken over this server's workloads while it had no lease. Gate is
// safe for concurrent use.
type Gate struct {
	// now is the clock on which lease deadlines are measured.
	now func() time.Duration

	mu    sync.Mutex
	until time.Duration // until is the lease's deadline.
	// from is the first catalog revision that was read while the current lease was held, or 0 if
	// none has been read yet.
	from  int64
	lease uint64 // lease is incremented for each new lease.
	began chan struct{}
}

// NewGate returns a Gate that initially allows nothing. The "now" function is the clock on which
// lease deadlines are measured, normally boottime.Now.
func NewGate(now func() time.Duration) *Gate {
	return &Gate{now: now, began: make(chan struct{}, 1)}
}

// Renewed records a lease renewal with the given deadline. It never blocks. The first result is the
// time that remained until the previous deadline, and is negative if the lease had expired. The
// second result is true if the server has held a lease before.
func (g *Gate) Renewed(until time.Duration) (left time.Duration, held bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	left, held = g.until-g.now(), g.lease > 0
	if left <= 0 {
		g.from = 0
		g.lease++
		select {
		case g.began <- struct{}{}:
		default:
		}
	}
	g.until = max(g.until, until)
	return left, held
}

// Limit moves the deadline back to until if it is currently later. Call it when a shorter lease
// replaces a longer one.
func (g *Gate) Limit(until time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.until = min(g.until, until)
}

// Allowed reports whether the lease is currently held and the given catalog revision was read after
// the lease began.
func (g *Gate) Allowed(revision int64) bool { return g.Remaining(revision) > 0 }

// Remaining returns how much longer Allowed reports true for a revision if the lease is not renewed.
func (g *Gate) Remaining(revision int64) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.from <= 0 || revision < g.from {
		return 0
	}
	return max(0, g.until-g.now())
}

// markSynced records that the given catalog revision was read while the given lease was held.
func (g *Gate) markSynced(lease uint64, revision int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.lease == lease {
		g.from = revision
	}
}

func (g *Gate) current() uint64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.lease
}

// Run brings the view up to date each time this server acquires a new lease. It returns when ctx is
// done.
func (g *Gate) Run(ctx context.Context, view *catalog.View) error {
	for {
		select {
		case <-g.began:
		case <-ctx.Done():
			return nil
		}
		lease := g.current()
		for timeout := firstSyncTimeout; syncWithin(ctx, view, timeout) != nil; timeout = min(2*timeout, maxSyncTimeout) {
			select {
			case <-time.After(100 * time.Millisecond):
			case <-ctx.Done():
				return nil
			}
		}
		g.markSynced(lease, view.State().Revision)
	}
}

// The first attempt to synchronize the view has a short timeout, because its request may have gone
// to a voter that is still stalled while the others have quorum.
const firstSyncTimeout, maxSyncTimeout = time.Second, time.Minute

// syncWithin synchronizes the view with a timeout that is scaled to the cluster.
func syncWithin(ctx context.Context, view *catalog.View, timeout time.Duration) error {
	ctx, cancel := view.WithTimeout(ctx, timeout)
	defer cancel()
	return view.Sync(ctx)
}
