package controller

import (
	"cmp"
	"math"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
)

// projectTimeLimit is how long one pass may spend on the apps of a project. The cost of planning an app grows with
// the size of its project, and failovers wait for the end of the pass.
const projectTimeLimit = 100 * time.Millisecond

// appBudget defers a project's remaining apps to the next pass once the project has used up its time (invariant C1).
type appBudget struct {
	// clock is nil if there is no limit.
	clock func() time.Time
	// spent holds the time used in this pass, by project.
	spent map[string]time.Duration
	// deadline is when the project of the current app runs out of time.
	deadline time.Time
	// deferred holds the apps that this pass has deferred, by ID, and queued those of the previous pass. Each value is a
	// position in the queue.
	deferred, queued map[string]int
}

// beginPass moves the apps that have waited longest to the front of ids.
func (b *appBudget) beginPass(ids []string) {
	b.spent, b.queued, b.deferred = map[string]time.Duration{}, b.deferred, map[string]int{}
	position := func(id string) int { return cmp.Or(b.queued[id], math.MaxInt) }
	slices.SortStableFunc(ids, func(x, y string) int { return cmp.Compare(position(x), position(y)) })
}

// spend calls plan, unless the app must be deferred. It reports whether it did.
func (b *appBudget) spend(app *catalogv1.App, plan func()) bool {
	if b.clock == nil {
		plan()
		return true
	}
	project := app.GetMeta().GetProject()
	if b.spent[project] >= projectTimeLimit {
		b.deferred[app.GetMeta().GetId()] = len(b.deferred) + 1
		return false
	}
	began := b.clock()
	b.deadline = began.Add(projectTimeLimit - b.spent[project])
	plan()
	b.spent[project] += b.clock().Sub(began)
	return true
}

// exhausted reports whether the project of the current app has run out of time.
func (b *appBudget) exhausted() bool { return b.clock != nil && b.clock().After(b.deadline) }

// appWithinBudget plans an app now or in a later pass.
func (p *Planner) appWithinBudget(app *catalogv1.App) {
	if !p.budget.spend(app, func() { p.app(app) }) {
		p.wait()
	}
}
