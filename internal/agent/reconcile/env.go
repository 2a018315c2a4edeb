package reconcile

import (
	"context"
	"errors"
	"log/slog"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Env holds the dependencies that every reconciler has. It is not modified after construction.
type Env struct {
	// ServerID identifies this server.
	ServerID string
	Store    *catalog.Store
	// View must be running.
	View *catalog.View
	Now  func() time.Time
	// Tick is the longest interval between two passes, and the unit of several timeouts.
	Tick time.Duration
	Log  *slog.Logger
}

const (
	// FirstPause and longestPause bound the growing pauses between attempts.
	FirstPause   = time.Second
	longestPause = time.Minute
	// OvertakenPause gives the view the time to show what it did not yet.
	OvertakenPause = 50 * time.Millisecond
	// recordTimeout bounds how long the catalog may take to hear of what has
	// happened, before it is tried again.
	recordTimeout = 5 * time.Second
	// eventTimeout bounds how long an event may hold up its job.
	eventTimeout = 2 * time.Second
)

// ProgressInterval is the minimum time between two progress reports of a long operation.
const ProgressInterval = 3 * time.Second

// Emit appends an event, also when its job is cancelled meanwhile: what it is
// about has happened. A lost event is no reason to stop.
func (env *Env) Emit(ctx context.Context, e *argonv1.Event) {
	if e == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), eventTimeout)
	defer cancel()
	e.ServerId, e.Message = env.ServerID, Sanitize(e.GetMessage())
	if err := env.Store.Events.Append(ctx, e); err != nil {
		env.Log.Warn("an event could not be recorded", "reason", e.GetReason(), "subject", e.GetSubjectName(), "err", err)
	}
}

// Closed reports whether c is closed, without blocking.
func Closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// ErrOvertaken: the record has changed since the decision. Nothing is wrong;
// it is decided anew once the view shows the change.
var ErrOvertaken = errors.New("the record has changed meanwhile")

// WriteContext is the time that a change of a record gets. The view may show the
// change before its answer is here: then nobody plans the step any more that makes
// it, and what follows from the answer is still to be done.
func WriteContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), recordTimeout)
}

// Pause is the time until the next attempt, after so many have failed.
func Pause(failures int) time.Duration {
	return backoff.Pauses{First: FirstPause, Longest: longestPause}.After(failures)
}
