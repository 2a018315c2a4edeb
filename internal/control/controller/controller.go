// Package controller holds the loops that only the elected leader runs: it
// places machines, moves those of lost servers, replaces lost replicas and
// image copies, finishes removals, and has volumes scrubbed now and then.
//
// What lives here: Plan, a pure function from the catalog to changes of it,
// and Run, the thin loop that makes those changes by compare-and-swap. What
// must not: what is next about a workload's place (workload), the choice of a server
// (placement), anything that touches guests, volumes or disks (agent).
//
// A plan made from old records does no harm: each action names the revisions
// it was made from and changes nothing if one of them is no longer true. So
// two leaders at once, a leader that was frozen for minutes, or one that dies
// between any two actions leave nothing half done.
package controller

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
)

// Options are what a leader works with.
type Options struct {
	// ServerID is the leader's; events carry it.
	ServerID string
	Store    *catalog.Store
	// Observer is of the same catalog, and runs for as long as this server does.
	Observer *Observer
	// Tick bounds how long something waits that only time brings about, such
	// as the end of a grace time. 0: a second.
	Tick time.Duration
	// Planned is told how long each plan took to make. May be nil.
	Planned func(time.Duration)
	Log     *slog.Logger
}

// planSlice is how many records a plan takes from the backlog, and slicePause the time until the next.
const (
	planSlice  = 2000
	slicePause = 20 * time.Millisecond
)

// Run plans and acts until ctx ends, whose error it returns. Call it only
// while this server is the elected leader.
func Run(ctx context.Context, o Options) error {
	if o.Tick == 0 {
		o.Tick = time.Second
	}
	if o.Planned == nil {
		o.Planned = func(time.Duration) {}
	}
	tick := time.NewTicker(o.Tick)
	defer tick.Stop()
	p, c := NewPlanner(), &check{log: o.Log, sync: o.Observer.view.Sync}
	p.slice = planSlice
	defer c.running.Wait()
	for {
		changed := o.Observer.view.Changed()
		if s := o.Observer.take(); s.st != nil {
			began := time.Now()
			plan := p.Plan(s.st, s.changes, s.now, s.seen)
			took := time.Since(began)
			if o.Planned(took); c.next.IsZero() { // a new leader plans everything anyway
				c.next = began.Add(checkShare * took)
			}
			if len(p.backlog) == 0 && !changes(plan) {
				if plan = append(plan, c.missed(ctx, p, s)...); len(plan) == 0 {
					plan = p.Balance()
				}
			}
			c.ahead = c.ahead || changes(plan)
			if err := o.act(ctx, p, plan); err != nil {
				o.Log.Warn("the catalog did not take a change; it is planned again", "err", err)
			}
		}
		var more <-chan time.Time
		if len(p.backlog) > 0 {
			changed, more = nil, time.After(slicePause)
		}
		select {
		case <-more:
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-tick.C:
		}
	}
}

// changes reports whether a plan changes a record.
func changes(plan []Action) bool {
	return slices.ContainsFunc(plan, func(a Action) bool { return !a.OnlyNews })
}
