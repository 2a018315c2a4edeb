package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// MaxSpacing returns the longest time between two samples of a subject that ran continuously, in a
// result of [Recorder.Query].
func MaxSpacing(span time.Duration) time.Duration {
	if span > FineRange {
		return CoarseStep
	}
	return 2 * FineStep // After a migration, the destination needs two readings to compute a rate.
}

// rangeRequest returns a request for the finest samples that cover the given span.
func rangeRequest(now time.Time, span time.Duration, ids ...string) *peerv1.FetchSamplesRequest {
	req := &peerv1.FetchSamplesRequest{Ids: ids}
	if span <= FineRange {
		req.SinceUnixSeconds = now.Add(-span).Unix()
	}
	return req
}

// Query returns the samples of one series in the span that ends now, oldest first. It fails only if
// no collector responds.
func (r *Recorder) Query(ctx context.Context, id string, span time.Duration) ([]*argonv1.Sample, error) {
	now, servers := time.Now(), r.liveCollectors()
	copies, errs := make([][]*argonv1.Sample, len(servers)), make([]error, len(servers))
	var wg sync.WaitGroup
	for i, serverID := range servers {
		wg.Go(func() {
			errs[i] = r.fetch(ctx, serverID, rangeRequest(now, span, id), func(s *peerv1.Series) { copies[i] = s.GetSamples() })
		})
	}
	wg.Wait()
	return merge(copies, now.Add(-span).Unix(), now.Unix()), requireOneSuccess(errs)
}

// merge returns the union of the copies of a series from the given time on.
func merge(copies [][]*argonv1.Sample, since, now int64) []*argonv1.Sample {
	all := slices.DeleteFunc(slices.Concat(copies...), func(s *argonv1.Sample) bool { return s.GetUnixSeconds() < since })
	for _, s := range all {
		s.UnixSeconds = min(s.GetUnixSeconds(), now) // The latest coarse interval has not ended yet.
	}
	slices.SortStableFunc(all, func(a, b *argonv1.Sample) int { return cmp.Compare(a.GetUnixSeconds(), b.GetUnixSeconds()) })
	return slices.CompactFunc(all, func(a, b *argonv1.Sample) bool { return a.GetUnixSeconds() == b.GetUnixSeconds() })
}

// Latest returns the latest sample of each series that has a recent one, by ID. It fails only if no
// collector responds.
func (r *Recorder) Latest(ctx context.Context, ids []string) (map[string]*argonv1.Sample, error) {
	latest := map[string]*argonv1.Sample{}
	var errs []error
	for _, serverID := range r.liveCollectors() {
		missing := slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return latest[id] != nil })
		errs = append(errs, r.fetchLatest(ctx, serverID, missing, latest))
	}
	return latest, requireOneSuccess(errs)
}

func (r *Recorder) fetchLatest(ctx context.Context, serverID string, ids []string, latest map[string]*argonv1.Sample) error {
	for page := range slices.Chunk(ids, pageSize) {
		err := r.fetch(ctx, serverID, &peerv1.FetchSamplesRequest{Ids: page, LatestOnly: true}, func(s *peerv1.Series) {
			for _, sample := range s.GetSamples() {
				latest[s.GetId()] = sample
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func requireOneSuccess(errs []error) error {
	switch {
	case len(errs) == 0:
		return errors.New("all servers that store the usage history are down")
	case slices.Contains(errs, nil):
		return nil
	}
	return errs[0]
}

// fetch calls visit for each series that a collector returns. It advances req from page to page.
func (r *Recorder) fetch(ctx context.Context, serverID string, req *peerv1.FetchSamplesRequest, visit func(*peerv1.Series)) error {
	for {
		res, err := r.fetchPage(ctx, serverID, req)
		if err != nil {
			return fmt.Errorf("fetch usage history from server %s: %w", r.State().Servers.Get(serverID).GetMeta().GetName(), err)
		}
		for _, s := range res.GetSeries() {
			visit(s)
			req.AfterId = s.GetId()
		}
		if !res.GetMore() {
			return nil
		}
	}
}

func (r *Recorder) fetchPage(
	ctx context.Context, serverID string, req *peerv1.FetchSamplesRequest,
) (*peerv1.FetchSamplesResponse, error) {
	if serverID == r.ServerID {
		return r.Store.Fetch(time.Now(), req), nil
	}
	collector, err := r.Peer(serverID)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return collector.FetchSamples(ctx, req)
}
