package supervisor

import (
	"context"
	"os"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/host/cgroup"
)

// This file lets the daemon fence the guests if the supervisor hangs. Whenever the supervisor is due
// to enforce the fence, the daemon sends it a request. If the response is late, the daemon freezes
// the parent cgroup of all guests until the response arrives.

// backstopDelay is how long the daemon waits for the supervisor's response before it freezes the
// guests. It is shorter than the safety margin of every lease.
const backstopDelay = 50 * time.Millisecond

// backstop tracks when the supervisor is next due to enforce the fence. The zero value is inactive.
// It is safe for concurrent use.
type backstop struct {
	mu    sync.Mutex
	alarm *alarm // nil while inactive
	// reported is the time in the supervisor's latest message. expected holds the deadlines in
	// unanswered requests, which a hung supervisor may have applied without reporting them.
	reported time.Duration
	expected map[*time.Duration]struct{}
}

// report records the time at which the supervisor says that it will next enforce the fence.
func (b *backstop) report(next time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.reported = next
	b.arm()
}

// expect adds a deadline that is being sent to the supervisor. Call done after the response.
func (b *backstop) expect(deadline time.Duration) (done func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.expected == nil {
		b.expected = map[*time.Duration]struct{}{}
	}
	b.expected[&deadline] = struct{}{}
	b.arm()
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.expected, &deadline)
		b.arm()
	}
}

// arm sets the alarm to the earliest known deadline. The caller holds b.mu.
func (b *backstop) arm() {
	if b.alarm == nil {
		return
	}
	at, now := b.reported, boottime.Now()
	for deadline := range b.expected {
		if *deadline > now { // Otherwise the alarm would fire repeatedly until the response arrives.
			at = min(at, *deadline)
		}
	}
	_ = b.alarm.set(at) // This fails only after close.
}

func (b *backstop) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.alarm != nil {
		b.alarm.close()
	}
}

// startBackstop activates the backstop, if this process can reach the guests through cgroups. Only
// their parent can safely signal them by PID.
func (c *Client) startBackstop(ctx context.Context) error {
	about, err := c.About(ctx)
	if err != nil {
		return err
	}
	groups := cgroup.Join(about.Groups)
	if !groups.Usable() || !c.Supports("freeze") {
		return nil
	}
	due, err := newAlarm()
	if err != nil {
		return err
	}
	c.backstop.mu.Lock()
	defer c.backstop.mu.Unlock()
	c.backstop.alarm = due
	c.backstop.arm()
	c.reading.Go(func() {
		for due.wait() == nil {
			c.checkSupervisor(context.WithoutCancel(ctx), groups)
		}
	})
	return nil
}

// checkSupervisor asks the supervisor to enforce the fence, and keeps the guests frozen while the
// response is overdue. Errors are ignored because nothing else can be tried here; the watchdog is
// the fallback.
func (c *Client) checkSupervisor(ctx context.Context, groups *cgroup.Tree) {
	answered := make(chan error, 1)
	c.reading.Go(func() {
		_, err := c.Guests(ctx)
		answered <- err
	})
	select {
	case <-answered:
		return
	case <-time.After(backstopDelay):
	}
	if groups.Freeze() != nil {
		_ = groups.KillAll()
	}
	if superviseFreeze(groups, os.Getppid(), answered, time.After(freezeTimeout)) == nil {
		_ = groups.Thaw()
	}
}

// superviseFreeze waits for the supervisor's response while the guests' parent cgroup is frozen, and
// returns the response's error. Meanwhile it aborts the starts of new guests, which would block the
// supervisor. At the timeout it kills the guests that the freeze has not stopped. The others stay
// frozen for as long as the supervisor is silent.
func superviseFreeze(groups *cgroup.Tree, supervisorPID int, answered <-chan error, timeout <-chan time.Time) error {
	for pause := backstopDelay; ; pause = min(2*pause, time.Second) {
		abortErr := groups.AbortStarts(supervisorPID)
		select {
		case err := <-answered:
			return err
		case <-time.After(pause):
		case <-timeout:
			// A start that cannot be aborted would block the supervisor forever.
			if abortErr != nil || groups.KillRunnable() != nil {
				_ = groups.KillAll()
			}
		}
	}
}
