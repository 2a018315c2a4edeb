package appetcd

import (
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// drainedWatch keeps reading a watch stream from etcd even while the container is not reading.
// Otherwise the voter would buffer up to 128 responses of any size for the stalled stream.
// drainedWatch buffers the responses locally instead, where they count toward the container's limit
// on unread data (MaxBacklogBytes).
type drainedWatch struct {
	etcdserverpb.Watch_WatchClient
	backlog *Gauge

	mu      sync.Mutex
	arrived sync.Cond
	queue   []*etcdserverpb.WatchResponse
	// err is the error that ended the stream. Recv returns it once all queued responses have been
	// delivered.
	err error
}

// drain starts reading from stream into a local queue. If the container's limit on unread data is
// reached, drain calls the "cancel" function, which must end the stream. The caller must call the
// returned "stop" function.
func drain(stream etcdserverpb.Watch_WatchClient, cancel func(), backlog *Gauge) (d *drainedWatch, stop func()) {
	d = &drainedWatch{Watch_WatchClient: stream, backlog: backlog}
	d.arrived.L = &d.mu
	var reading sync.WaitGroup
	reading.Go(func() {
		defer cancel()
		for d.add(stream.Recv()) {
		}
	})
	return d, func() {
		cancel()
		reading.Wait()
		for _, r := range d.queue {
			backlog.Add(-queuedSize(r))
		}
	}
}

// add queues the result of a Recv, and reports whether the stream continues.
func (d *drainedWatch) add(r *etcdserverpb.WatchResponse, err error) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	defer d.arrived.Signal()
	switch {
	case err != nil:
		d.err = err
	case d.backlog.TryAdd(queuedSize(r), MaxBacklogBytes):
		d.queue = append(d.queue, r)
	default:
		d.err = errBacklog
	}
	return d.err == nil
}

// Recv returns the next queued response.
func (d *drainedWatch) Recv() (*etcdserverpb.WatchResponse, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for len(d.queue) == 0 {
		if d.err != nil {
			return nil, d.err
		}
		d.arrived.Wait()
	}
	r := d.queue[0]
	d.queue[0], d.queue = nil, d.queue[1:]
	d.backlog.Add(-queuedSize(r))
	return r, nil
}

func queuedSize(r *etcdserverpb.WatchResponse) int64 {
	return int64(proto.Size(r) + keyCost*(1+len(r.GetEvents())))
}
