package replica

import "sync/atomic"

// stallTracker counts the unanswered requests of primaries in two buckets. This costs each request
// only two atomic additions and still detects requests that have waited for long.
type owed struct {
	lot  atomic.Uint32 // bucket for new requests
	lots [2]atomic.Int64
}

// begin counts a request and returns the bucket to pass to end.
func (o *owed) begin() (lot uint32) {
	lot = o.lot.Load()
	o.lots[lot].Add(1)
	return lot
}

func (o *owed) end(lot uint32) { o.lots[lot].Add(-1) }

// stalled reports whether a request that started before the previous call is still unanswered. Once
// all such requests are answered, it switches to tracking the newer ones.
func (o *owed) still() bool {
	now := o.lot.Load()
	if o.lots[1-now].Load() > 0 {
		return true
	}
	o.lot.Store(1 - now)
	return false
}

// Stalled reports whether a request that was unanswered at the previous call is still unanswered.
// It supports only one caller.
func (s *Store) Owes() bool { return s.owed.still() }
