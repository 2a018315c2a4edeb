package mirror

import (
	"slices"

	"github.com/argon-cluster/argon/internal/volume"
)

// This file saves a database's log one of its two trips to the replicas. Who has flushed after each write
// several times will most likely do so again. So the next write is sent with FUA, and the flush after it
// finds nothing left to do. A wrong guess costs one sync.

// flushing is what the holder knows of flushes.
type flushing struct {
	// plain counts the changes that were sent without FUA. The first covered of them are durable on all
	// replicas in sync. They differ at first: the last holder may have left some.
	plain, covered uint64
	// changes counts the user's since its last flush, and streak how many flushes in a row came after just one.
	changes, streak int
}

// foresee notes a user's request, and reports whether it is a change after which a flush is expected.
func (c *Core) foresee(r *volume.Request) bool {
	f := &c.flushing
	switch {
	case r.Op == volume.OpFlush && f.changes == 1:
		f.changes, f.streak = 0, f.streak+1
	case r.Op == volume.OpFlush:
		f.changes = 0
	case r.Op.Changes() && !r.FUA:
		if f.changes++; f.changes > 1 {
			f.streak = 0
		}
		return c.cfg.FlushHabit > 0 && f.streak >= c.cfg.FlushHabit
	}
	return false
}

// allFlushed reports whether every acknowledged change is durable on all replicas in sync, so that a flush need
// not ask them (I1). While replicas come or go they are always asked.
func (c *Core) allFlushed() bool {
	return c.Serving() && (c.flushing.covered == c.flushing.plain || c.breaks(BreakFlushSkipped)) &&
		!slices.ContainsFunc(c.peers, func(p *peer) bool { return p.role != outside && (p.role != member || !p.healthy()) })
}

// cover has a user's flush note what it makes durable, when it starts. That is not certain of a change under way.
func (c *Core) cover(flush *op) {
	if slices.ContainsFunc(c.inflight, (*op).plain) && !c.breaks(BreakFlushCoversAll) {
		return
	}
	upTo := c.flushing.plain
	flush.then = func(o *op) {
		if o.err == nil {
			c.flushing.covered = max(c.flushing.covered, upTo)
		}
	}
}

// plain reports whether it is a change that takes a flush to be durable.
func (o *op) plain() bool { return o.changes() && !o.fua }
