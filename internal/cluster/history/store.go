package history

import (
	"maps"
	"slices"
	"sync"
	"time"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const (
	// pageSize is the maximum number of series in a response. A full page takes less than 4 MiB.
	pageSize = 500
	// staleAfter is the age at which a sample no longer describes the current usage.
	staleAfter = 3 * FineStep
)

// Store holds the series of one collector. It is safe for concurrent use, and its zero value is
// empty.
type Store struct {
	mu     sync.Mutex
	series map[string]*series
}

// ensure returns a series, and creates it if necessary. The caller holds s.mu.
func (s *Store) ensure(id string) *series {
	if s.series == nil {
		s.series = map[string]*series{}
	}
	if s.series[id] == nil {
		s.series[id] = &series{ID: id}
	}
	return s.series[id]
}

// Add stores a sample that has just been taken. A timestamp that is far from now is replaced, so a
// server with a wrong clock still has a history, and no server can rewrite the past.
func (s *Store) Add(now time.Time, id string, sample *argonv1.Sample) {
	unix := sample.GetUnixSeconds()
	if unix < now.Add(-FineStep).Unix() || unix > now.Add(FineStep).Unix() {
		unix = now.Truncate(FineStep).Unix()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ensure(id).add(unix, valuesOf(sample))
}

// sum stores the sum of the members' samples at the given time in the series id.
func (s *Store) sum(at time.Time, id string, memberIDs []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var total accumulator
	for _, memberID := range memberIDs {
		if member := s.series[memberID]; member != nil {
			if v, ok := member.fine().get(at.Unix()); ok {
				total.add(v)
			}
		}
	}
	if total.count > 0 {
		s.ensure(id).add(at.Unix(), total.sum)
	}
}

// Fetch returns one page of series in ID order. A request with a start time or for the latest sample
// returns fine samples. Any other request returns all coarse samples.
func (s *Store) Fetch(now time.Time, req *peerv1.FetchSamplesRequest) *peerv1.FetchSamplesResponse {
	ids := slices.Clone(req.GetIds())
	if len(ids) == 0 {
		ids = s.ids()
	}
	ids = slices.DeleteFunc(ids, func(id string) bool { return id <= req.GetAfterId() })
	slices.Sort(ids)
	res := &peerv1.FetchSamplesResponse{}
	for _, id := range ids {
		if len(res.Series) == pageSize {
			res.More = true
			break
		}
		if samples := s.read(now, id, req); len(samples) > 0 {
			res.Series = append(res.Series, &peerv1.Series{Id: id, Samples: samples})
		}
	}
	return res
}

func (s *Store) read(now time.Time, id string, req *peerv1.FetchSamplesRequest) (samples []*argonv1.Sample) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.series[id] == nil {
		return nil
	}
	since := req.GetSinceUnixSeconds()
	if req.GetLatestOnly() {
		since = max(since, now.Add(-staleAfter).Unix())
	}
	for unix, v := range ringFor(s.series[id], req).between(since, now.Unix()) {
		if req.GetLatestOnly() {
			samples = samples[:0]
		}
		samples = append(samples, v.sample(unix))
	}
	return samples
}

func ringFor(s *series, req *peerv1.FetchSamplesRequest) ring {
	if req.GetSinceUnixSeconds() != 0 || req.GetLatestOnly() {
		return s.fine()
	}
	return s.coarse()
}

// fill adds the missing samples from a series that another collector has returned for req.
func (s *Store) fill(req *peerv1.FetchSamplesRequest, fetched *peerv1.Series) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := ringFor(s.ensure(fetched.GetId()), req)
	for _, sample := range fetched.GetSamples() {
		r.fill(sample.GetUnixSeconds(), valuesOf(sample))
	}
}

func (s *Store) ids() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.series))
}

// retain deletes the series for which keep returns false.
func (s *Store) retain(keep func(id string) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.series, func(id string, _ *series) bool { return !keep(id) })
}
