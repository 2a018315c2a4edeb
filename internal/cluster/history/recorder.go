package history

import (
	"context"
	"hash/crc32"
	"log/slog"
	"slices"
	"sync"
	"time"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// With three collectors among five voters, every quorum includes a collector.
	maxCollectors = 3
	// A witness is a collector only if there would otherwise be fewer than minCollectors.
	minCollectors = 2
	saveInterval  = 30 * time.Minute
	// callTimeout bounds each call to a collector.
	callTimeout = 3 * time.Second
	// pushSpacing is the average time between the pushes of two servers.
	pushSpacing = 3 * time.Millisecond
)

// Recorder records the usage of this server, and queries the usage of the cluster. It is safe for
// concurrent use.
type Recorder struct {
	ServerID string
	// Path is the file that preserves Store across restarts.
	Path  string
	State func() *catalog.State
	// Read returns the counters of this server and its workloads, by ID. It may return partial results
	// with an error.
	Read func(context.Context) (map[string]Counters, error)
	// Peer returns a client for another server.
	Peer func(serverID string) (peerv1connect.PeerServiceClient, error)
	Log  *slog.Logger

	// Store is empty unless this server is a collector.
	Store Store
}

// collectors returns the IDs of the servers that store the history.
func collectors(st *catalog.State) []string {
	var ids, witnesses []string
	for _, s := range st.Voters() {
		if s.GetWitness() {
			witnesses = append(witnesses, s.GetMeta().GetId())
		} else {
			ids = append(ids, s.GetMeta().GetId())
		}
	}
	if len(ids) < minCollectors {
		ids = append(ids, witnesses...)
	}
	return ids[:min(len(ids), maxCollectors)]
}

// liveCollectors returns the collectors that have a lease. If this server is a collector, it comes
// first.
func (r *Recorder) liveCollectors() (ids []string) {
	st := r.State()
	for _, id := range collectors(st) {
		if id == r.ServerID {
			ids = slices.Insert(ids, 0, id)
		} else if st.Leases.Has(id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// Run records samples until ctx is done.
func (r *Recorder) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() { r.collect(ctx) })
	wg.Go(func() { r.sample(ctx) })
	wg.Wait()
	return ctx.Err()
}

// awaitStep waits for the next sampling time, and reports whether ctx is still active. Each server
// has its own offset from the start of the interval, so that a large cluster does not push in bursts.
func (r *Recorder) awaitStep(ctx context.Context) bool {
	spread := min(time.Duration(1+r.State().Servers.Len())*pushSpacing, FineStep-callTimeout)
	offset := time.Duration(crc32.ChecksumIEEE([]byte(r.ServerID))) * time.Microsecond % spread
	return backoff.Sleep(ctx, time.Until(time.Now().Truncate(FineStep).Add(FineStep+offset))) == nil
}

// sample pushes the usage of this server and its workloads at every step.
func (r *Recorder) sample(ctx context.Context) {
	var previous reading
	failing := false
	for active := true; active; active = r.awaitStep(ctx) {
		counters, err := r.Read(ctx)
		if err != nil && !failing && ctx.Err() == nil {
			r.Log.Warn("failed to measure resource usage", "err", err)
		}
		current := reading{time.Now(), counters}
		if batch := current.samplesSince(previous); len(batch) > 0 {
			r.push(ctx, batch)
		}
		previous, failing = current, err != nil
	}
}

// push sends samples to all live collectors. It does not retry, because a query needs only one copy.
func (r *Recorder) push(ctx context.Context, batch []*peerv1.Series) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, id := range r.liveCollectors() {
		wg.Go(func() {
			if err := r.pushTo(ctx, id, batch); err != nil {
				r.Log.Debug("failed to push usage samples", "server", id, "err", err)
			}
		})
	}
	wg.Wait()
}

func (r *Recorder) pushTo(ctx context.Context, serverID string, batch []*peerv1.Series) error {
	if serverID == r.ServerID {
		for _, s := range batch {
			r.Store.Add(time.Now(), s.GetId(), s.GetSamples()[0])
		}
		return nil
	}
	collector, err := r.Peer(serverID)
	if err != nil {
		return err
	}
	_, err = collector.PushSamples(ctx, &peerv1.PushSamplesRequest{Series: batch})
	return err
}
