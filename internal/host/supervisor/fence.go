package supervisor

import (
	"sync"
	"time"
)

// fence watches over the deadline. The guard has one, and the daemon another, for a
// guard that stands still: that one needs no answer of the guard's, as it kills the
// control groups.
type fence struct {
	now   func() time.Duration
	alarm setter
	// after is how long the other one gets to do it first.
	after time.Duration
	kill  func()

	mu       sync.Mutex
	deadline time.Duration
}

// setter is an alarm, as far as a fence uses it.
type setter interface {
	set(at time.Duration) error
}

// fenceAfter is what the guard gets before the daemon does it: less than the margin
// that every lease has.
const fenceAfter = 50 * time.Millisecond

// extend moves the deadline forward; it never goes back.
func (f *fence) extend(until time.Duration) error {
	return f.move(until, func(old time.Duration) bool { return until > old })
}

// lower moves the deadline back if it is later: the lease that follows a long one is
// shorter.
func (f *fence) lower(until time.Duration) error {
	return f.move(until, func(old time.Duration) bool { return until < old })
}

func (f *fence) move(until time.Duration, moves func(old time.Duration) bool) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !moves(f.deadline) {
		return nil
	}
	f.deadline = until
	return f.alarm.set(until + f.after)
}

// passed reports whether nothing may run any more.
func (f *fence) passed() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.now() >= f.deadline+f.after
}

// enforce kills all if the deadline has passed.
func (f *fence) enforce() {
	if f.passed() {
		f.kill()
	}
}
