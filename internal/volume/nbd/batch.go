package nbd

import (
	"runtime"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
	"github.com/argon-cluster/argon/internal/volume/readowner"
)

// This file spreads small reads over the cores. One of them costs less than waking a goroutine does. So those that
// arrive together are a batch, which is answered with one system call, and the reader hands a batch on only when it
// falls behind.

const (
	// batchMost is how many reads a batch may have.
	batchMost = 8
	// backlog is how many requests must wait for the reader to be behind, however quick each is.
	backlog = 4 * batchMost
	// helpersMost bounds the helpers of one connection.
	helpersMost = 8
)

// worker is the reader or a helper. It lends its goroutine to the device, and another goroutine takes its place when
// a disk holds that one up.
type worker struct {
	conn *conn
	turn *readowner.Turn
	left []*request // of its batch; only who has the turn may touch it
}

// submit starts a request, and reports whether the caller still has the turn.
func (w *worker) submit(r *request, lend bool) (kept bool) {
	r.dev.Lends = lend && !w.turn.Stuck()
	mark := w.turn.Begin()
	w.conn.device.Submit(&r.dev)
	return w.turn.End(mark)
}

// finish does so with what is left of its batch.
func (w *worker) finish() (kept bool) {
	w.conn.gather()
	for len(w.left) > 0 {
		r := w.left[0]
		if w.left = w.left[1:]; !w.submit(r, true) {
			return false
		}
	}
	w.conn.deliver()
	return true
}

// help takes batches until no more come, or another goroutine has taken its place.
func (w *worker) help() {
	for more := true; more; w.left, more = <-w.conn.batches {
		if !w.finish() {
			return
		}
	}
	w.turn.Stop()
}

// batched reports whether a request may be in a batch.
func batched(h proto.Request) bool { return h.Command == proto.CmdRead && h.Len <= volume.SmallRead }

// nextBatched returns the next request, if that has arrived and may be in a batch. It is not taken.
func (c *conn) nextBatched() (proto.Request, bool) {
	if c.r.Buffered() < proto.RequestSize {
		return proto.Request{}, false
	}
	b, _ := c.r.Peek(proto.RequestSize)
	h, ok := proto.ParseRequest(b)
	return h, ok && batched(h)
}

// serveBatch starts a read and those that follow it, and reports whether the reader still has its turn.
func (c *conn) serveBatch(first proto.Request) (kept bool) {
	batch := make([]*request, 0, batchMost)
	for h, more := first, true; more; {
		if r, _ := c.accept(h); r != nil { // only a write's data can fail to come
			batch = append(batch, r)
		}
		if h, more = c.nextBatched(); !more || len(batch) == batchMost {
			break
		}
		_, _ = c.r.Discard(proto.RequestSize)
	}
	if c.behind(len(batch)) && c.handOn(batch) {
		return true
	}
	c.reader.left = batch
	return c.reader.finish()
}

// behind reports whether the reader should read on in place of carrying out so many reads. While those before them
// are in flight, reads go to the disk, and to start one takes several times as long as to copy one.
func (c *conn) behind(reads int) bool {
	waiting := c.r.Buffered() / proto.RequestSize
	c.mu.Lock()
	defer c.mu.Unlock()
	return waiting >= backlog || waiting > 0 && c.flying > reads
}

// handOn gives a batch to a helper, and reports whether one was free. They are started as they are needed, one for each
// core beside the reader's.
func (c *conn) handOn(batch []*request) bool {
	select {
	case c.batches <- batch:
		return true
	default:
	}
	if c.helpers >= min(runtime.GOMAXPROCS(0)-1, helpersMost) {
		return false
	}
	c.helpers++
	w := &worker{conn: c, left: batch}
	w.turn = readowner.New(func() { go w.help() })
	go w.help()
	return true
}
