package tasks

import (
	"context"
	"errors"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource"
)

// maxWriters is the number of tasks that one server records at a time for one project. Further
// operations run without a task.
const maxWriters = 512

// maxRunning is the number of running tasks from which a project's background work gets no further tasks.
const maxRunning = 1000

// Recorder writes the tasks that start on this server, and runs its uploads. It writes in the
// background, so a catalog failure never fails an operation. It is safe for concurrent use.
type Recorder struct {
	permission func(procedure string) *argonv1.Permission
	writers    peerlimit.Counter
	workers    sync.WaitGroup

	mu sync.Mutex
	// lifetime is nil unless the recorder is running.
	lifetime context.Context
	uploads  map[string]*upload
}

// NewRecorder returns a recorder that looks up the permission of an RPC with the given function.
func NewRecorder(permission func(procedure string) *argonv1.Permission) *Recorder {
	return &Recorder{permission: permission, uploads: map[string]*upload{}}
}

// Start enables the recorder until ctx is canceled or stop is called. The stop function aborts all
// uploads and waits for the recorder's goroutines.
func (r *Recorder) Start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lifetime = ctx
	return func() {
		r.mu.Lock()
		r.lifetime = nil
		r.mu.Unlock()
		cancel()
		r.workers.Wait()
	}
}

// spawn runs work for a task in the background, and reports whether the recorder accepted it.
func (r *Recorder) spawn(t *argonv1.Task, work func(context.Context)) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	ctx, owner := r.lifetime, ownerOf(t)
	if ctx == nil || !r.writers.Acquire(owner, 1, maxWriters) {
		return false
	}
	r.workers.Go(func() {
		defer r.writers.Release(owner, 1)
		_ = panics.Run(func() { work(ctx) }) // Recording a task never fails its operation.
	})
	return true
}

// Call observes one RPC. Its methods are safe for concurrent use, and only Started waits for the catalog.
type Call interface {
	// Received reports a request that has been authorized.
	Received(request any)
	// Sent reports a response.
	Sent(response any)
	// Started returns the names of the tasks that continue after the call, as far as they are recorded before ctx ends.
	// It must follow Sent.
	Started(ctx context.Context) []string
	// Finish reports the result of the call, and returns the error for the caller.
	Finish(err error) error
}

// Observe starts to observe a call of a procedure for which Observes is true. If the task is
// canceled, interrupt is called to abort the call. It is not called after Finish.
func (r *Recorder) Observe(ctx context.Context, env *resource.Env, procedure string, interrupt func()) Call {
	if operations[procedure].track != nil {
		return &detachedCall{recorder: r, env: env, draft: r.draft(ctx, env, procedure)}
	}
	return r.attach(ctx, env, procedure, interrupt)
}

// draft returns a task that has no ID and no subject yet.
func (r *Recorder) draft(ctx context.Context, env *resource.Env, procedure string) *argonv1.Task {
	op := operations[procedure]
	t := &argonv1.Task{
		Meta:       &argonv1.Meta{Created: timestamppb.New(env.Now())},
		Procedure:  procedure,
		Kind:       op.kind,
		State:      running,
		Cancelable: op.interruptible || op.cancel != nil,
		StartedBy:  env.CallerName(ctx),
	}
	if r.permission(procedure).GetScope() == argonv1.AccessScope_ACCESS_SCOPE_PROJECT {
		t.InProject, t.Meta.Project = true, resource.ProjectFrom(ctx)
	}
	return t
}

// identify gives a draft its ID and its subject's name.
func identify(t *argonv1.Task, subject string) {
	t.Meta.Id = catalog.NewID()
	t.Meta.Name, t.SubjectName = strings.ToLower(t.Meta.Id), fieldlimit.TruncateTo(subject, maxTextBytes)
	t.Description = strings.Replace(operations[t.GetProcedure()].title, "%s", t.GetSubjectName(), 1)
}

// persist repeats a write until it succeeds, the catalog is full or ctx is canceled.
func persist(ctx context.Context, env *resource.Env, write func(context.Context) error) {
	for {
		err := attempt(ctx, env, write)
		if err == nil || errors.Is(err, catalog.ErrFull) || backoff.Sleep(ctx, ProgressInterval) != nil {
			return
		}
	}
}

func attempt(ctx context.Context, env *resource.Env, write func(context.Context) error) error {
	ctx, cancel := env.Store.WithTimeout(ctx)
	defer cancel()
	err := write(ctx)
	if err != nil {
		env.Log.Debug("failed to record a task", "err", err)
	}
	return err
}

// detachedCall creates tasks when the first response shows that the work has started.
type detachedCall struct {
	recorder *Recorder
	env      *resource.Env
	draft    *argonv1.Task
	once     sync.Once
	// recorded has a channel for each task, which gets its name if the task is recorded, and is then closed.
	recorded []chan string
}

func (*detachedCall) Received(any) {}

func (*detachedCall) Finish(err error) error { return err }

func (c *detachedCall) Sent(response any) {
	if r, ok := response.(interface{ GetResource() *argonv1.Resource }); ok {
		response = r.GetResource()
	}
	c.once.Do(func() {
		for _, t := range startedTasks(c.env.View.State(), c.draft, response) {
			name := make(chan string, 1)
			if c.recorder.spawn(t, func(ctx context.Context) { c.create(ctx, t, name) }) {
				c.recorded = append(c.recorded, name)
			}
		}
	})
}

func (c *detachedCall) Started(ctx context.Context) (names []string) {
	for _, recorded := range c.recorded {
		select {
		case name, ok := <-recorded:
			if ok {
				names = append(names, name)
			}
		case <-ctx.Done():
		}
	}
	return names
}

func (c *detachedCall) create(ctx context.Context, t *argonv1.Task, recorded chan<- string) {
	defer close(recorded)
	persist(ctx, c.env, func(ctx context.Context) error {
		err := c.env.Store.Tasks.Create(ctx, t)
		if err != nil && !errors.Is(err, catalog.ErrExists) { // An attempt that timed out may have been committed.
			return err
		}
		recorded <- t.GetMeta().GetName()
		return nil
	})
}

// startedTasks returns a task for each object on which a call has started new work.
func startedTasks(st *catalog.State, draft *argonv1.Task, response any) (tasks []*argonv1.Task) {
	if countRunning(st, ownerOf(draft)) >= maxRunning {
		return nil
	}
	begin := operations[draft.GetProcedure()].begin
	for _, subject := range subjectsOf(response) {
		t := proto.CloneOf(draft)
		identify(t, subject.GetName())
		t.SubjectId = subject.GetId()
		if (begin == nil || begin(st, t, response)) && !isTracked(st, t) {
			tasks = append(tasks, t)
		}
	}
	return tasks
}

// isTracked reports whether a running task already follows the same work as t.
func isTracked(st *catalog.State, t *argonv1.Task) bool {
	for o := range st.Tasks.Values() {
		if o.GetState() == running && o.GetSubjectId() == t.GetSubjectId() && o.GetProcedure() == t.GetProcedure() &&
			o.GetAttempt() == t.GetAttempt() {
			return true
		}
	}
	return false
}

func countRunning(st *catalog.State, owner string) (n int) {
	for t := range st.Tasks.Values() {
		if t.GetState() == running && ownerOf(t) == owner {
			n++
		}
	}
	return n
}
