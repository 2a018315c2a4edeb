package supervisor

import (
	"os"
	"slices"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/host/proc"
)

// guests is the set of guest processes, which are allowed to run until the lease deadline. It is
// safe for concurrent use.
type guests struct {
	*proc.Processes
	*fence
	opts proc.Options
}

// newGuests returns an empty set of guests. It overrides o.Allowed and o.Env.
func newGuests(now func() time.Duration, alarm alarmSetter, o proc.Options) *guests {
	g := &guests{}
	g.fence = &fence{now: now, alarm: alarm, kill: func() {
		if n := g.KillAll(); n > 0 {
			o.Log.Warn("lease expired; killing all guests", "guests", n)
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

// fenced reports whether fencing is intact: either the lease deadline has not passed, or no guest
// is running. The watchdog is fed only while this is true.
func (g *guests) fenced() bool { return !g.passed() || g.Empty() }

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
