package sim

import (
	"sync"
	"time"
)

// clock is the time source for the simulated cluster's records and the controller's plans. It can
// run faster than real time, and never jumps. It is safe for concurrent use.
type clock struct {
	mu sync.Mutex
	// ahead is the clock's offset from real time, as of the time in the "since" field. After that
	// time, the offset grows each real second by the number of seconds in the "gains" field.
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

// Compress speeds up the clock of the leader and the agents by the given factor, so that grace
// periods, hold times and the balancer's rate limit expire sooner. A factor of 1 restores real
// time. Leases are not sped up, because etcd times them. The servers' periodic writes are not sped
// up either.
func (w *World) Compress(factor int) {
	c := &w.clock
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.ahead, c.since, c.gains = c.offsetLocked(now), now, factor-1
}

// Now returns the simulated time that is used in the cluster's records.
func (w *World) Now() time.Time { return w.clock.now() }
