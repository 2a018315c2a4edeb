// Package watch implements WatchCluster, the stream that keeps the web console up to date. The
// stream reads this server's cached view of the catalog, so it continues without quorum. See
// docs/decisions/0094.
package watch

import (
	"context"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource"
)

const (
	// flushInterval is the period over which changes are coalesced.
	flushInterval     = 200 * time.Millisecond
	heartbeatInterval = 2 * time.Second
	eventBacklog      = 100
	// pollInterval is the period of status checks, and of attempts to read the event log.
	pollInterval = time.Second
	// maxStatusAge covers the parts of the status that are not in the catalog, such as the leader.
	maxStatusAge = 15 * time.Second
	// silenceLimit is the time without a message from etcd after which quorum is in doubt.
	silenceLimit = 3 * time.Second
)

// Watcher implements WatchService.
type Watcher struct {
	Env *resource.Env
	// Status returns the cluster's status, redacted for the caller.
	Status func(context.Context) (*argonv1.StatusResponse, error)
	// Streams counts the open streams of each user.
	Streams *peerlimit.Counter
}

// WatchCluster sends every object that the caller may read, and then every change.
func (w Watcher) WatchCluster(ctx context.Context, _ *argonv1.WatchClusterRequest, to resource.Sender[response]) error {
	end, err := w.Env.BeginWatch(ctx, w.Streams)
	if err != nil {
		return err
	}
	defer end()

	changed := w.Env.View.Changed()
	status, err := w.status(ctx)
	if err != nil {
		return err
	}
	statuses, events := make(chan *argonv1.StatusResponse, 1), make(chan *argonv1.Event, 10*eventBacklog)
	statuses <- status

	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	wg.Go(func() { cancel(panics.Run(func() { w.followStatus(ctx, status, changed, statuses) })) })
	wg.Go(func() { cancel(panics.Run(func() { w.followEvents(ctx, events) })) })
	return w.stream(ctx, to, statuses, events)
}

// stream sends the accumulated changes periodically. A slow client skips intermediate states.
func (w Watcher) stream(
	ctx context.Context, to resource.Sender[response], statuses <-chan *argonv1.StatusResponse,
	events <-chan *argonv1.Event,
) error {
	feed, d := w.Env.View.Feed(), newDiffer(time.Now)
	defer feed.Close()
	var lastSent time.Time
	for ok := true; ok; ok = backoff.Sleep(ctx, flushInterval) == nil {
		st, changes := feed.Take()
		res := d.diff(newViewer(st, resource.RightsOf(ctx, st)), changes)
		res.Synced = lastSent.IsZero()
		if len(statuses) > 0 {
			res.Status = <-statuses
		}
		for range len(events) {
			res.Events = append(res.Events, <-events)
		}
		if time.Since(lastSent) < heartbeatInterval && proto.Size(res) == 0 {
			continue
		}
		for _, batch := range split(res) {
			if err := to.Send(batch); err != nil {
				return err
			}
		}
		lastSent = time.Now()
	}
	return ctx.Err()
}

func (w Watcher) status(ctx context.Context) (*argonv1.StatusResponse, error) {
	status, err := w.Status(ctx)
	if err != nil {
		return nil, err
	}
	status.Servers, status.Stores = nil, nil
	return status, nil
}

// followStatus delivers each new status. It has its own goroutine because reading the status blocks
// for seconds without quorum, which must not delay heartbeats.
func (w Watcher) followStatus(
	ctx context.Context, last *argonv1.StatusResponse, changed <-chan struct{}, out chan<- *argonv1.StatusResponse,
) {
	read, rested := time.Now(), time.Now()
	for backoff.Sleep(ctx, pollInterval) == nil {
		silent := w.Env.View.Behind() > silenceLimit
		quorumChanged := silent != (last.GetState() == argonv1.ClusterState_CLUSTER_STATE_NO_QUORUM)
		catalogChanged := changed != w.Env.View.Changed() && time.Now().After(rested)
		if !quorumChanged && !catalogChanged && time.Since(read) < maxStatusAge {
			continue
		}
		changed, read = w.Env.View.Changed(), time.Now()
		status, err := w.status(ctx)
		rested = resource.NextScan(read, time.Now())
		if err == nil && !proto.Equal(status, last) && deliver(ctx, out, status) == nil {
			last = status
		}
	}
}

// followEvents delivers the latest events, and then every new event.
func (w Watcher) followEvents(ctx context.Context, out chan<- *argonv1.Event) {
	filter := catalog.EventFilter{Visible: func(e *argonv1.Event) bool {
		st := w.Env.View.State()
		return resource.RightsOf(ctx, st).ReadsEvent(st, e) // A2
	}}
	// Starting the watch requires quorum. Once started, the watch survives outages.
	for ok := true; ok; ok = backoff.Sleep(ctx, pollInterval) == nil {
		err := w.Env.Store.Events.Watch(ctx, eventBacklog, filter, nil, func(e *argonv1.Event) error { return deliver(ctx, out, e) })
		w.Env.Log.Debug("event watch ended", "err", err)
	}
}

func deliver[T any](ctx context.Context, out chan<- T, v T) error {
	select {
	case out <- v:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
