package appetcd

import (
	"context"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/status"
)

// watchCount counts the watches of one stream against the watch limit of a container or a server.
type watchCount struct {
	watches *Gauge
	limit   func() int64

	mu sync.Mutex
	// pending has one entry, in order, for each request to create a watch that etcd has not
	// answered yet. An entry is nil if the watch is allowed, and otherwise says why the watch is
	// refused.
	pending []error
	active  map[int64]bool
	// charged is the number of this stream's watches that currently count against the watch limit.
	charged int64
	closed  bool
}

func newWatchCount(watches *Gauge, limit func() int64) *watchCount {
	return &watchCount{watches: watches, limit: limit, active: map[int64]bool{}}
}

// request counts a new watch against the watch limit. If the limit is exceeded, it rewrites r to
// watch an empty range, so that etcd refuses the watch. The refusal must come from etcd because
// create requests must be answered in order.
func (c *watchCount) request(r *etcdserverpb.WatchCreateRequest, validKey []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var refusal error
	switch {
	case len(r.GetKey()) > maxWatchKeyBytes || len(r.GetRangeEnd()) > maxWatchKeyBytes:
		refusal = errWatchKeyTooLong
	case c.closed || !c.watches.TryAdd(1, c.limit()):
		refusal = errTooManyWatches
	default:
		c.charged++
	}
	if c.pending = append(c.pending, refusal); refusal != nil {
		r.Key, r.RangeEnd = validKey, validKey
	}
}

// response stops counting a watch against the watch limit when r reports that the watch has ended.
// A watch that failed because its revision was compacted still counts, because etcd keeps that
// watch in memory until the client cancels it.
func (c *watchCount) response(r *etcdserverpb.WatchResponse) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ended := r.GetCanceled() && r.GetCompactRevision() == 0 && c.active[r.GetWatchId()]
	if r.GetCreated() && len(c.pending) > 0 {
		refusal := c.pending[0]
		c.pending = c.pending[1:]
		if refusal != nil {
			r.CancelReason = status.Convert(refusal).Message()
			return
		}
		if ended = r.GetCanceled(); !ended {
			c.active[r.GetWatchId()] = true
		}
	} else if ended {
		delete(c.active, r.GetWatchId())
	}
	if ended {
		c.charged--
		c.watches.Add(-1)
	}
}

// close releases all watches of the stream.
func (c *watchCount) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watches.Add(-c.charged)
	c.closed, c.charged = true, 0
}

// boundedWatcher cancels a watch if its unread events exceed the container's limit on unread data.
// This is needed because etcd's client buffers unread events without any limit.
type boundedWatcher struct {
	clientv3.Watcher
	backlog *Gauge
}

func (w boundedWatcher) Watch(ctx context.Context, key string, options ...clientv3.OpOption) clientv3.WatchChan {
	watching, cancel := context.WithCancel(ctx)
	in, out := w.Watcher.Watch(watching, key, options...), make(chan clientv3.WatchResponse)
	go func() { // the caller waits for this goroutine by reading out until it is closed
		defer close(out)
		overflow := w.pump(ctx, in, out)
		cancel()
		if overflow {
			select {
			case out <- clientv3.WatchResponse{Canceled: true, CancelReason: status.Convert(errBacklog).Message()}:
			case <-ctx.Done():
			}
		}
	}()
	return out
}

// pump moves watch responses from the "in" channel to the "out" channel through a queue. It reports
// whether the queue overflowed.
func (w boundedWatcher) pump(ctx context.Context, in clientv3.WatchChan, out chan<- clientv3.WatchResponse) (overflow bool) {
	var queue []clientv3.WatchResponse
	defer func() {
		for _, r := range queue {
			w.backlog.Add(-responseSize(r))
		}
	}()
	for in != nil || len(queue) > 0 {
		var ready chan<- clientv3.WatchResponse
		var next clientv3.WatchResponse
		if len(queue) > 0 {
			ready, next = out, queue[0]
		}
		select {
		case r, open := <-in:
			switch {
			case !open:
				in = nil
			case w.backlog.TryAdd(responseSize(r), MaxBacklogBytes):
				queue = append(queue, r)
			default:
				return true
			}
		case ready <- next:
			w.backlog.Add(-responseSize(next))
			queue[0], queue = clientv3.WatchResponse{}, queue[1:]
		case <-ctx.Done():
			return false
		}
	}
	return false
}

func responseSize(r clientv3.WatchResponse) int64 {
	total := int64(keyCost)
	for _, e := range r.Events {
		total += size(e.Kv) + size(e.PrevKv)
	}
	return total
}
