package supervisor

import (
	"sync"
	"time"
)

// fence kills the guests when the lease deadline passes. The supervisor has one fence, and the
// daemon has a second in case the supervisor hangs. The daemon's fence kills the cgroups directly,
// so it does not depend on the supervisor.
type fence struct {
	now   func() time.Duration
	alarm alarmSetter
	// The after field is a grace period past the lease deadline. The daemon's fence uses it to let
	// the supervisor kill the guests first.
	after time.Duration
	kill  func()

	mu       sync.Mutex
	deadline time.Duration
}

// alarmSetter is the subset of the alarm timer's methods that a fence uses.
type alarmSetter interface {
	set(at time.Duration) error
}

// fenceAfter is how long the daemon waits past the lease deadline before it kills the guests
// itself, which gives the supervisor time to do so first. It is shorter than the safety margin of
// every lease.
const fenceAfter = 50 * time.Millisecond

// extend moves the deadline later. It never moves it earlier.
func (f *fence) extend(until time.Duration) error {
	return f.move(until, func(old time.Duration) bool { return until > old })
}

// lower moves the deadline earlier. It is used when a shorter lease follows a long one.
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

// passed reports whether the deadline and the grace period have passed.
func (f *fence) passed() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.now() >= f.deadline+f.after
}

// enforce kills all guests if the deadline has passed.
func (f *fence) enforce() {
	if f.passed() {
		f.kill()
	}
}
