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

// This file takes answers to the client: at once by whoever has them, or by the writer.

// complete answers the request, or hands it to the writer. It is the device's
// Done.
func (r *request) complete(err error) {
	c := r.conn
	r.err = err
	if !r.submitted.IsZero() {
		c.server.opts.Took(r.dev.Op, time.Since(r.submitted))
	}
	c.mu.Lock()
	c.ready = append(c.ready, r)
	gathered, quiet := c.gathers, c.flying <= few
	c.mu.Unlock()
	if !gathered && (!quiet || !c.answerNow()) {
		c.work.Signal()
	}
}

// gather holds answers back until deliver: most reads are in memory, and so need no writer.
func (c *conn) gather() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.gathers = true
}

func (c *conn) deliver() {
	c.mu.Lock()
	c.gathers = false
	c.mu.Unlock()
	if !c.answerNow() {
		c.work.Signal()
	}
}

// finish tells the writer that no requests follow.
func (c *conn) finish() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nothing, c.gathers = true, false
	c.work.Signal()
}

// await waits until something is to be written and returns what was completed
// meanwhile. It tells when the connection is over.
func (c *conn) await(into []*request) (ready []*request, over bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.ready) == 0 && len(c.rest) == 0 && (!c.nothing || c.flying > 0) {
		c.work.Wait()
	}
	ready, c.ready = c.ready, into[:0]
	return ready, len(ready) == 0 && len(c.rest) == 0
}

// takeRest returns what is left of an answer. Only who owns writing may ask:
// else somebody could begin another one meanwhile.
func (c *conn) takeRest() []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	rest := c.rest
	c.rest = nil
	return rest
}

// write answers requests until none can follow. Once the client takes no more
// answers it only lets the requests in flight finish.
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
			_ = c.nc.Close() // so that the reader ends, too
		}
		c.writing.Unlock()
		c.release(batch...)
	}
}

// writeAll writes what is left of an answer and then whole ones. It owns
// writing.
func (c *conn) writeAll(rest []byte, batch []*request) error {
	out := c.out[:0]
	if len(rest) > 0 {
		out = append(out, rest)
	}
	var last error
	for _, r := range batch {
		if r.unanswered() {
			last = errHangUp
			continue
		}
		out = r.appendAnswer(out)
	}
	c.out = out
	var err error
	if c.now != nil {
		_, err = c.now.WriteAll(out)
	} else {
		_, err = out.WriteTo(c.nc)
	}
	return cmp.Or(err, last)
}

// unanswered reports whether the client is to hear nothing of a request.
func (r *request) unanswered() bool {
	return r.conn.server.opts.HangUp && errors.Is(r.err, volume.ErrClosed)
}

// few is how many requests may be in flight for an answer to be written by
// whoever has it: that saves waking the writer. With more it is better to let
// the writer send several at once.
const few = 3

// maxNow bounds what is written at once, in bytes.
const maxNow = 64 << 10

// takeSmall takes the answers that are ready, unless they are the writer's to send.
func (c *conn) takeSmall(into []*request) (ready []*request, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	size := 0
	for _, r := range c.ready {
		if size += len(r.dev.Data); size > maxNow || len(c.rest) > 0 || r.unanswered() {
			return nil, false
		}
	}
	ready, c.ready = append(into, c.ready...), c.ready[:0]
	return ready, true
}

// answerNow writes the answers that are ready, or as much of them as the client's socket takes,
// unless somebody else writes or there is much to write. It never waits.
func (c *conn) answerNow() bool {
	if c.now == nil || !c.writing.TryLock() {
		return false
	}
	defer c.writing.Unlock()
	ready, ok := c.takeSmall(make([]*request, 0, 2*batchMost))
	if len(ready) == 0 {
		return ok
	}
	c.out = c.out[:0]
	for _, r := range ready {
		c.out = r.appendAnswer(c.out)
	}
	written, _ := c.now.WriteNow(c.out) // closed: the writer finds out, with the rest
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

// appendAnswer appends the pieces of the answer.
func (r *request) appendAnswer(out net.Buffers) net.Buffers {
	a := reply{cookie: r.cookie, cmd: r.cmd, off: r.dev.Off, errno: r.errno}
	if a.errno != 0 {
		a.message = refusals[a.errno]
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
