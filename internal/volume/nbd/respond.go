package nbd

import (
	"bytes"
	"cmp"
	"errors"
	"net"
	"time"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// This file sends replies, either directly from the goroutine that completes a request or through
// the connection's writer goroutine.

// complete sends the request's reply or queues it for the writer. It is the Done callback of the
// device request.
func (r *request) complete(err error) {
	c := r.conn
	r.err = err
	if !r.submitted.IsZero() {
		c.server.opts.ObserveLatency(r.dev.Op, time.Since(r.submitted))
	}
	c.mu.Lock()
	c.ready = append(c.ready, r)
	gathered, quiet := c.gathering, c.inFlight <= directReplyLimit
	c.mu.Unlock()
	if !gathered && (!quiet || !c.replyDirectly()) {
		c.work.Signal()
	}
}

// gather makes the connection buffer its replies until conn.deliver is called. Most reads are
// served from memory, so their replies can then be sent together without waking the writer
// goroutine.
func (c *conn) gather() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.gathering = true
}

func (c *conn) deliver() {
	c.mu.Lock()
	c.gathering = false
	c.mu.Unlock()
	if !c.replyDirectly() {
		c.work.Signal()
	}
}

// finish notifies the writer that no more requests will arrive.
func (c *conn) finish() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.readerDone, c.gathering = true, false
	c.work.Signal()
}

// await blocks until there is something to write, and returns the completed requests. The second
// result is true once the connection has finished.
func (c *conn) await(into []*request) (ready []*request, over bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.ready) == 0 && len(c.rest) == 0 && (!c.readerDone || c.inFlight > 0) {
		c.work.Wait()
	}
	ready, c.ready = c.ready, into[:0]
	return ready, len(ready) == 0 && len(c.rest) == 0
}

// takeRest returns the unsent remainder of a partly written reply. The caller must hold c.writing,
// or another goroutine could start a new reply in the meantime.
func (c *conn) takeRest() []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	rest := c.rest
	c.rest = nil
	return rest
}

// write sends replies until no more can follow. After a write error, it only waits for the
// in-flight requests to complete.
func (c *conn) write() {
	var batch []*request
	broken := false
	for {
		var over bool
		if batch, over = c.await(batch); over {
			return
		}
		c.writing.Lock()
		if rest := c.takeRest(); !broken && c.writeAll(rest, batch) != nil {
			broken = true
			_ = c.nc.Close() // This also stops the reader.
		}
		c.writing.Unlock()
		c.release(batch...)
	}
}

// writeAll writes the remainder of a partly written reply and then the replies for batch. The
// caller must hold c.writing.
func (c *conn) writeAll(rest []byte, batch []*request) error {
	out := c.out[:0]
	if len(rest) > 0 {
		out = append(out, rest)
	}
	var last error
	for _, r := range batch {
		if r.suppressReply() {
			last = errHangUp
			continue
		}
		out = r.appendResponse(out)
	}
	c.out = out
	var err error
	if c.direct != nil {
		_, err = c.direct.WriteAll(out)
	} else {
		_, err = out.WriteTo(c.nc)
	}
	return cmp.Or(err, last)
}

// suppressReply reports whether the client must get no reply to the request.
func (r *request) suppressReply() bool {
	return r.conn.server.opts.HangUp && errors.Is(r.err, volume.ErrClosed)
}

// directReplyLimit decides which goroutine writes a reply. With at most this many requests in
// flight, the goroutine that completes a request writes the reply itself. That avoids waking the
// writer goroutine. With more requests in flight, it is cheaper to let the writer batch the
// replies.
const directReplyLimit = 3

// maxDirectBytes is the largest payload that can bypass the writer goroutine. Up to this size, the
// goroutine that completes a request can write the reply to the socket itself.
const maxDirectBytes = 64 << 10

// takeSmall dequeues the ready replies so that the caller can write them to the socket itself. ok
// is false if the writer goroutine must send them instead, because they exceed maxDirectBytes, an
// earlier reply is partly written, or a reply must be suppressed.
func (c *conn) takeSmall(into []*request) (ready []*request, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	size := 0
	for _, r := range c.ready {
		if size += len(r.dev.Data); size > maxDirectBytes || len(c.rest) > 0 || r.suppressReply() {
			return nil, false
		}
	}
	ready, c.ready = append(into, c.ready...), c.ready[:0]
	return ready, true
}

// replyDirectly writes as much of the ready replies as the socket accepts without blocking. It
// returns false if another goroutine is writing or there is too much to write.
func (c *conn) replyDirectly() bool {
	if c.direct == nil || !c.writing.TryLock() {
		return false
	}
	defer c.writing.Unlock()
	ready, ok := c.takeSmall(make([]*request, 0, 2*maxBatch))
	if len(ready) == 0 {
		return ok
	}
	c.out = c.out[:0]
	for _, r := range ready {
		c.out = r.appendResponse(c.out)
	}
	written, _ := c.direct.TryWrite(c.out) // On error, the writer notices when it sends the remainder.
	size := int64(0)
	for _, b := range c.out {
		size += int64(len(b))
	}
	if written < size {
		c.mu.Lock()
		c.rest = bytes.Join(c.out, nil)[written:]
		c.mu.Unlock()
		c.work.Signal()
	}
	c.release(ready...)
	return true
}

// appendResponse appends the buffers of the request's reply to out.
func (r *request) appendResponse(out net.Buffers) net.Buffers {
	a := reply{cookie: r.cookie, cmd: r.cmd, off: r.dev.Off, errno: r.errno}
	if a.errno != 0 {
		a.message = errnoMessages[a.errno]
	} else if r.err != nil {
		a.errno, a.message = errnoOf(r.err), r.err.Error()
	}
	var payload []byte
	if a.errno == 0 && (a.cmd == proto.CmdRead || a.cmd == proto.CmdBlockStatus) {
		payload = r.dev.Data
	}
	a.payload = len(payload)
	r.head = appendReply(r.head[:0], r.conn.session.structured, a)
	out = append(out, r.head)
	if len(payload) > 0 {
		out = append(out, payload)
	}
	return out
}
