package notify

import (
	"cmp"
	"context"
	"maps"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/notifiers/sender"
)

const (
	// interval is the time between two evaluations of the warnings.
	interval      = 10 * time.Second
	maxRetryPause = 5 * time.Minute
)

// Leader sends the notifications of a cluster. Only the cluster's leader runs it.
type Leader struct {
	Env      *resource.Env
	Warnings func(context.Context, *resource.Env) []apiview.Warning
}

// delivery is the state of one notifier. It is ahead of the notifier's record while the catalog
// cannot be written, so a failed write does not repeat a message.
type delivery struct {
	tracker
	lastSent *timestamppb.Timestamp
	problem  string
	unsaved  bool

	failures int
	retryAt  time.Time
	// change is the latest change by a user, which ends the backoff.
	change *argonv1.Change
}

// Run sends notifications until ctx is done. It sets no timer while there are no notifiers.
func (l Leader) Run(ctx context.Context) error {
	deliveries := map[string]*delivery{}
	for {
		changed := l.Env.View.ChangedAmong(catalog.KindNotifier)
		var tick <-chan time.Time
		if l.Env.View.State().Notifiers.Len() > 0 {
			l.pass(ctx, deliveries)
			changed, tick = nil, time.After(interval)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-tick:
		}
	}
}

func (l Leader) pass(ctx context.Context, deliveries map[string]*delivery) {
	st, err := l.Env.CurrentState(ctx)
	if err != nil {
		return // Without quorum, the warnings are stale and another server may be the leader.
	}
	current := problems{}
	current.add(l.Warnings(ctx, l.Env))
	maps.DeleteFunc(deliveries, func(id string, _ *delivery) bool { return !st.Notifiers.Has(id) })
	var wg sync.WaitGroup
	for id, n := range st.Notifiers.All() {
		d := cmp.Or(deliveries[id], &delivery{
			tracker: tracker{open: n.GetOpenIncidents()}, lastSent: n.GetLastSent(), problem: n.GetProblem(),
		})
		deliveries[id] = d
		wg.Go(func() {
			if l.deliver(ctx, st, n, d, current); d.unsaved {
				l.save(ctx, n, d)
			}
		})
	}
	wg.Wait()
}

// deliver sends all changes that are due in one message.
func (l Leader) deliver(ctx context.Context, st *catalog.State, n *catalogv1.Notifier, d *delivery, current problems) {
	now := l.Env.Now()
	if change := n.GetMeta().GetLastChange(); !proto.Equal(change, d.change) {
		d.change, d.failures, d.retryAt = change, 0, time.Time{}
	}
	firing, resolved := d.observe(now, current, n.GetSpec().GetDelay().AsDuration())
	if len(firing)+len(resolved) == 0 || now.Before(d.retryAt) {
		return
	}
	switch err := panics.Catch(func() error { return sender.Send(ctx, l.Env, st, n, firing, resolved) }); {
	case err == nil:
		d.reported(firing, resolved)
		d.lastSent, d.problem, d.failures, d.unsaved = timestamppb.New(now), "", 0, true
	case ctx.Err() == nil:
		l.Env.Log.Warn("failed to send notification", "notifier", n.GetMeta().GetName(), "err", err)
		d.failures++
		d.retryAt = now.Add(backoff.Exponential{Initial: interval, Max: maxRetryPause}.After(d.failures))
		d.problem, d.unsaved = fieldlimit.Truncate(err.Error()), true
	}
}

func (l Leader) save(ctx context.Context, n *catalogv1.Notifier, d *delivery) {
	// Finish the write even if this server steps down, or the next leader would repeat the message.
	ctx, cancel := l.Env.Store.WithTimeout(context.WithoutCancel(ctx))
	defer cancel()
	_, err := l.Env.Store.Notifiers.Update(ctx, n.GetMeta().GetId(), func(n *catalogv1.Notifier) error {
		n.OpenIncidents, n.LastSent, n.Problem = d.open, d.lastSent, d.problem
		return nil
	})
	if d.unsaved = err != nil; d.unsaved {
		l.Env.Log.Warn("failed to record notification", "notifier", n.GetMeta().GetName(), "err", err)
	}
}
