package supervisor

import (
	"errors"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/host/proc"
)

// guests runs the guest processes, and freezes and thaws them as the fence decides. It is safe for
// concurrent use.
type guests struct {
	*proc.Processes
	opts  proc.Options
	now   func() time.Duration
	alarm alarmSetter
	// onFence is Options.OnFence.
	onFence func(until map[string]time.Duration)
	// deadline and next are copies of the fence's deadline and of its next enforcement time. They
	// can be read without mu, which is acquired before the lock of Processes.
	deadline, next atomic.Int64

	mu    sync.Mutex
	fence fence
}

// alarmSetter is the part of alarm that guests uses.
type alarmSetter interface {
	set(at time.Duration) error
}

// newGuests returns an empty set of guests. It overrides o.Allowed and o.Env.
func newGuests(now func() time.Duration, alarm alarmSetter, o proc.Options) *guests {
	g := &guests{now: now, alarm: alarm, fence: fence{guests: map[string]*fencedGuest{}}}
	g.next.Store(int64(boottime.Forever))
	o.Env = guestEnv(os.Environ())
	o.Allowed = func() error {
		if now() >= time.Duration(g.deadline.Load()) {
			return ErrDeadline
		}
		return nil
	}
	onExit := o.OnExit
	o.OnExit = func(exit proc.Exit) {
		g.forget(exit.ID)
		onExit(exit)
	}
	g.opts, g.Processes = o, proc.New(o)
	return g
}

// Reserve is like proc.Processes.Reserve. The fence tracks the guest from the reservation on, so
// that it notices a lease that lapses while the guest is starting.
func (g *guests) Reserve(id string) (func(proc.Process) (int, error), error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	start, err := g.Processes.Reserve(id)
	if err != nil {
		return nil, err
	}
	g.fence.guests[id] = &fencedGuest{}
	g.publish()
	return func(p proc.Process) (int, error) {
		defer g.forget(id) // The start may fail without creating a process.
		return start(p)
	}, nil
}

// forget removes a guest from the fence, unless a process or a reservation with its ID exists.
func (g *guests) forget(id string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.Has(id) {
		delete(g.fence.guests, id)
		g.publish()
	}
}

// publish passes the guests' deadlines to Options.OnFence. The caller holds g.mu.
func (g *guests) publish() {
	if g.onFence == nil {
		return
	}
	until := make(map[string]time.Duration, len(g.fence.guests))
	for id, one := range g.fence.guests {
		if one.state != dying {
			until[id] = g.fence.mayRunUntil(one)
		}
	}
	g.onFence(until)
}

func (g *guests) extend(until time.Duration) error {
	return g.change(func(now time.Duration) { g.fence.extend(now, until) })
}

func (g *guests) lower(until time.Duration) error {
	return g.change(func(time.Duration) { g.fence.lower(until) })
}

func (g *guests) permit(until map[string]time.Duration) error {
	return g.change(func(time.Duration) { g.fence.permit(until) })
}

func (g *guests) resume(id string, checked time.Duration) error {
	refused := ErrDeadline
	err := g.change(func(now time.Duration) {
		if g.fence.resume(now, id, checked) {
			refused = nil
		}
	})
	return errors.Join(err, refused)
}

// enforce freezes the guests that may no longer execute.
func (g *guests) enforce() error { return g.change(func(time.Duration) {}) }

// describe enforces the fence and returns the state of all guests.
func (g *guests) describe() ([]Guest, error) {
	err := g.enforce()
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.fence.describe(g.now()), err
}

// change applies a change to the fence, freezes or thaws the guests accordingly, and sets the alarm
// for the next enforcement.
func (g *guests) change(apply func(now time.Duration)) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.now()
	apply(now)
	g.fence.expire(now)
	g.deadline.Store(int64(g.fence.deadline))
	for id, one := range g.fence.guests {
		g.advance(now, id, one)
	}
	g.publish()
	next := g.fence.next(now)
	g.next.Store(int64(next))
	return g.alarm.set(next)
}

// advance takes the next fencing step for one guest. If the step fails, it kills the guest. The
// caller holds g.mu.
func (g *guests) advance(now time.Duration, id string, one *fencedGuest) {
	var err error
	switch mayRun := now < g.fence.mayRunUntil(one); {
	case one.state == dying:
	case one.state == executing && !mayRun:
		one.state, one.frozenAt = freezing, now
		if err = g.Freeze(id); err == nil {
			g.opts.Log.Warn("lease expired; froze guest", "id", id)
		}
	case one.state != executing && mayRun:
		one.state, one.frozenBefore = executing, one.frozenBefore+now-one.frozenAt
		if err = g.Thaw(id); err == nil {
			g.opts.Log.Info("thawed guest", "id", id, "frozen", now-one.frozenAt)
		}
	case one.state == freezing && now >= one.frozenAt+freezeTimeout:
		one.state = frozen
		var runnable bool
		if runnable, err = g.Runnable(id); runnable {
			err = errors.New("a thread is still running")
		}
	}
	if err != nil {
		one.state = dying
		g.Signal(id)
		g.opts.Log.Warn("failed to freeze or thaw guest; killed it", "id", id, "err", err)
	}
}

// fenced reports whether every guest that may not execute is frozen or gone. The watchdog is fed
// only while this holds.
func (g *guests) fenced() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.fence.holds(g.now())
}

// about returns the cgroup information reported to the daemon.
func (g *guests) about() *About {
	a := &About{Text: g.opts.Tree.Describe(), Groups: g.opts.Tree.Dirs()}
	a.CPU, a.Memory = g.opts.Tree.Limits()
	return a
}

// guestEnv returns env without the variables intended for the daemon.
func guestEnv(env []string) []string {
	return slices.DeleteFunc(env, func(e string) bool {
		name, _, _ := strings.Cut(e, "=")
		return slices.Contains([]string{fdEnv, featuresEnv, storedFilesEnv, notifyName}, name)
	})
}
