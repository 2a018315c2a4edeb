package sim

import (
	"sync"
	"time"
)

// clock is the one of a world's records and plans. It can run quicker than the real one, and never jumps.
// Safe for concurrent use.
type clock struct {
	mu sync.Mutex
	// ahead is by how much it led the real one at since. From then on it gains so many seconds in each.
	ahead time.Duration
	since time.Time
	gains int
}

func (c *clock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	return now.Add(c.lead(now))
}

// lead needs mu.
func (c *clock) lead(now time.Time) time.Duration {
	return c.ahead + time.Duration(c.gains)*now.Sub(c.since)
}

// Compress has so many seconds pass in each from now on, for the leader and the agents: grace times, hold
// times and the balancer's pace are over that much sooner. 1 ends it. Leases stay in real time, as etcd counts
// them, and so does what servers write by themselves.
func (w *World) Compress(factor int) {
	c := &w.clock
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.ahead, c.since, c.gains = c.lead(now), now, factor-1
}

// Now is the time of the world's records.
func (w *World) Now() time.Time { return w.clock.now() }
