package mirror

import (
	"cmp"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file drops a replica that delays the others (docs/internals/replication.md, "A slow
// replica"). The replica leaves the in-sync set like any other, so no invariant depends on this
// heuristic.

const (
	// A replica's response counts as late only if it takes lateFactor times as long as the response
	// of the fastest in-sync replica.
	lateFactor = 10
	// busyThroughput is a write rate in bytes per second. A replica that writes at least this fast
	// counts as busy rather than slow, even if its responses are late. The exception is needed
	// because a deep queue on a low-bandwidth link makes every response late.
	busyThroughput = 4 << 20
	// maxBackoffDoublings limits how often a slow replica's backoff is doubled.
	maxBackoffDoublings = 6
)

// lag tracks how much an in-sync replica has delayed client requests.
type lag struct {
	// These fields describe the replica's current streak of late responses: when the streak started
	// and ended, the time spent waiting for this replica alone, and the number of consecutive
	// waits.
	from, until, waited time.Duration
	waits               int
	// written is the number of bytes that the replica has written during its current streak of late
	// responses.
	written int64
	// The strikes field counts how often the replica has recently been dropped from the in-sync set
	// for being slow.
	strikes      int
	backoffUntil time.Duration
}

// reset starts a new streak of late responses. It keeps the backoff, and the count of how often the
// replica was dropped for being slow.
func (l *lag) reset(now time.Duration) {
	*l = lag{from: now, until: now, strikes: l.strikes, backoffUntil: l.backoffUntil}
}

// recordLatency records that an in-sync replica has completed a client's write or flush. A timely
// flush or FUA write ends the replica's streak of late responses. A timely write without FUA does
// not, because it only had to reach the page cache.
func (c *Core) recordLatency(o *op, p *peer) {
	if o.req == nil || p.role != member {
		return
	}
	o.first = cmp.Or(o.first, c.now)
	l, late := &p.lag, c.now-o.first > c.cfg.LateThreshold && c.now-o.started > lateFactor*(o.first-o.started)
	if !late && (o.verb == wire.Flush || o.fua) || late && 2*l.waited < o.first-l.from {
		l.reset(o.first)
	}
	if o.verb == wire.Write {
		l.written += o.len
	}
	if !late {
		return
	}
	if more := c.now - max(o.first, l.until); more > 0 {
		if l.waited += more; more > c.cfg.LateThreshold/2 {
			l.waits++
		}
	}
	l.until = c.now
}

// dropSlowReplica drops a slow replica from the in-sync set, if another healthy in-sync replica
// remains. A single long stall does not make a replica count as slow.
func (c *Core) dropSlowReplica() {
	const leastWaits = 3
	for _, p := range c.peers {
		l := &p.lag
		if l.waited < c.cfg.SlowAfter || l.waits < leastWaits || p.role != member || c.phase != serving ||
			c.proposed != nil || c.anyLeaving() {
			continue
		}
		works := float64(l.written) >= busyThroughput*(l.until-l.from).Seconds()
		if works || !slices.ContainsFunc(c.peers, func(o *peer) bool { return o != p && o.role == member && o.healthy() }) {
			l.reset(c.now)
			continue
		}
		if c.now-l.backoffUntil > c.cfg.SlowBackoff<<maxBackoffDoublings {
			l.strikes = 0
		}
		*l = lag{strikes: l.strikes + 1, backoffUntil: c.now + c.cfg.SlowBackoff<<min(l.strikes, maxBackoffDoublings)}
		c.leave(p, Slow)
	}
}

// Slow is the reason recorded for a replica that was dropped for being slow.
const Slow = "far slower than another replica"
