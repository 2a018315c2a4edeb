package reconcile

import (
	"context"
	"errors"
	"sync"
	"time"
)

// Runner executes the jobs that passes plan, at most one at a time for each key. Its methods are safe
// for concurrent use, but a pass may call only Wake and Go. It uses its Plan for the rest.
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
	return &Runner{env: env, wake: make(chan struct{}, 1), running: map[string]*Job{}, failed: map[string]retry{}, passed: make(chan struct{})}
}

// Job is a step of one object. Two of the same key never run at once.
type Job struct {
	// Step names what is done; a running job whose object has another next
	// step by now is cancelled, if it can be.
	Step string
	// Waits: it may wait for long and can be cancelled.
	Waits bool
	// Urgent: that another step of the object has failed is no reason to wait.
	Urgent bool
	Run    func(context.Context) error
	cancel context.CancelFunc
}

// retry remembers the failures in a row of a key's jobs, and the last one's step.
type retry struct {
	step     string
	failures int
	at       time.Time
	err      error
}

// carryOut starts the planned jobs that do not run yet, and cancels those that
// run and are not planned any more. It returns after what time the first one
// that pauses is due.
func (rn *Runner) carryOut(ctx context.Context, p *Plan) time.Duration {
	next := rn.env.Tick
	for key, running := range rn.running {
		if next, ok := p.jobs[key]; running.Waits && (!ok || next.Step != running.Step) {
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

// pause is for how long a job still waits after what has failed before it. The
// caller holds mu.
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
		err := j.Run(ctx)
		cancelled := ctx.Err() != nil
		j.cancel()
		rn.finish(key, j.Step, err, cancelled)
	})
}

// finish notes how a job ended. A failed one is tried again after a pause that
// grows.
func (rn *Runner) finish(key, step string, err error, cancelled bool) {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	delete(rn.running, key)
	switch {
	case err == nil:
		delete(rn.failed, key)
	case errors.Is(err, ErrOvertaken):
		// The view will show the change soon.
		rn.failed[key] = retry{step: step, at: rn.env.Now().Add(OvertakenPause)}
	case !cancelled:
		r := retry{step: step, failures: rn.failed[key].failures + 1, err: err}
		r.at = rn.env.Now().Add(Pause(r.failures))
		rn.failed[key] = r
		rn.env.Log.Warn("a step failed; it is tried again", "object", key, "step", Sanitize(step), "failures", r.failures, "err", Sanitize(err.Error()))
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
