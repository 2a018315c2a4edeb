package tasks

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// maxHistory is the number of finished tasks that the catalog keeps.
	maxHistory = 1000
	// progressInterval is the minimum time between two writes of a task's progress.
	progressInterval = 2 * time.Second
	// maxProgressWrites keeps a bulk operation from flooding etcd with progress in one interval.
	maxProgressWrites = 64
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
		p := planPass(l.Guard, l.View.State(), l.Now())
		rest := min(progressInterval, minRest+restFactor*time.Since(start))
		if len(p.progressed) > 0 && time.Since(progressWritten) >= progressInterval {
			progressWritten = time.Now()
		} else {
			p.progressed = nil
		}
		err := l.write(ctx, p)
		if err != nil {
			l.Log.Debug("failed to update tasks", "err", err)
		}
		var retry <-chan time.Time
		if p.active || err != nil {
			wake, retry = anyChange, time.After(progressInterval)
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
func (l Leader) write(ctx context.Context, p pass) error {
	ctx, cancel := l.Store.WithTimeout(ctx)
	defer cancel()
	each := func(tasks []*argonv1.Task, write func(context.Context, *argonv1.Task) error) error {
		for _, t := range tasks {
			if err := write(ctx, t); err != nil && !errors.Is(err, catalog.ErrConflict) && !errors.Is(err, catalog.ErrNotFound) {
				return err
			}
		}
		return nil
	}
	return errors.Join(each(p.expired, l.Store.Tasks.Delete), each(p.ended, l.Store.Tasks.Put), each(p.progressed, l.Store.Tasks.Put))
}

// pass holds the writes that bring the task records up to date.
type pass struct {
	ended, progressed, expired []*argonv1.Task
	// active is set if any task is running.
	active bool
}

func planPass(guard *quarantine.Guard, st *catalog.State, now time.Time) (p pass) {
	if st == nil || st.ScopeServerID != "" {
		return p
	}
	var finished []*argonv1.Task
	for t := range st.Tasks.Values() {
		if t.GetState() != running {
			finished = append(finished, t)
			continue
		}
		p.active = true
		next := t
		guard.Do(st, catalog.Ref{Kind: catalog.KindTask, ID: t.GetMeta().GetId()}, func() {
			next = advance(st, t)
			if expire := operations[t.GetProcedure()].expire; expire != nil && next.GetState() == running {
				expire(st, next, now)
			}
		})
		if next.GetState() != running {
			next.Ended = timestamppb.New(now)
			p.ended = append(p.ended, next)
		} else if len(p.progressed) < maxProgressWrites && !proto.Equal(next, t) {
			p.progressed = append(p.progressed, next)
		}
	}
	p.expired = expired(finished)
	return p
}

// expired selects the finished tasks that exceed maxHistory. It always takes the oldest task of the
// owner that has the most, so a busy project evicts its own history first.
func expired(finished []*argonv1.Task) []*argonv1.Task {
	if len(finished) <= maxHistory {
		return nil
	}
	slices.SortStableFunc(finished, func(a, b *argonv1.Task) int { return b.GetEnded().AsTime().Compare(a.GetEnded().AsTime()) })
	counts, rank := map[string]int{}, map[*argonv1.Task]int{}
	for _, t := range finished {
		counts[ownerOf(t)]++
		rank[t] = counts[ownerOf(t)]
	}
	slices.SortStableFunc(finished, func(a, b *argonv1.Task) int { return cmp.Compare(rank[a], rank[b]) })
	return finished[maxHistory:]
}

// ownerOf returns the name of a task's project, or "" for a task that acts on the cluster.
func ownerOf(t *argonv1.Task) string {
	if !t.GetInProject() {
		return ""
	}
	return record.ProjectName(t.GetMeta().GetProject())
}
