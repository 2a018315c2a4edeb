package cluster

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"sync"
	"time"
)

const (
	// workLimit is how long a worker may hold a task without extending its deadline. Work extends
	// the deadline every extendInterval.
	workLimit, extendInterval = 30 * time.Second, 10 * time.Second
	// takeWait is how long a single request waits for a task.
	takeWait = time.Minute
	// returnTimeout bounds the request with which Work returns an unfinished task to the queue.
	returnTimeout = 2 * time.Second
)

// Queue is a durable task queue. A task stays in the queue until an instance completes it.
type Queue struct {
	client *Client
	path   string
}

// Queue returns the app's queue with the given name. A queue is created implicitly by its first
// task.
func (c *Client) Queue(name string) *Queue {
	return &Queue{client: c, path: "/queue/" + url.PathEscape(name)}
}

// Add enqueues a task. The task is durable once Add returns nil.
func (q *Queue) Add(ctx context.Context, task []byte) error {
	_, err := q.add(ctx, task)
	return err
}

func (q *Queue) add(ctx context.Context, task []byte) (id string, err error) {
	var made struct{ Task string }
	err = q.client.call(ctx, http.MethodPost, q.path, task, &made)
	return made.Task, err
}

// Task is a task that a worker has taken from a queue.
type Task struct {
	Body   []byte
	client *Client
	path   string
}

// Take blocks until a task is available. If the task is not completed within the given time limit,
// it is reassigned to another worker.
func (q *Queue) Take(ctx context.Context, limit time.Duration) (*Task, error) {
	for {
		body, res, err := q.client.read(ctx, http.MethodPost, q.path+"/take?for="+limit.String()+"&wait="+takeWait.String())
		if err != nil {
			return nil, err
		}
		if res.StatusCode == http.StatusOK {
			return &Task{Body: body, client: q.client, path: res.Header.Get("Location")}, nil
		}
	}
}

// Done completes the task. It returns [ErrLost] if the task has already been reassigned to another
// worker.
func (t *Task) Done(ctx context.Context) error {
	return t.client.call(ctx, http.MethodDelete, t.path, nil, nil)
}

// Keep sets the task's deadline to the current time plus the given limit. It returns [ErrLost] if
// the task has been reassigned.
func (t *Task) Keep(ctx context.Context, limit time.Duration) error {
	return t.client.call(ctx, http.MethodPost, t.path+"&for="+limit.String(), nil, nil)
}

// Return makes the task available to other workers immediately.
func (t *Task) Return(ctx context.Context) error { return t.Keep(ctx, 0) }

// Work calls the handler, do, for one task at a time until ctx is done. If the handler fails, the
// task is redelivered to some worker after a short delay. The handler's context is canceled if the
// task is reassigned, which happens when this instance is partitioned from the cluster.
func (q *Queue) Work(ctx context.Context, do func(ctx context.Context, task []byte) error) error {
	return q.work(ctx, func(ctx context.Context, t *Task) error {
		if err := do(ctx, t.Body); err != nil {
			return err
		}
		return t.Done(ctx)
	})
}

func (q *Queue) work(ctx context.Context, do func(context.Context, *Task) error) error {
	for ctx.Err() == nil {
		t, err := q.Take(ctx, workLimit)
		if err != nil && !errors.Is(err, ErrUnavailable) && ctx.Err() == nil {
			return err
		}
		if err == nil {
			err = t.work(ctx, do)
		}
		if err != nil {
			select {
			case <-time.After(retryPause):
			case <-ctx.Done():
			}
		}
	}
	return ctx.Err()
}

// work runs the given handler for the task, and periodically extends the task's deadline until the
// handler returns.
func (t *Task) work(ctx context.Context, do func(context.Context, *Task) error) error {
	mine, cancel := context.WithCancel(ctx)
	var keeping sync.WaitGroup
	keeping.Go(func() {
		defer cancel()
		for {
			select {
			case <-time.After(extendInterval):
			case <-mine.Done():
				return
			}
			if errors.Is(t.Keep(mine, workLimit), ErrLost) {
				return
			}
		}
	})
	err := do(mine, t)
	cancel()
	keeping.Wait()
	if err != nil && !errors.Is(err, ErrLost) {
		ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), returnTimeout)
		defer cancel()
		_ = t.Return(ending) // If this fails, the task times out instead.
	}
	return err
}

// Jobs is a queue of tasks that produce results.
type Jobs struct{ queue Queue }

// Jobs returns the app's job queue with the given name.
func (c *Client) Jobs(name string) *Jobs {
	return &Jobs{queue: Queue{client: c, path: "/jobs/" + url.PathEscape(name)}}
}

// Submit adds a job. Its result is retained until Forget is called.
func (j *Jobs) Submit(ctx context.Context, task []byte) (id string, err error) {
	return j.queue.add(ctx, task)
}

// Result waits for a job's result. It returns [ErrNotFound] if the job does not exist.
func (j *Jobs) Result(ctx context.Context, id string) ([]byte, error) {
	for {
		result, res, err := j.queue.client.read(ctx, http.MethodGet, j.queue.path+"/"+url.PathEscape(id)+"?wait="+takeWait.String())
		if err != nil || res.StatusCode == http.StatusOK {
			return result, err
		}
	}
}

// Forget removes a job and its result, whether or not the job has completed.
func (j *Jobs) Forget(ctx context.Context, id string) error {
	return j.queue.client.call(ctx, http.MethodDelete, j.queue.path+"/"+url.PathEscape(id), nil, nil)
}

// Do submits a job, waits for a worker to complete it and returns the result.
func (j *Jobs) Do(ctx context.Context, task []byte) ([]byte, error) {
	id, err := j.Submit(ctx, task)
	if err != nil {
		return nil, err
	}
	result, err := j.Result(ctx, id)
	if err != nil {
		return nil, err
	}
	return result, j.Forget(ctx, id)
}

// Work calls the handler, do, for one job at a time until ctx is done; see [Queue.Work]. The
// handler's return value becomes the job's result. If several workers believe that they hold a job,
// only one can complete it.
func (j *Jobs) Work(ctx context.Context, do func(ctx context.Context, task []byte) ([]byte, error)) error {
	return j.queue.work(ctx, func(ctx context.Context, t *Task) error {
		result, err := do(ctx, t.Body)
		if err != nil {
			return err
		}
		return t.client.call(ctx, http.MethodPut, t.path, result, nil)
	})
}
