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

// Ordered returns the responses to send when etcd sends r. It drops the events of a canceled watch. If a client reuses
// that watch's ID, the events of the new watch can overtake its creation, so Ordered delays them. Only the goroutine that
// sends may call it.
func (s *ServerStream) Ordered(r *etcdserverpb.WatchResponse) []*etcdserverpb.WatchResponse {
	id := r.GetWatchId()
	switch isActive, isRequested := s.count.state(id); {
	case r.GetCreated():
		var due []*etcdserverpb.WatchResponse
		s.early = slices.DeleteFunc(s.early, func(e *etcdserverpb.WatchResponse) bool {
			_, stillRequested := s.count.state(e.GetWatchId())
			if e.GetWatchId() == id {
				due = append(due, e)
			}
			return e.GetWatchId() == id || !stillRequested // The request may have been refused.
		})
		return slices.Insert(due, 0, r)
	case isActive, id == clientv3.InvalidWatchID:
		return []*etcdserverpb.WatchResponse{r}
	case isRequested:
		s.early = append(s.early, r)
	}
	return nil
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
