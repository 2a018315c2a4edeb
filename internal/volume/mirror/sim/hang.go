package sim

import (
	"bytes"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// hangDisk makes the server's disk unresponsive for a while. Requests that arrive in the meantime
// execute when the disk resumes, even if their sender has timed out.
func (s *server) hangDisk() {
	if s.hangs || !s.up {
		return
	}
	s.w.trace("disk of %s hangs", s.name)
	s.hangs = true
	run := s.run
	s.w.after(s.w.between(500*time.Millisecond, 4*time.Second), func() {
		if !s.hangs || s.run != run {
			return
		}
		s.w.trace("%s detects its hung disk", s.name)
		for _, h := range s.w.primaries {
			if c := h.conns[uint32(s.number)]; c != nil {
				c.close(false)
			}
		}
	})
	s.w.after(s.w.between(50*time.Millisecond, 10*time.Second), s.resumeDisk)
}

// resumeDisk undoes hangDisk. All queued requests execute before any new session starts.
func (s *server) resumeDisk() {
	if !s.hangs {
		return
	}
	s.w.trace("disk of %s resumes", s.name)
	s.hangs = false
	waiting := s.waiting
	s.waiting = nil
	for _, do := range waiting {
		do()
	}
}

// wait queues a message for a hung disk. A message from a local primary still refers to the
// primary's own buffer. A message from a remote primary gets a copy of the buffer.
func (c *conn) wait(e mirror.Effect) {
	buf := e.Data
	if !c.isLocal() {
		buf = slices.Clone(buf)
	}
	if !e.Verb.Reads() {
		e.Data = buf
	}
	run := c.server.run
	c.server.waiting = append(c.server.waiting, func() {
		switch {
		case c.open:
			c.deliver(e)
		case c.server.up && c.server.run == run:
			_, _ = c.execute(e, buf)
		}
	})
}

// isLocal reports whether the primary and the replica are in the same process.
func (c *conn) isLocal() bool { return c.h.server.name == c.server.name }

// reuse simulates a client reusing the buffer of a completed request. It overwrites the buffer and
// later checks that nothing else has written to it.
func (h *primary) reuse(r *volume.Request) {
	if r.Data == nil || r.Op == volume.OpWrite && r.Retained {
		return
	}
	other := fill(^value(0), len(r.Data)/volume.SectorSize)
	copy(r.Data, other)
	h.w.after(10*time.Second, func() {
		if h.alive() && !bytes.Equal(r.Data, other) {
			h.w.fail("primary %d: buffer was modified after the request at offset %d completed", h.number, r.Off)
		}
	})
}
