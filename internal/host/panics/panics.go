// Package panics converts a panic into an error, so that a bug in the handling of one request or
// object does not stop the daemon (docs/decisions/0108).
//
// Retrying the failed work and reporting the error to users belong to the callers.
package panics

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"runtime"
	"runtime/debug"
	"strings"

	"golang.org/x/sync/errgroup"
)

// ErrPanic is wrapped by every error that stands for a panic.
var ErrPanic = errors.New("internal error")

// LogMessage is the message of the log entry that holds the stack of a panic.
const LogMessage = "recovered from a panic; please report this bug"

const internalPrefix = "github.com/argon-cluster/argon/internal/"

// critical lists the packages of replication and fencing. A panic that interrupts them may leave
// their invariants broken. They are designed to recover from a crash, and not from that state.
var critical = []string{
	"agent/fence", "cluster/lease", "host/supervisor", "hypervisor/xen/fence",
	"volume/layer", "volume/mirror", "volume/replica",
}

// Catch calls f and returns its error. If f panics, Catch logs the stack to the default logger and
// returns an error of one line that wraps ErrPanic.
//
// If the panic interrupts replication or fencing code that f has called, the process crashes.
func Catch(f func() error) (err error) {
	defer func() {
		value := recover()
		if value == nil {
			return
		}
		origin, fatal := inspectStack()
		if fatal {
			crash(fmt.Sprintf("%v\n\n%s", value, debug.Stack()))
		}
		err = fmt.Errorf("%w in %s: %.200q", ErrPanic, origin, fmt.Sprint(value))
		slog.Error(LogMessage, "err", err, "stack", string(debug.Stack()))
	}()
	return f()
}

// Run is like Catch for a function that cannot fail otherwise.
func Run(f func()) error {
	return Catch(func() error {
		f()
		return nil
	})
}

// inspectStack examines the frames between a panic and the nearest Catch. It returns the innermost
// function of this module, and reports whether any frame is in a critical package.
func inspectStack() (origin string, fatal bool) {
	const ownFrames = 3 // Callers, inspectStack and the deferred function
	callers := make([]uintptr, 1024)
	frames := runtime.CallersFrames(callers[:runtime.Callers(ownFrames, callers)])
	for {
		frame, more := frames.Next()
		name, own := strings.CutPrefix(frame.Function, internalPrefix)
		if own && origin == "" {
			origin = path.Base(name)
		}
		if name == "host/panics.Catch" || !more {
			return origin, false
		}
		for _, pkg := range critical {
			if strings.HasPrefix(name, pkg+".") {
				return origin, true
			}
		}
	}
}

// crash panics in a new goroutine, where no caller, such as net/http, can recover.
func crash(message string) {
	go panic(message)
	select {}
}

// Group is an errgroup.Group in which a panic becomes the error of its goroutine. Catch alone does
// not cover the goroutines that a function starts.
type Group struct{ group *errgroup.Group }

// NewGroup returns a Group whose goroutines continue when one of them fails.
func NewGroup() Group { return Group{&errgroup.Group{}} }

// WithContext is like errgroup.WithContext.
func WithContext(ctx context.Context) (Group, context.Context) {
	g, ctx := errgroup.WithContext(ctx)
	return Group{g}, ctx
}

// SetLimit limits the number of goroutines that run at once.
func (g Group) SetLimit(n int) { g.group.SetLimit(n) }

// Go calls f in a new goroutine, under Catch.
func (g Group) Go(f func() error) { g.group.Go(func() error { return Catch(f) }) }

// Wait waits for all goroutines, and returns the first error.
func (g Group) Wait() error { return g.group.Wait() }
