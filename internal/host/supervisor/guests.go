package supervisor

import (
	"os"
	"slices"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/host/proc"
)

// guests are the processes that may run until the deadline. Safe for concurrent use.
type guests struct {
	*proc.Processes
	*fence
	opts proc.Options
}

// newGuests has none yet. o.Allowed and o.Env are its own.
func newGuests(now func() time.Duration, alarm setter, o proc.Options) *guests {
	g := &guests{}
	g.fence = &fence{now: now, alarm: alarm, kill: func() {
		if n := g.KillAll(); n > 0 {
			o.Log.Warn("the lease has ended; killing all guests", "guests", n)
		}
	}}
	o.Env = guestEnv(os.Environ())
	o.Allowed = func() error {
		if g.passed() {
			return ErrDeadline
		}
		return nil
	}
	g.opts, g.Processes = o, proc.New(o)
	return g
}

// fenced reports whether no guest runs that should not: what a watchdog is fed for.
func (g *guests) fenced() bool { return !g.passed() || g.Empty() }

// about is what the daemon is told of the control groups.
func (g *guests) about() *About {
	a := &About{Text: g.opts.Tree.Describe(), Groups: g.opts.Tree.Dirs()}
	a.CPU, a.Memory = g.opts.Tree.Limits()
	return a
}

// guestEnv is the guard's own environment without what is for the daemon.
func guestEnv(env []string) []string {
	return slices.DeleteFunc(env, func(e string) bool {
		name, _, _ := strings.Cut(e, "=")
		return slices.Contains([]string{fdName, knowsName, keptName, notifyName}, name)
	})
}
