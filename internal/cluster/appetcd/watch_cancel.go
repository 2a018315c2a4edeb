package appetcd

import (
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The response to a cancel request can overtake the watch's last events. etcd then mistakes those events for early
// events of a future watch, and keeps them until the stream ends (sendLoop in v3rpc/watch.go of etcd 3.7). A client could
// so fill a voter's memory. This file makes etcd forget a canceled watch later, when it has sent all of its events.

// forgetAfter is the number of further cancellations after which etcd may forget a watch. etcd queues 128 responses, and
// picks at random between that queue and the cancellations, so the queue has long been sent by then.
const forgetAfter = 1024

// IsLate reports whether r has events of a canceled watch. The caller must drop such a response.
func (s *ServerStream) IsLate(r *etcdserverpb.WatchResponse) bool {
	if r.GetCreated() || r.GetWatchId() == clientv3.InvalidWatchID {
		return false
	}
	s.count.mu.Lock()
	defer s.count.mu.Unlock()
	// While a creation is pending, the events may belong to a new watch that reuses the ID.
	return !s.count.active[r.GetWatchId()] && len(s.count.pending) == 0
}

// Sent must be called after r has been sent, by the goroutine that sends. etcd then reads r to learn which watch to
// forget, so Sent changes a cancellation to name an older watch, or none.
func (s *ServerStream) Sent(r *etcdserverpb.WatchResponse) {
	switch {
	case r.GetCreated():
		s.canceled = slices.DeleteFunc(s.canceled, func(id int64) bool { return id == r.GetWatchId() })
	case r.GetCanceled() && r.GetCompactRevision() == 0:
		s.canceled = append(s.canceled, r.GetWatchId())
		if r.Canceled = len(s.canceled) > forgetAfter; r.Canceled {
			r.WatchId, s.canceled = s.canceled[0], s.canceled[1:]
		}
	}
}
