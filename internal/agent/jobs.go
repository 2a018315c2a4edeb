package agent

import (
	"context"
	"errors"
	"time"
)

// This file runs the steps that a pass has planned, one at a time for each object.

// jobs are the steps under way, and what has become of the last ones. The agent's mu
// guards them.
type jobs struct {
	running map[string]*job  // by object
	failed  map[string]retry // likewise
}

// job is a step of one object. Two of the same key never run at once.
type job struct {
	// step names what is done; a running job whose object has another next
	// step by now is cancelled, if it can be.
	step string
	// waits: it may wait for long and can be cancelled.
	waits bool
	// urgent: that another step of the object has failed is no reason to wait.
	urgent bool
	run    func(context.Context) error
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
func (a *Agent) carryOut(ctx context.Context, p *plan) time.Duration {
	next := a.Tick
	for key, running := range a.jobs.running {
		if next, ok := p.jobs[key]; running.waits && (!ok || next.step != running.step) {
			running.cancel()
		}
	}
	for key, r := range a.jobs.failed {
		if _, ok := p.jobs[key]; !ok && a.jobs.running[key] == nil && p.now.Sub(r.at) > longestPause {
			delete(a.jobs.failed, key)
		}
	}
	for key, j := range p.jobs {
		if a.jobs.running[key] != nil || ctx.Err() != nil {
			continue
		}
		if pause := a.pause(key, j, p.now); pause > 0 {
			next = min(next, pause)
			continue
		}
		a.launch(ctx, key, &j)
	}
	return next
}

// pause is for how long a job still waits after what has failed before it. The
// caller holds mu.
func (a *Agent) pause(key string, j job, now time.Time) time.Duration {
	r := a.jobs.failed[key]
	if j.urgent && r.step != j.step {
		return 0
	}
	return r.at.Sub(now)
}

// launch runs a job. The caller holds mu.
func (a *Agent) launch(ctx context.Context, key string, j *job) {
	ctx, j.cancel = context.WithCancel(ctx)
	a.jobs.running[key] = j
	a.wg.Go(func() {
		err := j.run(ctx)
		cancelled := ctx.Err() != nil
		j.cancel()
		a.finish(key, j.step, err, cancelled)
	})
}

// finish notes how a job ended. A failed one is tried again after a pause that
// grows.
func (a *Agent) finish(key, step string, err error, cancelled bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.jobs.running, key)
	switch {
	case err == nil:
		delete(a.jobs.failed, key)
	case errors.Is(err, ErrOvertaken):
		// The view will show the change soon.
		a.jobs.failed[key] = retry{step: step, at: a.Now().Add(overtakenPause)}
	case !cancelled:
		r := retry{step: step, failures: a.jobs.failed[key].failures + 1, err: err}
		r.at = a.Now().Add(Pause(r.failures))
		a.jobs.failed[key] = r
		a.Log.Warn("a step failed; it is tried again", "object", key, "step", sanitize(step), "failures", r.failures, "err", sanitize(err.Error()))
	}
	a.nudge()
}
