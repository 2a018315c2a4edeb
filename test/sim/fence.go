package sim

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// This file simulates fencing. A server's guests freeze when its lease lapses. With a new lease, the
// server reads the catalog, resumes the guests whose assignment is unchanged and stops the others.
// Simulated guests have no permits, so they freeze in every outage.

// fence is the fencing state of a server's guests.
type fence struct {
	// frozen is set from the first renewal after a lapse until the guests are resumed.
	frozen atomic.Bool

	mu     sync.Mutex
	lapses int
}

// extendLease sets the lease deadline, and reports whether the guests are running.
func (s *server) extendLease(until time.Duration) bool {
	s.fence.mu.Lock()
	defer s.fence.mu.Unlock()
	if !s.leased() {
		s.fence.lapses++
		s.fence.frozen.Store(true)
	}
	s.until.Store(int64(until))
	return !s.fence.frozen.Load()
}

// resumeGuests tries to resume the frozen guests after each signal on the thaw channel, until ctx is
// done. Every renewal sends a signal for as long as the guests are frozen.
func (s *server) resumeGuests(ctx context.Context, thaw <-chan struct{}, renewed func(until time.Duration)) {
	for {
		select {
		case <-thaw:
		case <-ctx.Done():
			return
		}
		s.fence.mu.Lock()
		lapses := s.fence.lapses
		s.fence.mu.Unlock()
		if s.fence.frozen.Load() && s.actor.sync(ctx) == nil && s.thaw(lapses) {
			renewed(time.Duration(s.until.Load()))
			s.wake()
		}
	}
}

// thaw resumes or stops the frozen guests, and reports whether it did. It does nothing if the lease
// has lapsed again since the given count of lapses was read.
func (s *server) thaw(lapses int) bool {
	s.fence.mu.Lock()
	defer s.fence.mu.Unlock()
	if s.fence.lapses != lapses || !s.leased() {
		return false
	}
	kept := s.actor.endSuperseded()
	s.fence.frozen.Store(false)
	s.w.guests.resume(s, kept)
	return true
}
