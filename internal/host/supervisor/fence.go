package supervisor

import (
	"sync"
	"time"
)

// fence enforces the deadline. The supervisor has one, and the daemon has a second in case the
// supervisor hangs. The daemon's fence kills the cgroups directly, so it does not depend on the
// supervisor.
type fence struct {
	now   func() time.Duration
	alarm alarmSetter
	// after is a grace period past the deadline. It lets the supervisor's fence act before the
	// daemon's.
	after time.Duration
	kill  func()

	mu       sync.Mutex
	deadline time.Duration
}

// alarmSetter is the part of alarm that a fence uses.
type alarmSetter interface {
	set(at time.Duration) error
}

// fenceAfter is how long after the deadline the daemon waits for the supervisor to kill the guests
// before killing them itself. It is shorter than the safety margin of every lease.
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
