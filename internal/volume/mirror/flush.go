package mirror

import (
	"slices"

	"github.com/argon-cluster/argon/internal/volume"
)

// This file implements flush prediction, which saves one of the two replica round trips of a
// database log write. A client that has flushed after each of several writes is likely to do so
// again. Its next write is therefore sent with FUA, and the following flush has nothing left to do.
// A wrong prediction costs one sync.

// flushState tracks which changes have been flushed.
type flushState struct {
	// The plain field counts the modifying requests that were sent without FUA. The covered field
	// counts how many of them have since become durable on all in-sync replicas. Initially, plain
	// is higher than covered, because the previous primary may have left unflushed writes.
	plain, covered uint64
	// The changes field counts the client's modifying requests since the client's last flush. The
	// streak field counts the consecutive flushes that were each preceded by exactly one modifying
	// request.
	changes, streak int
}

// predictFlush records a client request and reports whether it is a change that is expected to be
// followed by a flush.
func (c *Core) predictFlush(r *volume.Request) bool {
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
		return c.cfg.FlushStreak > 0 && f.streak >= c.cfg.FlushStreak
	}
	return false
}

// allFlushed reports whether every acknowledged change is durable on all in-sync replicas, so that
// a flush need not be sent (I1). It returns false while replicas are joining or leaving.
func (c *Core) allFlushed() bool {
	return c.Serving() && (c.flushing.covered == c.flushing.plain || c.breaks(BreakFlushSkipped)) &&
		!slices.ContainsFunc(c.peers, func(p *peer) bool { return p.role != outside && (p.role != member || !p.healthy()) })
}

// trackFlush is called when a client flush starts. Once the flush succeeds, all changes sent so far
// count as durable. If a change is still in flight, the flush may not cover it, and trackFlush does
// nothing.
func (c *Core) trackFlush(flush *op) {
	if slices.ContainsFunc(c.inflight, (*op).needsFlush) && !c.breaks(BreakFlushCoversAll) {
		return
	}
	upTo := c.flushing.plain
	flush.then = func(o *op) {
		if o.err == nil {
			c.flushing.covered = max(c.flushing.covered, upTo)
		}
	}
}

// needsFlush reports whether o is a change that is durable only after a flush.
func (o *op) needsFlush() bool { return o.changes() && !o.fua }
