package appetcd

import (
	"context"
	"maps"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/catalog/etcdwatch"
)

// watchCount counts the watches of one stream against the watch limit of a container or a server.
type watchCount struct {
	watches *Gauge
	limit   func() int64
	// ranges is nil if the watches may overlap without limit.
	ranges *rangeSet

	mu sync.Mutex
	// pending has one entry, in order, for each request to create a watch that etcd has not answered yet.
	pending []countedWatch
	active  map[int64]countedWatch
	closed  bool
}

// countedWatch counts against the limits, unless it was refused.
type countedWatch struct {
	// chosenID is the ID that the client asked for, or 0.
	chosenID int64
	keys     *keyRange
	refusal  error
}

func newWatchCount(watches *Gauge, limit func() int64) *watchCount {
	return &watchCount{watches: watches, limit: limit, active: map[int64]countedWatch{}}
}

// request counts a new watch against the limits. If one is exceeded, it rewrites r to
// watch an empty range, so that etcd refuses the watch. The refusal must come from etcd because
// create requests must be answered in order.
func (c *watchCount) request(r *etcdserverpb.WatchCreateRequest, validKey []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := countedWatch{chosenID: r.GetWatchId()}
	w.keys, w.refusal = c.charge(r)
	if c.pending = append(c.pending, w); w.refusal != nil {
		r.Key, r.RangeEnd = validKey, validKey
	}
}

func (c *watchCount) charge(r *etcdserverpb.WatchCreateRequest) (*keyRange, error) {
	if len(r.GetKey()) > maxWatchKeyBytes || len(r.GetRangeEnd()) > maxWatchKeyBytes {
		return nil, errWatchKeyTooLong
	}
	if c.closed || !c.watches.TryAdd(1, c.limit()) {
		return nil, errTooManyWatches
	}
	keys, ok := c.ranges.tryAdd(r)
	if !ok {
		c.watches.Add(-1)
		return nil, errOverlappingWatches
	}
	return keys, nil
}

func (c *watchCount) release(w countedWatch) {
	if w.refusal == nil {
		c.watches.Add(-1)
		c.ranges.remove(w.keys)
	}
}

// response stops counting a watch against the limits when r reports that the watch has ended.
// A watch that failed because its revision was compacted still counts, because etcd keeps that
// watch in memory until the client cancels it.
func (c *watchCount) response(r *etcdserverpb.WatchResponse) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w, isActive := c.active[r.GetWatchId()]
	switch {
	case r.GetCreated() && len(c.pending) > 0:
		w, c.pending = c.pending[0], c.pending[1:]
		switch {
		case w.refusal != nil:
			r.CancelReason = status.Convert(w.refusal).Message()
		case r.GetCanceled():
			c.release(w)
		default:
			c.active[r.GetWatchId()] = w
		}
	case isActive && r.GetCanceled() && r.GetCompactRevision() == 0:
		delete(c.active, r.GetWatchId())
		c.release(w)
	}
}

// state reports whether a watch exists, and whether a client has asked for a new watch with its ID.
func (c *watchCount) state(id int64) (isActive, isRequested bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, isActive = c.active[id]
	return isActive, id != 0 && slices.ContainsFunc(c.pending, func(w countedWatch) bool { return w.chosenID == id })
}

// close releases all watches of the stream.
func (c *watchCount) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, w := range slices.AppendSeq(c.pending, maps.Values(c.active)) {
		c.release(w)
	}
	c.closed, c.pending = true, nil
	clear(c.active)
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
				queue = append(queue, etcdwatch.WithReason(r))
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
