package reconcile

import (
	"context"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/panics"
)

// Plan holds the inputs of one pass and collects the jobs that the reconcilers want to run.
// Its fields and methods are valid between Begin and End, on the goroutine of the pass.
type Plan struct {
	// State is the catalog state that the pass reconciles against.
	State *catalog.State
	// Now is the time at which the pass began.
	Now time.Time
	// Allowed reports whether reconcilers may start guests and attach volumes in this pass. It is
	// true if two conditions held when the pass began: this server held its lease, and State had
	// been read after that lease was granted.
	Allowed bool

	runner *Runner
	jobs   map[string]Job
}

// NewPlan returns an empty plan. It takes no lock.
func (rn *Runner) NewPlan() *Plan { return &Plan{runner: rn, jobs: map[string]Job{}} }

// Begin locks the Runner until End, so that no job finishes during the pass. Otherwise a job that
// finished between planning and Execute would be started a second time. Begin reads the clock and
// calls the allowed callback only after it has the lock, because the lease may expire while the
// pass waits for locks.
func (p *Plan) Begin(st *catalog.State, allowed func(revision int64) bool) {
	p.runner.mu.Lock()
	p.State, p.Now, p.Allowed = st, p.runner.env.Now(), allowed(st.Revision)
}

// Add plans a job. The key names the object that the job works on.
func (p *Plan) Add(key string, j Job) { p.jobs[key] = j }

// Object calls plan, which plans the jobs of one record. If plan panics, the record gets an event
// and is not planned again until its backoff has passed. Until then, Object returns the panic as an
// error.
func (p *Plan) Object(kind, id string, plan func()) error {
	key := "plan/" + kind + "/" + id
	last := p.runner.failed[key]
	if p.Now.Before(last.at) {
		return last.err
	}
	err := panics.Run(plan)
	if err == nil {
		return nil
	}
	p.runner.failed[key] = retry{failures: last.failures + 1, at: p.Now.Add(Pause(last.failures + 1)), err: err}
	if meta := p.State.Meta(catalog.Ref{Kind: kind, ID: id}); meta != nil && last.failures == 0 {
		event := record.InternalErrorEvent(kind, meta, err.Error())
		p.Add("event/"+key, Job{Step: "report", Run: func(ctx context.Context) error {
			p.runner.env.Emit(ctx, event)
			return nil
		}})
	}
	return err
}

// Running returns the running job with this key, or nil. The caller must not modify the job.
func (p *Plan) Running(key string) *Job { return p.runner.running[key] }

// Failure returns the retry time and the error of the last job with this key. The error is nil if
// that job did not fail.
func (p *Plan) Failure(key string) (retryAt time.Time, err error) {
	r := p.runner.failed[key]
	return r.at, r.err
}

// ResetBackoff discards the failures recorded for a key.
func (p *Plan) ResetBackoff(key string) { delete(p.runner.failed, key) }

// Execute starts the planned jobs and cancels the cancelable jobs that are no longer planned. It
// returns the time until the next pass is due.
func (p *Plan) Execute(ctx context.Context) time.Duration { return p.runner.execute(ctx, p) }

// End wakes the goroutines that wait for the pass, and unlocks the Runner.
func (p *Plan) End() {
	close(p.runner.passed)
	p.runner.passed = make(chan struct{})
	p.runner.mu.Unlock()
}
