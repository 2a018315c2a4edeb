package tasks

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// attachedCall records a task that lasts as long as its call.
type attachedCall struct {
	recorder  *Recorder
	env       *resource.Env
	interrupt func()
	// aborted returns an error once the call's context is canceled.
	aborted func() error
	// announced is closed after the first attempt to write the record, and finished when the call ends.
	announced, finished chan struct{}
	once                sync.Once

	mu   sync.Mutex
	task *argonv1.Task
}

func (r *Recorder) attach(ctx context.Context, env *resource.Env, procedure string, interrupt func()) *attachedCall {
	t := r.draft(ctx, env, procedure)
	t.Runner = &argonv1.DaemonRun{ServerId: env.ServerID, RunId: env.RunID}
	return &attachedCall{
		recorder: r, env: env, interrupt: interrupt, aborted: ctx.Err, task: t,
		announced: make(chan struct{}), finished: make(chan struct{}),
	}
}

func (c *attachedCall) Received(request any) {
	c.once.Do(func() {
		c.describe(request)
		c.recorder.spawn(c.snapshot(), c.record)
	})
}

// describe completes the task from the call's first request.
func (c *attachedCall) describe(request any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	kind, name := operations[c.task.GetProcedure()].requestedSubject(request)
	c.task.Kind = kind
	identify(c.task, name)
	c.task.SubjectId = subjectID(c.env.View.State(), c.task)
	if apply, ok := request.(*argonv1.ApplyRequest); ok {
		c.task.TotalSteps = uint32(len(apply.GetSteps()))
	}
}

func (c *attachedCall) Sent(response any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	noteProgress(c.task, response)
}

func (*attachedCall) Started(context.Context) []string { return nil }

func (c *attachedCall) Finish(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer close(c.finished)
	t := c.task
	t.Ended = timestamppb.New(c.env.Now())
	switch {
	case err == nil:
		t.SubjectId = cmp.Or(t.GetSubjectId(), subjectID(c.env.View.State(), t))
		end(t, succeeded, "completed")
	case t.GetCanceledBy() != "":
		end(t, canceled, "canceled by "+t.GetCanceledBy())
		return resource.Errorf(resource.ReasonInterrupted, "task %s was %s", t.GetMeta().GetName(), t.GetResult())
	case c.aborted() != nil && t.GetCancelable():
		end(t, canceled, "the client disconnected")
	case c.aborted() != nil:
		end(t, canceled, "the client disconnected, but the operation may still complete")
	default:
		end(t, failed, err.Error())
	}
	return err
}

func (c *attachedCall) snapshot() *argonv1.Task {
	c.mu.Lock()
	defer c.mu.Unlock()
	return proto.CloneOf(c.task)
}

// record keeps the task's record up to date, and obeys a cancellation in the record. It returns
// when the outcome is written.
func (c *attachedCall) record(ctx context.Context) {
	var saved *argonv1.Task
	save := func(ctx context.Context) (err error) {
		if t := c.snapshot(); !proto.Equal(t, saved) {
			if err = upsert(ctx, c.env.Store, proto.CloneOf(t)); err == nil {
				saved = t
			}
		}
		return err
	}
	_ = attempt(ctx, c.env, save) // The next tick retries.
	close(c.announced)
	tick := time.NewTicker(ProgressInterval)
	defer tick.Stop()
	for {
		changed := c.env.View.ChangedAmong(catalog.KindTask)
		c.interruptIfCanceled(c.env.View.State())
		select {
		case <-changed:
		case <-tick.C:
			_ = attempt(ctx, c.env, save)
		case <-c.finished:
			persist(ctx, c.env, save)
			return
		case <-ctx.Done():
			return // The leader fails the task.
		}
	}
}

func (c *attachedCall) interruptIfCanceled(st *catalog.State) {
	c.mu.Lock()
	defer c.mu.Unlock()
	by := st.Tasks.Get(c.task.GetMeta().GetId()).GetCanceledBy()
	if by != "" && c.task.GetCancelable() && c.task.GetCanceledBy() == "" {
		c.task.CanceledBy = by
		c.interrupt()
	}
}

// upsert writes the runner's version of a task. If the leader has failed the task because the
// runner was cut off, only the real outcome replaces that verdict.
func upsert(ctx context.Context, store *catalog.Store, t *argonv1.Task) error {
	_, err := store.Tasks.Update(ctx, t.GetMeta().GetId(), func(stored *argonv1.Task) error {
		if stored.GetState() != running && t.GetState() == running {
			return catalog.ErrUnchanged
		}
		stored.SubjectId, stored.Progress, stored.DoneSteps = t.GetSubjectId(), t.GetProgress(), t.GetDoneSteps()
		stored.State, stored.Result, stored.Ended, stored.Cancelable = t.GetState(), t.GetResult(), t.GetEnded(), t.GetCancelable()
		return nil
	})
	if errors.Is(err, catalog.ErrNotFound) {
		return store.Tasks.Create(ctx, t)
	}
	return err
}
