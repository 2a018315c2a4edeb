package resource

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file implements watches, which send the state of an object to the caller whenever it
// changes.

const (
	// MaxWatches is the number of watches of whole kinds that one user can have open on one server.
	MaxWatches = 16
	// watchThrottle is the minimum interval between two evaluations of a watch.
	watchThrottle = 50 * time.Millisecond
	// quorumCheckInterval is how long a watch waits without changes before it checks that there is
	// still a quorum.
	quorumCheckInterval = 5 * time.Second
)

// BeginWatch counts a watch toward the caller's limit until end is called.
func (env *Env) BeginWatch(ctx context.Context, open *peerlimit.Counter) (end func(), err error) {
	user := env.CallerName(ctx)
	if !open.Acquire(user, 1, MaxWatches) {
		const advice = "close some console tabs or other clients"
		return nil, Errorf(ReasonTooMany, "%s already has %d open watch streams: %s", user, MaxWatches, advice)
	}
	return func() { open.Release(user, 1) }, nil
}

// Watch calls the show callback to build a response, sends the response, and sends a new one
// whenever the result changes. It returns any error from either callback.
func Watch[V proto.Message](ctx context.Context, env *Env, show func(*catalog.State) (V, error), send func(V) error) error {
	st, err := env.CurrentState(ctx)
	if err != nil {
		return err
	}
	var shown V
	for first := true; ; first = false {
		changed := env.View.Changed()
		if newer := env.CachedState(ctx); newer.Revision > st.Revision {
			st = newer
		}
		if err := checkPins(ctx, st); err != nil {
			return err
		}
		v, err := show(st)
		if err != nil {
			return err
		}
		if first || !proto.Equal(v, shown) {
			if err := send(v); err != nil {
				return err
			}
			shown = v
		}
		if err := env.awaitChange(ctx, changed); err != nil {
			return err
		}
	}
}

// awaitChange waits until the catalog changes. It returns an error if the quorum is lost.
func (env *Env) awaitChange(ctx context.Context, changed <-chan struct{}) error {
	for {
		select {
		case <-changed:
			return backoff.Sleep(ctx, watchThrottle)
		case <-time.After(quorumCheckInterval):
			if _, err := env.CurrentState(ctx); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// NextScan returns the earliest time at which a watch may repeat a scan of the catalog that ran from start to end.
func NextScan(start, end time.Time) time.Time {
	const idleRatio = 50
	return end.Add(min(idleRatio*end.Sub(start), maxScanInterval))
}

// maxScanInterval bounds the age of a figure that only a scan refreshes.
const maxScanInterval = 10 * time.Second

// WatchList is like Watch for a response that takes a scan of the catalog. It counts toward the caller's limit, and
// pauses in proportion to the cost of its last scan.
func WatchList[V proto.Message](
	ctx context.Context, env *Env, open *peerlimit.Counter, scan func(*catalog.State) (V, error), send func(V) error,
) error {
	end, err := env.BeginWatch(ctx, open)
	if err != nil {
		return err
	}
	defer end()
	var next time.Time
	paced := func(st *catalog.State) (list V, err error) {
		if err := backoff.Sleep(ctx, time.Until(next)); err != nil {
			return list, err
		}
		start := time.Now()
		list, err = scan(st)
		next = NextScan(start, time.Now())
		return list, err
	}
	return Watch(ctx, env, paced, send)
}
