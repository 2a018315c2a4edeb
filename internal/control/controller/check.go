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
	// checkEvery is how often everything is planned in a small cluster.
	checkEvery = 10 * time.Second
	// checkShare bounds what that may take: one part in so many of the time.
	checkShare = 1000
	// syncTimeout bounds how long planning waits for a check.
	syncTimeout = 200 * time.Millisecond
)

// check plans for the whole catalog now and then, beside the planning of what has
// changed. It should never find anything: if it does, a rule depends on something that
// Planner does not know of, and what it wants would have waited for ever.
type check struct {
	log     *slog.Logger
	next    time.Time
	running sync.WaitGroup
	// found has what there seemed to be something to do for; nil while none runs.
	found chan finding
	// ahead: the leader has made changes that its view may not show yet. In such a view they seem to be missed.
	ahead bool
	// sync waits until the view has all that was written.
	sync func(context.Context) error
}

type finding struct {
	records map[catalog.Ref]struct{}
	took    time.Duration
}

// missed is what a planner has missed that has just found nothing to do. It begins the
// next check when it is time.
func (c *check) missed(ctx context.Context, p *Planner, s sight) []Action {
	if c.found == nil {
		if time.Now().After(c.next) {
			c.begin(s)
		}
		return nil
	}
	select {
	case f := <-c.found:
		if len(f.records) > 0 && c.ahead {
			ctx, cancel := context.WithTimeout(ctx, syncTimeout)
			defer cancel()
			c.ahead = c.sync(ctx) != nil
			c.found <- f // for the next sight
			return nil
		}
		c.found, c.next = nil, time.Now().Add(max(checkEvery, checkShare*f.took))
		if len(f.records) == 0 {
			return nil
		}
		// The catalog may have changed meanwhile: what is still to be done now was missed.
		actions := p.Plan(s.st, catalog.Changes{Refs: f.records}, s.now, s.seen)
		for i, a := range actions {
			if !a.OnlyNews {
				c.log.Error(MissedMessage, "change", a.Why, "record", a.subject)
				actions[i].Events = append(slices.Clone(a.Events), missedEvent(s.st.Cluster, a))
			}
		}
		return actions
	default:
		return nil
	}
}

func (c *check) begin(s sight) {
	found := make(chan finding, 1)
	c.found = found
	c.running.Go(func() {
		began := time.Now()
		records := map[catalog.Ref]struct{}{}
		for _, a := range Plan(s.st, s.now, s.seen, nil) {
			if !a.OnlyNews {
				records[a.subject] = struct{}{}
			}
		}
		found <- finding{records, time.Since(began)}
	})
}

// MissedMessage is what the log says of a change that only a check found.
const MissedMessage = "this was not planned when it should have been: please report it"

func missedEvent(c *argonv1.Cluster, a Action) *argonv1.Event {
	return &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_WARNING, Kind: "cluster", SubjectId: c.GetId(), SubjectName: c.GetName(),
		Reason: "plan-missed", Message: "found late, by a check of everything: " + a.Why + "; please report this",
	}
}
