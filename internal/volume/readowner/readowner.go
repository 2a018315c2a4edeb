// Package readowner lets the goroutine that reads a connection execute requests inline, without
// stalling the connection when a disk blocks that goroutine.
//
// It contains only the watchdog. Packages nbd and replica read and execute the requests.
package readowner

import (
	"math"
	"sync/atomic"
	"time"
)

// stuckAfter is how long the connection's reader goroutine may block on the disk before another
// worker becomes the reader. The handover happens within twice this time.
const stuckAfter = 100 * time.Millisecond

// Watchdog detects when a disk blocks the goroutine that reads requests from a connection, called
// the owner. It monitors the owner during operations that are not expected to block. If such an
// operation does block, another goroutine must become the owner. Only the current owner may call
// Begin.
type Watchdog struct {
	lost  func() // makes another worker the connection's reader
	timer *time.Timer

	step     atomic.Uint64 // odd while an operation is in progress
	stuck    atomic.Int32  // workers that lost ownership and are still blocked
	watching atomic.Bool
	seen     uint64 // value of step at the last check
}

// New returns a Watchdog. The Watchdog calls the lost callback, from another goroutine, when the
// goroutine that reads the connection has blocked for too long and must be replaced.
func New(lost func()) *Watchdog {
	t := &Watchdog{lost: lost}
	// The timer's callback uses t.timer, so the timer must not fire before this assignment has
	// completed.
	t.timer = time.AfterFunc(math.MaxInt64, t.check)
	return t
}

// Begin marks the start of an operation. The result must be passed to End.
func (t *Watchdog) Begin() (mark uint64) {
	mark = t.step.Add(1)
	t.watch()
	return mark
}

// End marks the end of an operation and reports whether the worker is still the connection's
// reader.
func (t *Watchdog) End(mark uint64) (kept bool) {
	if kept = t.step.CompareAndSwap(mark, mark+1); !kept {
		t.stuck.Add(-1)
	}
	return kept
}

// Stuck reports whether a goroutine that was replaced as the connection's reader is still blocked
// on the disk. The next operation would probably block too, so the current reader should leave disk
// I/O to other goroutines.
func (t *Watchdog) Stuck() bool { return t.stuck.Load() > 0 }

// watch starts the timer unless it is running. The timer does not run while the connection is idle.
func (t *Watchdog) watch() {
	if t.watching.CompareAndSwap(false, true) {
		t.timer.Reset(stuckAfter)
	}
}

func (t *Watchdog) check() {
	s := t.step.Load()
	under := s%2 == 1
	if under && s == t.seen && t.step.CompareAndSwap(s, s+1) {
		t.stuck.Add(1)
		t.lost()
	}
	if !under && s == t.seen {
		t.watching.Store(false)
		if t.step.Load() != s {
			t.watch() // an operation started concurrently
		}
		return
	}
	t.seen = s
	t.timer.Reset(stuckAfter)
}

// Stop stops the watchdog.
func (t *Watchdog) Stop() { t.timer.Stop() }
