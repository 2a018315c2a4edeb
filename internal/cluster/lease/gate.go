package lease

import (
	"context"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
)

// Gate reports whether this server may act by what it knows of the catalog: it
// holds its lease, and has read the catalog since the lease began. While it held
// none, others may have taken over what was its own. Safe for concurrent use.
type Gate struct {
	// now is the clock of the lease's deadlines.
	now func() time.Duration

	mu    sync.Mutex
	until time.Duration // the end of the lease
	// from is the first revision that was read in this lease; 0: none yet.
	from  int64
	lease uint64 // counts the leases
	began chan struct{}
}

// NewGate makes one that is closed. now is the clock that deadlines are told by
// (boottime.Now).
func NewGate(now func() time.Duration) *Gate {
	return &Gate{now: now, began: make(chan struct{}, 1)}
}

// Renewed is told each time the lease was renewed, and until when it lasts. It never
// blocks. It returns how much was left of the lease, which is less than 0 if it had
// ended; held: there was one.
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

// Allowed reports whether the lease is held now, and the catalog at this revision
// was read after it began.
func (g *Gate) Allowed(revision int64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.now() < g.until && g.from > 0 && revision >= g.from
}

// opened is told that the revision was read in this lease.
func (g *Gate) opened(lease uint64, revision int64) {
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

// Run reads the catalog at the beginning of each lease, until ctx ends.
func (g *Gate) Run(ctx context.Context, view *catalog.View) error {
	for {
		select {
		case <-g.began:
		case <-ctx.Done():
			return nil
		}
		lease := g.current()
		for view.Sync(ctx) != nil {
			select {
			case <-time.After(100 * time.Millisecond):
			case <-ctx.Done():
				return nil
			}
		}
		g.opened(lease, view.State().Revision)
	}
}
