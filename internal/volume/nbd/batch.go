package nbd

import (
	"runtime"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
	"github.com/argon-cluster/argon/internal/volume/readowner"
)

// This file spreads small reads across CPUs. A single small read costs less than waking a
// goroutine, so reads that arrive together form a batch whose replies are sent with one system
// call. The connection's reader goroutine hands a batch to a helper goroutine only when it falls
// behind.

const (
	// maxBatch is the maximum number of reads in a batch.
	maxBatch = 8
	// backlog is the number of buffered requests at which the reader goroutine is considered to
	// have fallen behind the client, even if each request is fast.
	backlog = 4 * maxBatch
	// maxHelpers is the maximum number of helpers per connection.
	maxHelpers = 8
)

// worker is the state of a goroutine that executes requests. That goroutine is the connection's
// reader or a helper, and is said to own the worker. The device may do I/O directly on the owning
// goroutine. If a disk blocks the goroutine, a new goroutine becomes the owner.
type worker struct {
	conn    *conn
	owner   *readowner.Watchdog
	pending []*request // rest of the batch; accessed only by the current owner
}

// submit starts a request and reports whether the calling goroutine still owns the worker. If
// inline is true, the device may do the I/O on the calling goroutine.
func (w *worker) submit(r *request, inline bool) (kept bool) {
	r.dev.Inline = inline && !w.owner.Stuck()
	mark := w.owner.Begin()
	w.conn.target().Submit(&r.dev)
	return w.owner.End(mark)
}

// finish submits the rest of the batch and reports whether the calling goroutine still owns the
// worker.
func (w *worker) finish() (kept bool) {
	w.conn.gather()
	for len(w.pending) > 0 {
		r := w.pending[0]
		if w.pending = w.pending[1:]; !w.submit(r, true) {
			return false
		}
	}
	w.conn.deliver()
	return true
}

// help processes batches until the channel is closed or another goroutine takes over.
func (w *worker) help() {
	for more := true; more; w.pending, more = <-w.conn.batches {
		if !w.finish() {
			return
		}
	}
	w.owner.Stop()
}

// batched reports whether a request can be batched.
func batched(h proto.Request) bool { return h.Command == proto.CmdRead && h.Len <= volume.SmallRead }

// nextBatched peeks at the next request and returns it if it has arrived and can be batched.
func (c *conn) nextBatched() (proto.Request, bool) {
	if c.r.Buffered() < proto.RequestSize {
		return proto.Request{}, false
	}
	b, _ := c.r.Peek(proto.RequestSize)
	h, ok := proto.ParseRequest(b)
	return h, ok && batched(h)
}

// serveBatch starts a read and the batchable reads that follow it. It reports whether the calling
// goroutine is still the connection's reader. Another goroutine takes over as reader if a disk
// blocks the caller.
func (c *conn) serveBatch(first proto.Request) (kept bool) {
	batch := make([]*request, 0, maxBatch)
	for h, more := first, true; more; {
		if r, _ := c.accept(h); r != nil { // accept fails only when reading a write's payload.
			batch = append(batch, r)
		}
		if h, more = c.nextBatched(); !more || len(batch) == maxBatch {
			break
		}
		_, _ = c.r.Discard(proto.RequestSize)
	}
	if c.behind(len(batch)) && c.handOff(batch) {
		return true
	}
	c.reader.pending = batch
	return c.reader.finish()
}

// behind reports whether the reader goroutine has fallen behind. If so, the reader should pass the
// batch, which has the given number of reads, to a helper goroutine. The threshold is lower while
// earlier reads are still in flight, because that indicates that reads are going to the disk.
// Starting a disk read takes several times as long as copying cached data.
func (c *conn) behind(reads int) bool {
	waiting := c.r.Buffered() / proto.RequestSize
	c.mu.Lock()
	defer c.mu.Unlock()
	return waiting >= backlog || waiting > 0 && c.inFlight > reads
}

// handOff passes a batch to a helper and reports whether one was available. Helpers are started on
// demand, one for each CPU other than the reader's.
func (c *conn) handOff(batch []*request) bool {
	select {
	case c.batches <- batch:
		return true
	default:
	}
	if c.helpers >= min(runtime.GOMAXPROCS(0)-1, maxHelpers) {
		return false
	}
	c.helpers++
	w := &worker{conn: c, pending: batch}
	w.owner = readowner.New(func() { go w.help() })
	go w.help()
	return true
}
