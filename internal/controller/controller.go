// Package controller implements the loops that run only on the elected leader. They place machines,
// fail over the machines of lost servers, replace lost replicas and image copies, complete
// removals, and schedule volume scrubs.
//
// Planner is a pure function from the catalog to a list of changes, and Run is a thin loop that
// applies those changes with compare-and-swap. The workload lifecycle belongs in package workload,
// server selection in package placement, and anything that touches guests, volumes or disks in
// package agent.
//
// A plan based on stale records is harmless: each action carries the revisions it was computed from
// and has no effect if any of them has changed, or if a server that it assumes to be lost has a
// lease again. Two concurrent leaders, a leader that was frozen for minutes, or a leader that dies
// between two actions therefore leave no partial changes.
package controller

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
)

// Options configures the leader's loop.
type Options struct {
	// ServerID is the leader's server ID. It is recorded in events.
	ServerID string
	Store    *catalog.Store
	// Observer watches the same catalog as Store and runs for the lifetime of this server.
	Observer *Observer
	// Guard quarantines the records that cannot be planned. If it is nil, a panic is not recovered.
	Guard *quarantine.Guard
	// Tick bounds the delay of time-triggered work, such as the end of a grace period. The default
	// is one second.
	Tick time.Duration
	// Planned is called with the time that each plan took to compute. It may be nil.
	Planned func(time.Duration)
	Log     *slog.Logger
}

// Name is the name of the controller among the leader's loops.
const Name = "controller"

// planSlice is the number of records that one controller pass takes from the backlog of unprocessed
// records. slicePause is the delay before the next pass takes more.
const (
	planSlice  = 2000
	slicePause = 20 * time.Millisecond
)

// Run plans and applies changes until ctx is done, and returns ctx.Err(). Call it only while this
// server is the elected leader.
func Run(ctx context.Context, o Options) error {
	if o.Tick == 0 {
		o.Tick = time.Second
	}
	if o.Planned == nil {
		o.Planned = func(time.Duration) {}
	}
	tick := time.NewTicker(o.Tick)
	defer tick.Stop()
	p, c := NewPlanner(), &check{log: o.Log, guard: o.Guard, sync: o.Observer.view.Sync}
	p.guard, p.queue.slice, p.budget.clock = o.Guard, planSlice, time.Now
	defer c.running.Wait()
	for {
		changed := o.Observer.view.Changed()
		if s := o.Observer.take(); s.st != nil {
			began := time.Now()
			var plan []Action
			o.Guard.Watch(s.st, quarantine.Loop(Name), func() { plan = p.Plan(s.st, s.changes, s.now, s.seen) })
			took := time.Since(began)
			o.Planned(took)
			if c.next.IsZero() {
				// Postpone the first check for missed changes, because a new leader plans every record anyway.
				c.next = began.Add(checkCostRatio * took)
			}
			if p.caughtUp() && !changes(plan) {
				if plan = append(plan, c.missed(ctx, p, s)...); len(plan) == 0 {
					plan = p.Balance()
				}
			}
			c.ahead = c.ahead || changes(plan)
			if err := o.act(ctx, p, plan); err != nil {
				o.Log.Warn("catalog update failed; replanning", "err", err)
			}
		}
		var more <-chan time.Time
		if len(p.queue.backlog) > 0 {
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
	return slices.ContainsFunc(plan, func(a Action) bool { return !a.EventOnly })
}
