package appetcd

import (
	"bytes"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

// When etcd applies a write, it allocates an event for each pair of a changed key and a watch on that key, and all other
// writes wait. Both factors are therefore limited, so that one container causes about MaxBacklogBytes of events at most.
const (
	// MaxOverlappingWatches limits a container's watches of key ranges that contain the same key.
	MaxOverlappingWatches = 32
	// MaxDeletedKeys limits the keys that one request deletes.
	MaxDeletedKeys = 16384
	// leasedKeyCost is what a key with a lease counts toward its app's quota, because a lease's end deletes all of its keys.
	leasedKeyCost = AppQuota / MaxDeletedKeys
)

var (
	errOverlappingWatches = exhausted("too many watches of overlapping ranges (limit: %d per container)", MaxOverlappingWatches)
	errDeletesTooMany     = exhausted("request deletes more than %d keys: delete narrower ranges", MaxDeletedKeys)
)

// keyRange holds the keys from start up to, but excluding, end.
type keyRange struct{ start, end []byte }

// rangeSet holds the ranges that one container watches. It is safe for concurrent use. A nil set accepts any range.
type rangeSet struct {
	mu     sync.Mutex
	ranges []*keyRange
}

// tryAdd adds the range of a watch, unless a key would then be in too many ranges. It returns nil for a single key.
func (s *rangeSet) tryAdd(r *etcdserverpb.WatchCreateRequest) (added *keyRange, ok bool) {
	if s == nil || len(r.GetRangeEnd()) == 0 {
		return nil, true
	}
	added = &keyRange{r.GetKey(), r.GetRangeEnd()}
	s.mu.Lock()
	defer s.mu.Unlock()
	var touching []keyRange
	for _, other := range s.ranges {
		if bytes.Compare(other.start, added.end) < 0 && bytes.Compare(added.start, other.end) < 0 {
			touching = append(touching, *other)
		}
	}
	if greatestOverlap(touching) >= MaxOverlappingWatches {
		return nil, false
	}
	s.ranges = append(s.ranges, added)
	return added, true
}

func (s *rangeSet) remove(r *keyRange) {
	if r == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ranges = slices.DeleteFunc(s.ranges, func(other *keyRange) bool { return other == r })
}

// greatestOverlap returns the largest number of ranges that contain the same key.
func greatestOverlap(ranges []keyRange) (most int) {
	var starts, ends [][]byte
	for _, r := range ranges {
		if bytes.Compare(r.start, r.end) < 0 {
			starts, ends = append(starts, r.start), append(ends, r.end)
		}
	}
	slices.SortFunc(starts, bytes.Compare)
	slices.SortFunc(ends, bytes.Compare)
	ended := 0
	for i, start := range starts {
		for bytes.Compare(ends[ended], start) <= 0 {
			ended++
		}
		most = max(most, i+1-ended)
	}
	return most
}
