package controller

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/host/panics"
)

const (
	// checkInterval is how often the controller of a small cluster runs a full check. The check
	// plans every catalog record, to verify that incremental planning of only the changed records
	// has missed nothing.
	checkInterval = 10 * time.Second
	// checkCostRatio limits the cost of the periodic check that plans the whole catalog. That check
	// may take at most 1/checkCostRatio of the elapsed time.
	checkCostRatio = 1000
	// syncTimeout limits how long the leader waits for its view to show its own writes. The leader
	// waits before it concludes that incremental planning has missed an action.
	syncTimeout = 200 * time.Millisecond
)

// check verifies incremental planning by periodically planning the whole catalog. This full plan
// should contain only untracked actions. Any other action indicates a bug: some planning rule depends on an input
// that Planner does not track, so incremental planning would never have produced that action.
type check struct {
	log     *slog.Logger
	guard   *quarantine.Guard
	next    time.Time
	running sync.WaitGroup
	// found receives the result of the full-catalog check: the records that appear to need an
	// action. The channel is nil while no check is running.
	found chan finding
	// ahead is true if the leader has committed changes that its view might not show yet. A check
	// against such a stale view would wrongly report those changes as missed.
	ahead bool
	// sync waits until the view reflects all committed writes.
	sync func(context.Context) error
}

type finding struct {
	records map[catalog.Ref]struct{}
	took    time.Duration
}

// missed returns the actions that the full-catalog check found and that incremental planning
// overlooked. Call it only after the planner p has found nothing to do. It also starts the next
// check when one is due.
func (c *check) missed(ctx context.Context, p *Planner, s planInput) []Action {
	if c.found == nil {
		if time.Now().After(c.next) {
			c.start(s)
		}
		return nil
	}
	select {
	case f := <-c.found:
		if len(f.records) > 0 && c.ahead {
			ctx, cancel := context.WithTimeout(ctx, syncTimeout)
			defer cancel()
			c.ahead = c.sync(ctx) != nil
			c.found <- f // put the result back, to retry with the next catalog state
			return nil
		}
		c.found, c.next = nil, time.Now().Add(max(checkInterval, checkCostRatio*f.took))
		if len(f.records) == 0 {
			return nil
		}
		// Plan the reported records again, because the catalog may have changed since the check. An
		// action counts as missed only if it is still needed.
		actions := p.Plan(s.st, catalog.Changes{Refs: f.records}, s.now, s.seen)
		for i, a := range actions {
			if !a.EventOnly && !a.untracked {
				c.log.Error(MissedMessage, "change", a.Why, "record", a.subject)
				actions[i].Events = append(slices.Clone(a.Events), missedEvent(s.st.Cluster, a))
			}
		}
		return actions
	default:
		return nil
	}
}

func (c *check) start(s planInput) {
	found := make(chan finding, 1)
	c.found = found
	c.running.Go(func() {
		began := time.Now()
		records := map[catalog.Ref]struct{}{}
		p := NewPlanner()
		p.guard = c.guard
		_ = panics.Run(func() { // A check that fails finds nothing.
			for _, a := range p.Plan(s.st, catalog.Changes{All: true}, s.now, s.seen) {
				if !a.EventOnly {
					records[a.subject] = struct{}{}
				}
			}
		})
		found <- finding{records, time.Since(began)}
	})
}

// MissedMessage is the log message for a change that only the full check found.
const MissedMessage = "incremental planning missed a change; please report this bug"

func missedEvent(c *argonv1.Cluster, a Action) *argonv1.Event {
	return &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_WARNING, Kind: "cluster", SubjectId: c.GetId(), SubjectName: c.GetName(),
		Reason: "plan-missed", Message: "change detected only by the periodic full check: " + a.Why + "; please report this bug",
	}
}
