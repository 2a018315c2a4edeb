package layer

import "slices"

// runs splits the range into runs of consecutive blocks that are stored in the same layer. It calls
// the found callback for each run, until the callback returns false. The slot function maps a block
// to the number that identifies its layer.
func (c *chain) runs(g geometry, off, n int64, slot func(block int64) uint8, found func(s span, slot uint8) (bool, error)) error {
	for at, end := off, off+n; at < end; {
		block := at / g.block
		place := slot(block)
		next := block + 1
		for next*g.block < end && slot(next) == place {
			next++
		}
		s := span{at, min(next*g.block, end)}
		if more, err := found(s, place); err != nil || !more {
			return err
		}
		at = s.to
	}
	return nil
}

// ReadAt fills p with the volume's content at off. It returns volume.ErrDamaged instead of wrong data.
func (f *Files) ReadAt(p []byte, off int64) error {
	if c := f.chain.Load(); c.where == nil {
		return c.top().data.ReadAt(p, off)
	}
	f.maps.RLock()
	defer f.maps.RUnlock()
	c := f.chain.Load()
	return c.runs(f.geometry(), off, int64(len(p)), c.slot, func(s span, slot uint8) (bool, error) {
		return true, c.readSlot(slot, p[s.from-off:s.to-off], s.from)
	})
}

func (c *chain) readSlot(slot uint8, p []byte, off int64) error {
	l := c.bySlot[slot]
	if l == nil {
		return c.base.readAt(p, off)
	}
	return l.data.ReadAt(p, off)
}

// ReadCached fills p if all of the data is in the page cache, and reports whether it did. It does
// not wait for the block map's lock (Files.maps), because the lock's holder may be waiting for the
// disk.
func (f *Files) ReadCached(p []byte, off int64) bool {
	if c := f.chain.Load(); c.where == nil {
		return c.top().data.ReadCached(p, off)
	}
	if !f.maps.TryRLock() {
		return false
	}
	defer f.maps.RUnlock()
	c := f.chain.Load()
	all := true
	_ = c.runs(f.geometry(), off, int64(len(p)), c.slot, func(s span, slot uint8) (bool, error) {
		part := p[s.from-off : s.to-off]
		if l := c.bySlot[slot]; l != nil {
			all = l.data.ReadCached(part, s.from)
		} else {
			all = c.base.readCached(part, s.from)
		}
		return all, nil
	})
	return all
}

// extentsStep is how many bytes Extents scans before it releases the block map's lock (Files.maps).
// Moving a block and taking a snapshot both wait for that lock.
const extentsStep = 256 << 20

// Extents calls the callback for each hole or data extent in the range, until the callback returns
// false. The callback must not use f. Holes read as zeros.
func (f *Files) Extents(off, n int64, found func(n int64, hole bool) bool) error {
	if c := f.chain.Load(); c.where == nil {
		return c.top().data.Extents(off, n, found)
	}
	m := merger{found: found}
	for at, end := off, off+n; at < end && !m.stopped; at += extentsStep {
		if err := f.extentsLocking(at, min(extentsStep, end-at), &m); err != nil {
			return err
		}
	}
	m.flush()
	return nil
}

func (f *Files) extentsLocking(off, n int64, m *merger) error {
	f.maps.RLock()
	defer f.maps.RUnlock()
	c := f.chain.Load()
	if c.where == nil {
		return c.top().data.Extents(off, n, m.add)
	}
	return f.extents(c, c.slot, off, n, m.add)
}

// merger coalesces adjacent extents of the same kind.
type merger struct {
	found   func(n int64, hole bool) bool
	n       int64
	hole    bool
	stopped bool // found has returned false
}

func (m *merger) add(n int64, hole bool) bool {
	if n == 0 {
		return !m.stopped
	}
	if m.n > 0 && m.hole != hole {
		m.flush()
	}
	m.n, m.hole = m.n+n, hole
	return !m.stopped
}

func (m *merger) flush() {
	if m.n > 0 && !m.stopped {
		m.stopped = !m.found(m.n, m.hole)
	}
	m.n = 0
}

// extents reports the data and hole extents of a range. It calls the slot function to find out
// which layer holds each block.
func (f *Files) extents(c *chain, slot func(block int64) uint8, off, n int64, found func(n int64, hole bool) bool) error {
	return c.runs(f.geometry(), off, n, slot, func(s span, slot uint8) (bool, error) {
		more := true
		one := func(n int64, hole bool) bool {
			more = found(n, hole)
			return more
		}
		err := c.slotExtents(slot, s, one)
		return more, err
	})
}

func (c *chain) slotExtents(slot uint8, s span, found func(n int64, hole bool) bool) error {
	if l := c.bySlot[slot]; l != nil {
		return l.data.Extents(s.from, s.len(), found)
	}
	return c.base.extents(s.from, s.len(), found)
}

// HasData divides the range into chunks of grain bytes, and sets a bit for each chunk that may hold
// nonzero data. The bit layout is the same as for Changed.
func (f *Files) HasData(off, n, grain int64, bits []byte) error {
	return hasData(f.Extents, off, n, grain, bits)
}

func hasData(extents func(off, n int64, found func(n int64, hole bool) bool) error, off, n, grain int64, bits []byte) error {
	at := int64(0)
	return extents(off, n, func(n int64, hole bool) bool {
		for g := at / grain; !hole && g*grain < at+n; g++ {
			bits[g/8] |= 1 << (g % 8)
		}
		at += n
		return true
	})
}

// readAll reads the data extents in a range, and returns the first error.
func readAll(extents func(off, n int64, found func(n int64, hole bool) bool) error, read func([]byte, int64) error, s span) error {
	var data []span
	err := extents(s.from, s.len(), func(n int64, hole bool) bool {
		if s.from += n; !hole {
			data = slices.AppendSeq(data, span{s.from - n, s.from}.split(copyStep))
		}
		return true
	})
	buf := copyBuffers.Get().(*[copyStep]byte)
	defer copyBuffers.Put(buf)
	for i := 0; err == nil && i < len(data); i++ {
		err = read(buf[:data[i].len()], data[i].from)
	}
	return err
}
