package controller

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

const (
	// checkInterval is how often a small cluster plans the whole catalog to verify that incremental
	// planning has missed nothing.
	checkInterval = 10 * time.Second
	// checkCostRatio limits the time spent on planning the whole catalog, as a check of incremental
	// planning, to 1/checkCostRatio of the elapsed time.
	checkCostRatio = 1000
	// syncTimeout bounds how long planning waits for the view to catch up with the leader's own
	// writes before it checks for missed actions.
	syncTimeout = 200 * time.Millisecond
)

// check periodically plans the whole catalog to verify incremental planning, and should never find
// anything to do. If it does, a planning rule depends on something that Planner does not track, and
// incremental planning would never have produced that action.
type check struct {
	log     *slog.Logger
	next    time.Time
	running sync.WaitGroup
	// found receives the records that appear to need action. It is nil while no check is running.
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

// missed returns the actions that incremental planning overlooked. Call it after p has found
// nothing to do. It starts the next check when one is due.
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
			if !a.EventOnly {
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
		for _, a := range Plan(s.st, s.now, s.seen, nil) {
			if !a.EventOnly {
				records[a.subject] = struct{}{}
			}
		}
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
