package reconcile

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/host/panics"
)

// Runner executes the jobs that reconcile passes plan, at most one at a time for each key. Its
// methods are safe for concurrent use, but code that runs during a pass may call only Wake and Go,
// and must use the Plan for everything else.
type Runner struct {
	env  Env
	wake chan struct{}
	wg   sync.WaitGroup

	// mu guards the fields below. It is the last lock in the agent's lock order.
	mu      sync.Mutex
	running map[string]*Job  // by key
	failed  map[string]retry // by key
	// passed is closed and replaced at the end of each pass.
	passed chan struct{}
}

// NewRunner returns a Runner with no jobs.
func NewRunner(env Env) *Runner {
	return &Runner{
		env: env, wake: make(chan struct{}, 1), running: map[string]*Job{}, failed: map[string]retry{},
		passed: make(chan struct{}),
	}
}

// Job is one reconciliation step for one object. Two jobs with the same key never run concurrently.
type Job struct {
	// Step names the action. A running cancelable job is canceled when a different step is planned
	// for its object.
	Step string
	// Cancelable marks a job that may block for a long time and can be canceled.
	Cancelable bool
	// Urgent lets the job skip the backoff that follows a failed job for the same object. The
	// backoff still applies if the failed job had the same Step.
	Urgent bool
	// Costly makes the backoff grow to a multiple of the time that the failed job has taken.
	Costly bool
	Run    func(context.Context) error
	cancel context.CancelFunc
}

// backoff returns the pause after consecutive failures. took is the duration of the last attempt.
func (j *Job) backoff(failures int, took time.Duration) time.Duration {
	const growth, maxMultiple = 4, 20
	if !j.Costly {
		return Pause(failures)
	}
	return max(Pause(failures), took*time.Duration(min(growth*(failures-1), maxMultiple)))
}

// retry tracks the consecutive failures of a key's jobs and the step that failed last.
type retry struct {
	step     string
	failures int
	at       time.Time
	err      error
}

// execute starts the planned jobs that are not running and cancels the running jobs that are no
// longer planned. It returns the time until the earliest backoff expires.
func (rn *Runner) execute(ctx context.Context, p *Plan) time.Duration {
	next := rn.env.Tick
	for key, running := range rn.running {
		if next, ok := p.jobs[key]; running.Cancelable && (!ok || next.Step != running.Step) {
			running.cancel()
		}
	}
	for key, r := range rn.failed {
		if _, ok := p.jobs[key]; !ok && rn.running[key] == nil && p.Now.Sub(r.at) > longestPause {
			delete(rn.failed, key)
		}
	}
	for key, j := range p.jobs {
		if rn.running[key] != nil || ctx.Err() != nil {
			continue
		}
		if pause := rn.pause(key, j, p.Now); pause > 0 {
			next = min(next, pause)
			continue
		}
		rn.launch(ctx, key, &j)
	}
	return next
}

// pause returns a job's remaining backoff. The caller holds mu.
func (rn *Runner) pause(key string, j Job, now time.Time) time.Duration {
	r := rn.failed[key]
	if j.Urgent && r.step != j.Step {
		return 0
	}
	return r.at.Sub(now)
}

// launch runs a job. The caller holds mu.
func (rn *Runner) launch(ctx context.Context, key string, j *Job) {
	ctx, j.cancel = context.WithCancel(ctx)
	rn.running[key] = j
	rn.wg.Go(func() {
		began := rn.env.Now()
		err := rn.contain(ctx, j.Run)
		cancelled := ctx.Err() != nil
		j.cancel()
		rn.finish(key, j, began, err, cancelled)
	})
}

// deadlockTimeout is the time within which a pass must end after a job has panicked.
const deadlockTimeout = time.Minute

// contain calls run, and converts a panic into an error. A job that panics may leave a reconciler's
// mutex locked. The server would then keep its lease but reconcile nothing, so contain crashes the
// daemon unless another pass ends.
func (rn *Runner) contain(ctx context.Context, run func(context.Context) error) error {
	var result error
	failure := panics.Run(func() { result = run(ctx) })
	if failure == nil {
		return result
	}
	passed := rn.Passed()
	rn.Wake()
	select {
	case <-passed:
	case <-ctx.Done():
	case <-time.After(deadlockTimeout):
		panic(fmt.Errorf("the agent is deadlocked: %w", failure))
	}
	return failure
}

// finish records a job's result. A failed job is retried with increasing backoff.
func (rn *Runner) finish(key string, j *Job, began time.Time, err error, cancelled bool) {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	delete(rn.running, key)
	switch {
	case err == nil:
		delete(rn.failed, key)
	case errors.Is(err, ErrStale):
		// The step acted on a stale catalog view. Retry shortly, when the view has caught up.
		rn.failed[key] = retry{step: j.Step, at: rn.env.Now().Add(StaleRetryDelay)}
	case !cancelled:
		r := retry{step: j.Step, failures: rn.failed[key].failures + 1, err: err}
		now := rn.env.Now()
		r.at = now.Add(j.backoff(r.failures, now.Sub(began)))
		rn.failed[key] = r
		rn.env.Log.Warn("reconcile step failed; retrying", "object", key,
			"step", fieldlimit.Truncate(j.Step), "failures", r.failures, "err", fieldlimit.Truncate(err.Error()))
	}
	rn.Wake()
}

// Wake requests a pass. It takes no lock and never blocks.
func (rn *Runner) Wake() {
	select {
	case rn.wake <- struct{}{}:
	default:
	}
}

// Woken returns the channel on which the agent's loop receives requests for a pass.
func (rn *Runner) Woken() <-chan struct{} { return rn.wake }

// Go runs f in a goroutine that Wait waits for.
func (rn *Runner) Go(f func()) { rn.wg.Go(f) }

// Wait blocks until all jobs, and all goroutines started by Go, have returned.
func (rn *Runner) Wait() { rn.wg.Wait() }

// Passed returns a channel that is closed at the end of the next pass. To wait for a condition
// without missing a pass, call Passed before testing the condition.
func (rn *Runner) Passed() <-chan struct{} {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	return rn.passed
}

// Running reports whether a job with this key is running.
func (rn *Runner) Running(key string) bool {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	return rn.running[key] != nil
}

// LastError returns the error of the last job with this key, or nil if that job did not fail.
func (rn *Runner) LastError(key string) error {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	return rn.failed[key].err
}

// Count returns the number of running jobs, and the number of failed jobs that wait for a retry.
func (rn *Runner) Count() (running, waiting int) {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	now := rn.env.Now()
	for key, r := range rn.failed {
		if rn.running[key] == nil && now.Before(r.at) {
			waiting++
		}
	}
	return len(rn.running), waiting
}
