package controller

import catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"

// This file spreads the work on a large app over several passes, so that the app cannot delay failovers.

const (
	// maxInstanceUpdates limits the instances of one app that a pass creates or updates.
	maxInstanceUpdates = 100
	// maxFailedAttempts is lower, because a failure recurs in every pass and can be expensive, such as the search
	// of an exhausted address pool.
	maxFailedAttempts = 5
)

// batch is the work of one pass on the instances of one app.
type batch struct {
	// updates counts the instances that the pass has tried to create or update.
	updates int
	// failures counts the attempts that have failed in this pass.
	failures int
	// incomplete is set if the pass has left an instance to a later pass.
	incomplete bool
	// problems holds the reasons why attempts have failed, by instance number. It is kept until a pass is complete,
	// so that an instance is retried only after all others have had their turn.
	problems map[uint32]string
}

// beginBatch starts the pass for an app, and returns the function that ends it.
func (p *Planner) beginBatch(app *catalogv1.App) (end func()) {
	id := app.GetMeta().GetId()
	p.batch = batch{problems: p.instanceProblems[id]}
	delete(p.instanceProblems, id)
	return func() {
		if p.batch.incomplete {
			p.instanceProblems[id] = p.batch.problems
		}
	}
}

// attempt calls plan to create or update an instance, unless that is left to a later pass. It returns the reason
// why the instance's last attempt has failed, or "".
func (p *Planner) attempt(number uint32, plan func() (problem string)) string {
	switch {
	case p.batch.problems[number] != "":
		p.wait()
	case p.batch.updates >= maxInstanceUpdates, p.batch.failures >= maxFailedAttempts,
		p.batch.updates+p.batch.failures > 0 && p.budget.exhausted():
		p.wait()
		p.batch.incomplete = true
	default:
		if problem := plan(); problem != "" {
			if p.batch.problems == nil {
				p.batch.problems = map[uint32]string{}
			}
			p.batch.problems[number] = problem
			p.batch.failures++
		}
	}
	return p.batch.problems[number]
}
