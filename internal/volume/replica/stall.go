package replica

import "sync/atomic"

// stallTracker detects requests from primaries that have been unanswered for a long time. It counts
// pending requests in two buckets, one for old and one for new requests, which costs each request
// only two atomic additions.
type stallTracker struct {
	current atomic.Uint32 // bucket for new requests
	buckets [2]atomic.Int64
}

// begin counts a request and returns the bucket to pass to end.
func (o *stallTracker) begin() (bucket uint32) {
	bucket = o.current.Load()
	o.buckets[bucket].Add(1)
	return bucket
}

func (o *stallTracker) end(bucket uint32) { o.buckets[bucket].Add(-1) }

// The stalled method reports whether a request that started before the method's previous call is
// still unanswered. Once all of those requests are answered, the tracker moves on to the newer
// requests.
func (o *stallTracker) stalled() bool {
	now := o.current.Load()
	if o.buckets[1-now].Load() > 0 {
		return true
	}
	o.current.Store(1 - now)
	return false
}

// Stalled reports whether any request has remained unanswered since the previous call to Stalled.
// Each call updates the tracking state, so there must be only one caller.
func (s *Store) Stalled() bool { return s.stalls.stalled() }
