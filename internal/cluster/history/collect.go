package history

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"time"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// collect maintains the store until ctx is done, and then saves it.
func (r *Recorder) collect(ctx context.Context) {
	if err := r.Store.load(r.Path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		r.Log.Warn("failed to load usage history", "err", err)
	}
	defer r.save()
	saved, backfilled := time.Now(), map[string]bool{}
	for r.awaitStep(ctx) {
		if st := r.State(); !slices.Contains(collectors(st), r.ServerID) {
			clear(backfilled)
		} else if st.ScopeServerID == "" { // A new voter may not have the whole catalog yet.
			r.sumApps(st)
			r.Store.retain(func(id string) bool { return st.Machines.Has(id) || st.Servers.Has(id) || st.Apps.Has(id) })
			r.backfill(ctx, backfilled)
		}
		if time.Since(saved) >= saveInterval {
			r.save()
			saved = time.Now()
		}
	}
}

// save writes the store to disk. A former collector discards its history instead.
func (r *Recorder) save() {
	if !slices.Contains(collectors(r.State()), r.ServerID) {
		r.Store.retain(func(string) bool { return false })
	}
	if err := r.Store.save(r.Path); err != nil {
		r.Log.Warn("failed to save usage history", "err", err)
	}
}

// sumApps records the usage of each app in the latest interval that all servers have reported. An
// app has its own series because it outlives its instances.
func (r *Recorder) sumApps(st *catalog.State) {
	at := time.Now().Truncate(FineStep).Add(-FineStep)
	for id := range st.Apps.All() {
		var instanceIDs []string
		for m := range st.InstancesOf(id) {
			instanceIDs = append(instanceIDs, m.GetMeta().GetId())
		}
		r.Store.sum(at, id, instanceIDs)
	}
}

// backfill copies the samples that this server missed while it was down or not a collector. It
// copies from each other collector once, and records that in done.
func (r *Recorder) backfill(ctx context.Context, done map[string]bool) {
	for _, id := range r.liveCollectors() {
		if id == r.ServerID || done[id] {
			continue
		}
		err := errors.Join(r.copyFrom(ctx, id, FineRange), r.copyFrom(ctx, id, CoarseRange))
		if done[id] = err == nil; err != nil {
			r.Log.Debug("failed to backfill usage history", "err", err)
		}
	}
}

func (r *Recorder) copyFrom(ctx context.Context, serverID string, span time.Duration) error {
	req := rangeRequest(time.Now(), span)
	return r.fetch(ctx, serverID, req, func(s *peerv1.Series) { r.Store.fill(req, s) })
}
