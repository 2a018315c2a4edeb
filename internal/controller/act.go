package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/panics"
)

// This file applies the controller's planned actions to the catalog. Actions that share no record
// are batched into one transaction. Batching is needed because the loss of many servers produces
// thousands of actions at once, and every transaction waits for a disk write.

const (
	// actionsPerTxn is the maximum number of actions in one transaction, and maxConcurrentTxns is
	// the maximum number of transactions in flight.
	actionsPerTxn     = 64
	maxConcurrentTxns = 8
)

// act applies actions to the catalog. It commits all changes before it appends any events, so that
// writing one machine's events does not delay another machine's change.
func (o Options) act(ctx context.Context, p *Planner, actions []Action) error {
	var done []Action
	var failed error
	for _, round := range rounds(actions) {
		if failed != nil {
			p.Failed(round...)
			continue
		}
		var made []Action
		made, failed = o.applyRound(ctx, p, round)
		done = append(done, made...)
	}
	if err := o.appendEvents(ctx, done); err != nil {
		p.Failed(done...)
		return errors.Join(failed, err)
	}
	for _, a := range done {
		p.Done(a)
	}
	return failed
}

// rounds partitions actions into groups, called rounds, that are committed one after the other. No
// two actions in a round change the same record. Actions that do change the same record keep their
// relative order.
func rounds(actions []Action) (all [][]Action) {
	next := map[string]int{} // by record ID: the first round that does not yet use the record
	for _, a := range actions {
		round := 0
		var ids []string
		for _, r := range slices.Concat(a.Create, a.Put, a.Delete) {
			ids = append(ids, idOf(r))
		}
		if a.serialize { // In one transaction, two such actions would not conflict.
			ids = append(ids, "serialized")
		}
		for _, id := range ids {
			round = max(round, next[id])
		}
		for _, id := range ids {
			next[id] = round + 1
		}
		if round == len(all) {
			all = append(all, nil)
		}
		all[round] = append(all[round], a)
	}
	return all
}

func idOf(r proto.Message) string {
	if head, ok := r.(interface{ GetMeta() *argonv1.Meta }); ok {
		return head.GetMeta().GetId()
	}
	return ""
}

// applyRound commits a group of actions that share no record, and returns the actions that
// succeeded. It reports the other actions to the planner as failed.
func (o Options) applyRound(ctx context.Context, p *Planner, round []Action) (made []Action, err error) {
	var mu sync.Mutex
	var g errgroup.Group // a failed batch does not cancel the others
	g.SetLimit(maxConcurrentTxns)
	for some := range slices.Chunk(round, actionsPerTxn) {
		g.Go(func() error {
			done, left, err := o.change(ctx, some)
			mu.Lock()
			defer mu.Unlock()
			made = append(made, done...)
			p.Failed(left...)
			return err
		})
	}
	err = g.Wait()
	return made, err
}

// change commits actions. It returns the applied and the unapplied actions as separate lists. An
// action is not applied if its record was modified concurrently. The controller's next pass then
// plans again with the new record.
func (o Options) change(ctx context.Context, actions []Action) (done, left []Action, err error) {
	switch err := panics.Catch(func() error { return o.commit(ctx, actions...) }); {
	case err == nil:
		return o.clear(ctx, actions)
	case len(actions) > 1 && !catalog.Unavailable(err) && ctx.Err() == nil:
		// One action has caused the whole transaction to fail. Split the batch in half to find that
		// action. This takes a fifth as many transactions as committing each action individually.
		first, second := actions[:len(actions)/2], actions[len(actions)/2:]
		if done, left, err = o.change(ctx, first); err != nil {
			return done, slices.Concat(left, second), err
		}
		moreDone, moreLeft, err := o.change(ctx, second)
		return slices.Concat(done, moreDone), slices.Concat(left, moreLeft), err
	case errors.Is(err, catalog.ErrFull): // changes that do not grow the catalog still proceed
		o.Log.Debug("catalog is full; skipping change", "change", actions[0].Why, "err", err)
	case errors.Is(err, catalog.ErrConflict), errors.Is(err, catalog.ErrNotFound), errors.Is(err, catalog.ErrExists):
		o.Log.Debug("change conflicts with a concurrent update", "change", actions[0].Why)
	case !catalog.Unavailable(err) && !errors.Is(err, catalog.ErrIndeterminate) && ctx.Err() == nil:
		// One invalid record must not delay the failover of others.
		o.Log.Error("the catalog rejected a change", "change", actions[0].Why, "err", err)
	default:
		return nil, actions, fmt.Errorf("%s: %w", actions[0].Why, err)
	}
	return nil, actions, nil
}

func (o Options) commit(ctx context.Context, actions ...Action) error {
	txn := o.Store.TxnOn(actions[0].base).AllowRebinding()
	for _, a := range actions {
		for _, rec := range a.Create {
			txn.Create(rec)
			if v, ok := rec.(*catalogv1.Volume); ok && a.base != nil { // The project may have started to require encryption.
				txn.RequireProject(a.base.InProjectOf(v))
			}
		}
		for _, rec := range a.Put {
			if m, ok := rec.(*catalogv1.Machine); ok && a.replaced != nil && m.GetMeta().GetId() == a.replaced.GetMeta().GetId() {
				txn.PutMachine(m, a.replaced)
			} else {
				txn.Put(rec)
			}
		}
		for _, rec := range a.Touch {
			txn.Touch(rec)
		}
		for _, rec := range a.Delete {
			txn.Delete(rec)
		}
		if a.serialize {
			txn.Serialize(a.base.Revision)
		}
		for id, revision := range a.lostServers {
			txn.WhileLost(id, revision)
		}
	}
	return txn.Commit(ctx)
}

// clear performs the follow-up steps of committed actions. These are the steps outside an action's
// transaction, such as deleting a volume's status. It returns the actions whose steps all
// succeeded, and separately the actions for which a step failed.
func (o Options) clear(ctx context.Context, actions []Action) (done, left []Action, failed error) {
	for _, a := range actions {
		var err error
		switch {
		case a.ClearStatus == "" && a.ClearUsage == "" && !a.Balanced:
		case failed != nil: // skip the remaining actions after a failure, because each would block just as long
			err = failed
		default:
			err = o.clearFor(ctx, a)
		}
		if err != nil {
			left, failed = append(left, a), cmp.Or(failed, fmt.Errorf("%s: %w", a.Why, err))
			continue
		}
		if done = append(done, a); !a.EventOnly {
			o.Log.Info(a.Why)
		}
	}
	return done, left, failed
}

func (o Options) clearFor(ctx context.Context, a Action) (err error) {
	if a.ClearStatus != "" {
		err = o.Store.DeleteVolumeStatus(ctx, a.ClearStatus)
	}
	if err == nil && a.ClearUsage != "" {
		err = o.Store.DeleteUsage(ctx, a.ClearUsage)
	}
	if err == nil && a.Balanced {
		_, err = o.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) { c.RebalanceRequested = nil })
	}
	return err
}

// appendEvents appends the actions' events to the event log.
func (o Options) appendEvents(ctx context.Context, actions []Action) error {
	last := map[string]map[string]string{} // by kind and name: the reason of the latest event
	var events []*argonv1.Event
	for _, a := range actions {
		for _, e := range a.Events {
			if a.EventOnly {
				if last[e.GetKind()] == nil {
					told, err := o.lastEventReasons(ctx, e.GetKind())
					if err != nil {
						return err
					}
					last[e.GetKind()] = told
				}
				if last[e.GetKind()][e.GetSubjectName()] == e.GetReason() {
					continue
				}
			}
			e.ServerId = o.ServerID
			events = append(events, e)
		}
	}
	if err := o.Store.Events.Append(ctx, events...); err != nil {
		return fmt.Errorf("append events: %w", err)
	}
	return nil
}

// lastEventReasons returns the reason of the latest event for each object of a kind, by name. A new
// leader uses it to avoid repeating events that the previous leader emitted.
func (o Options) lastEventReasons(ctx context.Context, kind string) (map[string]string, error) {
	events, err := o.Store.Events.List(ctx, 0, catalog.EventFilter{Kind: kind})
	if err != nil {
		return nil, fmt.Errorf("list %s events: %w", kind, err)
	}
	last := map[string]string{}
	for _, e := range events {
		last[e.GetSubjectName()] = e.GetReason()
	}
	return last, nil
}
