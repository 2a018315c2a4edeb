package controller

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
)

// projectTimeLimit is how long one pass may spend on one project's apps, and on the removal of its workloads. The cost of
// either grows with the size of the project, and failovers wait for the end of the pass.
const projectTimeLimit = 100 * time.Millisecond

// account identifies the work on one project's records of one kind.
type account struct{ project, kind string }

// budget holds the time that each project has used (invariant C1).
type budget struct {
	// clock is nil if there is no limit.
	clock func() time.Time
	spent map[account]time.Duration
	// deadline is when the account of the current record runs out of time.
	deadline time.Time
	// deferred holds the records that this pass has left to the next one, by ID, and queued those of the previous pass.
	// Each value is a position in the queue.
	deferred, queued map[string]int
}

func (b *budget) beginPass() {
	b.spent, b.queued, b.deferred = map[account]time.Duration{}, b.deferred, map[string]int{}
}

// byWaitingTime moves the records that have been deferred the longest to the front.
func (b *budget) byWaitingTime(ids []string) {
	position := func(id string) int { return cmp.Or(b.queued[id], math.MaxInt) }
	slices.SortStableFunc(ids, func(x, y string) int { return cmp.Compare(position(x), position(y)) })
}

// exhausted reports whether the account of the current record has run out of time.
func (b *budget) exhausted() bool { return b.clock != nil && b.clock().After(b.deadline) }

// withinBudget calls plan for the record that is being planned, or defers the record if its project has no time left.
func (p *Planner) withinBudget(r record.Named, plan func()) {
	switch b, a := &p.budget, (account{r.GetMeta().GetProject(), p.subject.Kind}); {
	case b.clock == nil:
		plan()
	case b.spent[a] >= projectTimeLimit:
		b.deferred[p.subject.ID] = len(b.deferred) + 1
		p.wait()
	default:
		began := b.clock()
		b.deadline = began.Add(projectTimeLimit - b.spent[a])
		plan()
		b.spent[a] += b.clock().Sub(began)
	}
}
