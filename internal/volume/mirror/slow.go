package mirror

import (
	"cmp"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file lets a replica go that holds the others up (docs/internals/replication.md, "A slow replica"). It leaves as any
// other does, so no rule depends on what is judged here.

const (
	// lateBy is how many times as long as the quickest member a late one takes, at least.
	lateBy = 10
	// workingPace is how many bytes a second a replica takes that is busy, and not slow: a deep queue on a
	// narrow link makes every answer late.
	workingPace = 4 << 20
	// longestRest is how often a slow replica's rest is doubled at most.
	longestRest = 6
)

// lag is how a member has held users up.
type lag struct {
	// The present run of late answers: from when until when, for how long of that somebody waited for it alone,
	// and how many waits those were, one after the other.
	from, until, waited time.Duration
	waits               int
	// written is how many bytes it has taken meanwhile.
	written int64
	// strikes is how often it has left for that lately.
	strikes    int
	restsUntil time.Duration
}

// begin starts another run.
func (l *lag) begin(now time.Duration) {
	*l = lag{from: now, until: now, strikes: l.strikes, restsUntil: l.restsUntil}
}

// clockAnswer notes when a member has done a user's change. A write that comes in time says little, as the page
// cache has taken it; a flush that does ends the run, or a write with FUA.
func (c *Core) clockAnswer(o *op, p *peer) {
	if o.req == nil || p.role != member {
		return
	}
	o.first = cmp.Or(o.first, c.now)
	l, late := &p.lag, c.now-o.first > c.cfg.Late && c.now-o.started > lateBy*(o.first-o.started)
	if !late && (o.verb == wire.Flush || o.fua) || late && 2*l.waited < o.first-l.from {
		l.begin(o.first)
	}
	if o.verb == wire.Write {
		l.written += o.len
	}
	if !late {
		return
	}
	if more := c.now - max(o.first, l.until); more > 0 {
		if l.waited += more; more > c.cfg.Late/2 {
			l.waits++
		}
	}
	l.until = c.now
}

// shed lets a slow member go, if another one carries on. One long wait is a hiccup, and no reason.
func (c *Core) shed() {
	const leastWaits = 3
	for _, p := range c.peers {
		l := &p.lag
		if l.waited < c.cfg.SlowAfter || l.waits < leastWaits || p.role != member || c.phase != serving || c.proposed != nil || c.anyLeaving() {
			continue
		}
		works := float64(l.written) >= workingPace*(l.until-l.from).Seconds()
		if works || !slices.ContainsFunc(c.peers, func(o *peer) bool { return o != p && o.role == member && o.healthy() }) {
			l.begin(c.now)
			continue
		}
		if c.now-l.restsUntil > c.cfg.SlowRest<<longestRest {
			l.strikes = 0
		}
		*l = lag{strikes: l.strikes + 1, restsUntil: c.now + c.cfg.SlowRest<<min(l.strikes, longestRest)}
		c.leave(p, Slow)
	}
}

// Slow is the reason of a replica that has left so.
const Slow = "it is far slower than another"
