package controller

import "time"

// clockStepHold is how long a step of the leader's wall clock must last before cron jobs follow it.
const clockStepHold = 10 * time.Minute

// cronClock is the wall clock without its recent steps. The leader cannot distinguish a correction from a fault,
// but time synchronization soon reverts a fault.
type cronClock struct {
	// offset is the sum of the steps that are ignored until holdEnd, which has a monotonic reading.
	offset  time.Duration
	holdEnd time.Time
}

// advance records how far the wall clock has stepped since the last call. It reports whether timers
// must be recomputed, because a step has occurred or now takes effect.
func (c *cronClock) advance(now time.Time, step time.Duration) (changed bool) {
	if c.offset != 0 && !now.Before(c.holdEnd) {
		c.offset, changed = 0, true
	}
	if step.Abs() <= time.Second {
		return changed
	}
	if c.offset == 0 {
		c.holdEnd = now.Add(clockStepHold)
	}
	c.offset += step
	return true
}
