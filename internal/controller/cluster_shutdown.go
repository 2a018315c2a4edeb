package controller

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/schedule/clustershutdown"
)

// shutdownPollInterval is the time between two checks of a shutdown in progress. A check reads every
// machine, so it is not triggered by each change.
const shutdownPollInterval = 200 * time.Millisecond

// ShutdownLeader advances a cluster shutdown. All fields are required.
type ShutdownLeader struct {
	ServerID string
	Store    *catalog.Store
	// View must be running and hold the whole catalog.
	View *catalog.View
	// Now must be monotonic. The timestamp in the record is never compared with it.
	Now func() time.Time
	Log *slog.Logger
}

// Run advances shutdowns until ctx is done, and returns ctx.Err(). A new leader restarts the
// timeout of the current step.
func (l ShutdownLeader) Run(ctx context.Context) error {
	var clock clustershutdown.StepClock
	for {
		changed := l.View.Changed()
		st := l.View.State()
		if st == nil || st.Cluster.GetShutdown() == nil {
			select {
			case <-changed:
				continue
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		if err := l.advance(ctx, st, clock.Elapsed(st, l.Now())); err != nil && ctx.Err() == nil {
			l.Log.Warn("failed to advance the cluster shutdown; retrying", "err", err)
		}
		if err := backoff.Sleep(ctx, shutdownPollInterval); err != nil {
			return ctx.Err()
		}
	}
}

// advance writes the shutdown's next step, unless the record has changed since st was read.
func (l ShutdownLeader) advance(ctx context.Context, st *catalog.State, waited time.Duration) error {
	from, to := st.Cluster.GetShutdown(), clustershutdown.Next(st, waited)
	if proto.Equal(from, to) {
		return nil
	}
	ctx, cancel := l.Store.WithTimeout(ctx)
	defer cancel()
	current := false
	_, err := l.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if current = proto.Equal(c.GetShutdown(), from); current {
			c.Shutdown = to
		}
	})
	if err != nil {
		return fmt.Errorf("update the cluster record: %w", err)
	}
	if !current || from.GetPhase() == to.GetPhase() {
		return nil
	}
	var e *argonv1.Event
	switch to.GetPhase() {
	case record.ShutdownStopped:
		e = clustershutdown.Event(st.Cluster, "cluster-shutdown-completed", "all workloads on reachable servers have stopped")
	case record.ShutdownStarting:
		e = clustershutdown.Event(st.Cluster, "cluster-shutdown-ended", "servers have restarted; starting workloads by priority")
	default:
		return nil
	}
	e.ServerId = l.ServerID
	if err := l.Store.Events.Append(ctx, e); err != nil {
		return fmt.Errorf("record event %s: %w", e.GetReason(), err)
	}
	return nil
}
