package reconcile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Env holds the dependencies that every reconciler has. It is not modified after construction.
type Env struct {
	// ServerID identifies this server.
	ServerID string
	Store    *catalog.Store
	// View is the cached view of the catalog. It must already be running.
	View *catalog.View
	Now  func() time.Time
	// Tick is the longest interval between two reconcile passes. Several timeouts are defined as
	// multiples of Tick.
	Tick time.Duration
	Log  *slog.Logger
}

const (
	// FirstPause and longestPause bound the backoff between attempts.
	FirstPause   = time.Second
	longestPause = time.Minute
	// StaleRetryDelay gives the view time to catch up after ErrStale.
	StaleRetryDelay = 50 * time.Millisecond
	// eventTimeout bounds how long writing an event may delay its job.
	eventTimeout = 2 * time.Second
)

// ProgressInterval is the minimum time between two progress reports of a long operation.
const ProgressInterval = 3 * time.Second

// Emit appends an event even if ctx is canceled, because the event has already happened. A failure
// is only logged.
func (env *Env) Emit(ctx context.Context, e *argonv1.Event) {
	if e == nil {
		return
	}
	ctx, cancel := env.View.WithTimeout(context.WithoutCancel(ctx), eventTimeout)
	defer cancel()
	e.ServerId, e.Message = env.ServerID, fieldlimit.Truncate(e.GetMessage())
	if err := env.Store.Events.Append(ctx, e); err != nil {
		env.Log.Warn("failed to record event", "reason", e.GetReason(), "subject", e.GetSubjectName(), "err", err)
	}
}

// ErrStale means that a record changed after a decision was based on it. It is not a failure: the
// decision is made again once the view shows the change.
var ErrStale = errors.New("catalog record changed concurrently")

// UpdateError converts the error of a catalog update to the result of a job. It returns ErrStale if the
// record has changed or was deleted, and adds the operation to any other error.
func UpdateError(operation string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ErrStale), errors.Is(err, catalog.ErrNotFound):
		return ErrStale
	}
	return fmt.Errorf("%s: %w", operation, err)
}

// WriteContext returns a context for a catalog write that has a timeout but ignores cancellation. A
// write may appear in the view before its response arrives. The next pass then cancels the job that
// made the write, but the job must still handle the response.
func WriteContext(ctx context.Context, store *catalog.Store) (context.Context, context.CancelFunc) {
	return store.WithTimeout(context.WithoutCancel(ctx))
}

// Pause returns the backoff after the given number of consecutive failures.
func Pause(failures int) time.Duration {
	return backoff.Exponential{Initial: FirstPause, Max: longestPause}.After(failures)
}
