// Package taskloop is the leader's loop that writes the progress and the outcome of tasks. What a task's state is
// belongs in resource/tasks.
package taskloop

import (
	"context"
	"errors"
	"log/slog"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/resource/tasks"
)

const (
	// minRest and restFactor set the pause after a pass. The pause is short, because the next
	// operation on an object can hide the outcome of the previous operation.
	minRest    = 20 * time.Millisecond
	restFactor = 10
)

// Leader finishes detached and abandoned tasks, and prunes the history. It runs on the cluster's
// leader.
type Leader struct {
	Store *catalog.Store
	View  *catalog.View
	Guard *quarantine.Guard
	Now   func() time.Time
	Log   *slog.Logger
}

// Run works until ctx is canceled. While no task is running, only a change to a task wakes it.
func (l Leader) Run(ctx context.Context) error {
	var progressWritten time.Time
	for ctx.Err() == nil {
		anyChange, wake := l.View.Changed(), l.View.ChangedAmong(catalog.KindTask)
		start := time.Now()
		p := tasks.PlanPass(l.Guard, l.View.State(), l.Now())
		rest := min(tasks.ProgressInterval, minRest+restFactor*time.Since(start))
		if len(p.Progressed) > 0 && time.Since(progressWritten) >= tasks.ProgressInterval {
			progressWritten = time.Now()
		} else {
			p.Progressed = nil
		}
		err := l.write(ctx, p)
		if err != nil {
			l.Log.Debug("failed to update tasks", "err", err)
		}
		var retry <-chan time.Time
		if p.Active || err != nil {
			wake, retry = anyChange, time.After(tasks.ProgressInterval)
		}
		_ = backoff.Sleep(ctx, rest) // The loop's condition handles cancellation.
		select {
		case <-wake:
		case <-retry:
		case <-ctx.Done():
		}
	}
	return nil
}

// write skips the tasks that have changed since the plan, because the change causes another pass.
func (l Leader) write(ctx context.Context, p tasks.Pass) error {
	ctx, cancel := l.Store.WithTimeout(ctx)
	defer cancel()
	each := func(list []*argonv1.Task, write func(context.Context, *argonv1.Task) error) error {
		for _, t := range list {
			if err := write(ctx, t); err != nil && !errors.Is(err, catalog.ErrConflict) && !errors.Is(err, catalog.ErrNotFound) {
				return err
			}
		}
		return nil
	}
	return errors.Join(each(p.Expired, l.Store.Tasks.Delete), each(p.Ended, l.Store.Tasks.Put), each(p.Progressed, l.Store.Tasks.Put))
}
