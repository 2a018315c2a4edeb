// Package quarantine keeps one bad record from stopping the leader (docs/decisions/0108).
//
// The leader's loops make each decision about a record through a Guard. If the decision panics or
// never returns, the Guard quarantines the record: it skips the record until a backoff has passed
// or a user has changed it. The faults are stored in the cluster record, for the next leader and for
// the cluster's status.
//
// The package contains no rules about any kind of record.
package quarantine

import (
	"log/slog"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/panics"
)

// Options holds the dependencies of a Guard.
type Options struct {
	Store Store
	// State returns the latest state of the whole catalog.
	State func() *catalog.State
	// Emit records an event. It must not block.
	Emit func(*argonv1.Event)
	// Inject, if set, is called at the start of each decision. Tests inject faults with it.
	Inject func(*catalog.State, catalog.Ref)
	Log    *slog.Logger
}

// Guard holds the faults during one term of a leader. It is safe for concurrent use.
//
// Do and Watch also accept a nil Guard, which recovers from nothing. Tests and simulations use it.
type Guard struct {
	opts Options

	mu      sync.Mutex
	faults  map[catalog.Ref]fault
	running map[*step]struct{}
}

type fault struct {
	// Fault is replaced, never modified.
	*argonv1.Fault
	retryAt time.Time
}

// step is a decision in progress.
type step struct {
	st      *catalog.State
	subject catalog.Ref
	// ticks counts the times that the watchdog has seen the step.
	ticks int
}

// Outcome is the result of Guard.Do.
type Outcome int

const (
	// Done means that the decision was made.
	Done Outcome = iota
	// Skipped means that the subject is quarantined. The caller must offer the decision again later.
	Skipped
	// Failed means that the decision panicked. The caller must also discard its partial results.
	Failed
)

// New returns a Guard that knows the faults that earlier leaders have recorded. Their backoff
// starts again, so that it does not depend on another server's clock.
func New(o Options) *Guard {
	g := &Guard{opts: o, faults: map[catalog.Ref]fault{}, running: map[*step]struct{}{}}
	for _, f := range o.State().Cluster.GetFaults() {
		g.remember(f)
	}
	return g
}

// Loop returns the subject that stands for work that belongs to no record.
func Loop(name string) catalog.Ref { return catalog.Ref{Kind: catalog.KindLoop, ID: name} }

// Do calls decide, unless the subject is quarantined. The function must not wait for I/O, because
// the watchdog would take that for a stall.
func (g *Guard) Do(st *catalog.State, subject catalog.Ref, decide func()) Outcome {
	if g.quarantined(st, subject) {
		return Skipped
	}
	if g == nil {
		decide()
		return Done
	}
	if err := panics.Run(func() { g.Watch(st, subject, decide) }); err != nil {
		g.fail(st, subject, &argonv1.Fault{Error: err.Error()})
		return Failed
	}
	return Done
}

// Watch calls decide under the watchdog. Unlike Do, it never skips the call and does not recover from
// a panic. It is for the work without which a loop cannot continue.
func (g *Guard) Watch(st *catalog.State, subject catalog.Ref, decide func()) {
	if g != nil {
		s := &step{st: st, subject: subject}
		g.locked(func() { g.running[s] = struct{}{} })
		defer g.locked(func() { delete(g.running, s) })
		if g.opts.Inject != nil {
			g.opts.Inject(st, subject)
		}
	}
	decide()
}

func (g *Guard) locked(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f()
}

func (g *Guard) quarantined(st *catalog.State, subject catalog.Ref) bool {
	if g == nil {
		return st.FaultOf(subject) != nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.faults) == 0 {
		return false
	}
	return g.failures(st, subject) > 0 || g.failures(st, projectOf(st, subject)) >= maxProjectStalls
}

// failures returns a subject's number of failures, or 0 if its backoff has ended. The caller must hold g.mu.
func (g *Guard) failures(st *catalog.State, subject catalog.Ref) uint32 {
	if f := g.faults[subject]; time.Now().Before(f.retryAt) && f.GetIntent() == st.Intent(subject) {
		return f.GetFailures()
	}
	return 0
}

// projectOf returns the project of a tenant's record. It returns the zero Ref for other subjects, and for the
// default project, in which cluster admins work.
func projectOf(st *catalog.State, subject catalog.Ref) catalog.Ref {
	key := st.Meta(subject).GetProject()
	if key == "" || st.ProjectByKey(key) == nil {
		return catalog.Ref{}
	}
	return catalog.Ref{Kind: catalog.KindProject, ID: st.ProjectByKey(key).GetMeta().GetId()}
}

// fail completes and records a fault. It returns the time of the next attempt.
func (g *Guard) fail(st *catalog.State, subject catalog.Ref, f *argonv1.Fault) time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()
	f.Kind, f.Id, f.Intent = subject.Kind, subject.ID, st.Intent(subject)
	f.Failures = g.faults[subject].GetFailures() + 1
	if f.GetFailures() == 1 {
		g.opts.Emit(event(st, f))
	}
	return g.remember(f)
}

func (g *Guard) remember(f *argonv1.Fault) (retryAt time.Time) {
	retryAt = time.Now().Add(backoffFor(f).After(int(f.GetFailures())))
	g.faults[subjectOf(f)] = fault{f, retryAt}
	return retryAt
}

func backoffFor(f *argonv1.Fault) backoff.Exponential {
	if f.GetStalled() { // Each attempt delays failovers and costs the leader a restart.
		return backoff.Exponential{Initial: time.Hour, Max: 24 * time.Hour}
	}
	return backoff.Exponential{Initial: 2 * time.Second, Max: time.Minute}
}

func subjectOf(f *argonv1.Fault) catalog.Ref { return catalog.Ref{Kind: f.GetKind(), ID: f.GetId()} }
