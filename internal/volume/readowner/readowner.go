// Package readowner lets the goroutine that reads a connection carry out what it has read, without the connection
// standing still when a disk holds that goroutine up.
//
// What lives here: the watch. What must not: what is read, and what is carried out (nbd/, replica/).
package readowner

import (
	"math"
	"sync/atomic"
	"time"
)

// stuckAfter is how long a worker that has the turn may wait for the disk before
// another one gets the turn; at most twice that.
const stuckAfter = 100 * time.Millisecond

// Turn watches the worker that reads a connection while it carries out what should not wait for the disk. If that
// does wait, another worker must read. Only who has the turn may call Begin.
type Turn struct {
	lost  func() // gives the turn away
	timer *time.Timer

	step     atomic.Uint64 // odd while an operation is under way
	stuck    atomic.Int32  // workers that have lost the turn, and still wait
	watching atomic.Bool
	seen     uint64 // the step when it was last looked at
}

// New makes one. lost is called, by another goroutine, when a worker has lost the turn.
func New(lost func()) *Turn {
	t := &Turn{lost: lost}
	// Its callback uses it, so it is there before it runs.
	t.timer = time.AfterFunc(math.MaxInt64, t.look)
	return t
}

// Begin is called before an operation.
func (t *Turn) Begin() (mark uint64) {
	mark = t.step.Add(1)
	t.watch()
	return mark
}

// End is called after it, and reports whether the worker still has the turn.
func (t *Turn) End(mark uint64) (kept bool) {
	if kept = t.step.CompareAndSwap(mark, mark+1); !kept {
		t.stuck.Add(-1)
	}
	return kept
}

// Stuck reports whether a worker that has lost the turn still waits. What holds that one up would hold up the
// next, so whoever reads now should leave the disk to others.
func (t *Turn) Stuck() bool { return t.stuck.Load() > 0 }

// watch makes sure that somebody looks; while nothing happens nobody does.
func (t *Turn) watch() {
	if t.watching.CompareAndSwap(false, true) {
		t.timer.Reset(stuckAfter)
	}
}

func (t *Turn) look() {
	s := t.step.Load()
	under := s%2 == 1
	if under && s == t.seen && t.step.CompareAndSwap(s, s+1) {
		t.stuck.Add(1)
		t.lost()
	}
	if !under && s == t.seen {
		t.watching.Store(false)
		if t.step.Load() != s {
			t.watch() // an operation began meanwhile
		}
		return
	}
	t.seen = s
	t.timer.Reset(stuckAfter)
}

// Stop ends the watch.
func (t *Turn) Stop() { t.timer.Stop() }
