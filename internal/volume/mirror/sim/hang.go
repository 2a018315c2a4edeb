package sim

import (
	"bytes"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// hangDisk lets the server's disk answer nothing for a while. What reaches it meanwhile
// is carried out when it goes on, whoever has given up waiting for it.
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
		s.w.trace("%s notices that its disk hangs", s.name)
		for _, h := range s.w.primaries {
			if c := h.conns[uint32(s.number)]; c != nil {
				c.close(false)
			}
		}
	})
	s.w.after(s.w.between(50*time.Millisecond, 10*time.Second), s.diskGoesOn)
}

// diskGoesOn ends that. No session begins before all is carried out.
func (s *server) diskGoesOn() {
	if !s.hangs {
		return
	}
	s.w.trace("disk of %s goes on", s.name)
	s.hangs = false
	waiting := s.waiting
	s.waiting = nil
	for _, do := range waiting {
		do()
	}
}

// wait keeps a message for a disk that hangs. A holder on the same server has given it
// its own buffer; from elsewhere a copy came.
func (c *conn) wait(e mirror.Effect) {
	buf := e.Data
	if !c.near() {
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
			_, _ = c.carryOut(e, buf)
		}
	})
}

// near reports whether holder and replica are one process.
func (c *conn) near() bool { return c.h.server.name == c.server.name }

// reuse is what a client does with the memory of a request that was answered: it puts
// something else there, which must stay.
func (h *primary) reuse(r *volume.Request) {
	if r.Data == nil || r.Op == volume.OpWrite && r.Kept {
		return
	}
	other := fill(^value(0), len(r.Data)/volume.SectorSize)
	copy(r.Data, other)
	h.w.after(10*time.Second, func() {
		if h.alive() && !bytes.Equal(r.Data, other) {
			h.w.fail("holder %d: memory that it had back was written to, after a request at %d", h.number, r.Off)
		}
	})
}
