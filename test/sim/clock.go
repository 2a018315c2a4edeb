package sim

import (
	"sync"
	"time"
)

// clock is the simulated cluster's time source. The timestamps in catalog records and the
// controller's decisions use it. It can run faster than real time, and never jumps. It is safe for
// concurrent use.
type clock struct {
	mu sync.Mutex
	// The "ahead" field is how far the clock was ahead of real time at the instant clock.since.
	// From that instant on, the offset grows by clock.gains seconds per real second.
	ahead time.Duration
	since time.Time
	gains int
}

func (c *clock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	return now.Add(c.offsetLocked(now))
}

// offsetLocked returns the clock's offset from real time. The caller holds c.mu.
func (c *clock) offsetLocked(now time.Time) time.Duration {
	return c.ahead + time.Duration(c.gains)*now.Sub(c.since)
}

// Compress speeds up the simulated clock by the given factor. The leader and the agents use that
// clock, so their grace periods and hold times expire sooner, as does the rate limit on
// rebalancing. A factor of 1 restores real time. Leases are not sped up, because etcd times them.
// The servers' periodic writes are not sped up either.
func (w *World) Compress(factor int) {
	c := &w.clock
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.ahead, c.since, c.gains = c.offsetLocked(now), now, factor-1
}

// Now returns the simulated time that is used in the cluster's records.
func (w *World) Now() time.Time { return w.clock.now() }
