package layer

import (
	"errors"
	"fmt"
	"slices"
	"sync"
)

// This file copies blocks between layers.

// fetched is the content of a block that was read from a snapshot's layer or from the base, in
// order to be copied up to a writable layer.
type fetched struct {
	span
	buffer *[copyStep]byte
	// wanted is set if the block still needs to be copied up to a writable layer. It is false if
	// another request has copied the block since the block was read.
	wanted bool
}

// fetch reads the old content of the first and last block of a write request. It reads such a block
// only if the request covers it partly and the block must be copied up to a writable layer. fetch
// runs before the request waits for the commit lock, so that all waiting requests read from disk
// concurrently. The data stays valid because it comes from layers that are never written. fetch
// does not look for holes, because SEEK_HOLE scans a file up to the next hole, and a full volume
// has no holes.
func (f *Files) fetch(r *request) error {
	c, g := f.chain.Load(), f.geometry()
	if c.where == nil || g.block > copyStep {
		return nil
	}
	for _, block := range slices.Compact([]int64{r.off / g.block, (r.off + r.n - 1) / g.block}) {
		s, slot := g.span(block), c.slot(block)
		if shares := c.bySlot[slot] != nil && c.layers[c.target].mayShare(); shares || c.writable[slot] || r.covers(s) {
			continue
		}
		buffer := copyBuffers.Get().(*[copyStep]byte)
		r.below = append(r.below, fetched{span: s, buffer: buffer})
		if err := f.readToCopy(f.ReadAt, buffer[:s.len()], s.from); err != nil { // ReadAt finds the block even if it has moved
			return fmt.Errorf("read %d bytes at %d from the layer below: %w", s.len(), s.from, err)
		}
	}
	return nil
}

// mayShare reports whether a reflink into this layer is expected to work. It returns true if a
// reflink has succeeded before, or if none has been attempted yet. Even on a file system that
// supports reflinks, a reflink can fail, for example when the file system is full.
func (l *layerFiles) mayShare() bool { return l.shared.Load() || !l.copied.Load() }

func (r *request) release() {
	for _, f := range r.below {
		copyBuffers.Put(f.buffer)
	}
	r.below = nil
}

// copyUp copies the blocks that request r needs into the writable layers, which are the layers
// above the newest snapshot. It holds Files.maps while it looks up the blocks' location. Without
// that lock, compaction could move a block and free its old space. The source blocks are never
// written.
func (b *batch) copyUp(r *request) error {
	wants := b.toCopy
	b.toCopy = nil
	if b.f.hooks.ForgetCopyUp {
		return nil
	}
	for _, f := range r.below {
		if f.wanted {
			if err := b.into.data.put(f.span, f.buffer[:f.len()], true); err != nil {
				return fmt.Errorf("copy %d bytes at %d from the layer below: %w", f.len(), f.from, err)
			}
		}
	}
	b.f.maps.RLock()
	defer b.f.maps.RUnlock()
	for _, w := range wants {
		err := b.c.runs(b.g, w.from, w.len(), b.c.slot, func(s span, slot uint8) (bool, error) {
			return true, b.f.copy(b.c, b.into, slot, s)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// copy copies a byte range from one layer to another, by reflink if possible. The source layer is
// given by its slot, which is its identifier in the block map.
func (f *Files) copy(c *chain, into *layerFiles, slot uint8, s span) error {
	l, to := c.bySlot[slot], into.data
	if l != nil {
		if to.share(l.data, s) {
			into.shared.Store(true)
			return nil
		}
		into.copied.Store(true)
	}
	at := s.from
	var failed error
	err := c.slotExtents(slot, s, func(n int64, hole bool) bool {
		if hole {
			failed = to.punch(span{at, at + n}) // a failed attempt may have left data here
		} else {
			failed = f.copyData(c, to, slot, span{at, at + n})
		}
		at += n
		return failed == nil
	})
	if err = errors.Join(err, failed); err != nil {
		return fmt.Errorf("copy %d bytes at %d from the layer below: %w", s.len(), s.from, err)
	}
	return nil
}

// copyStep is the size of a copy buffer in bytes.
const copyStep = 256 << 10

var copyBuffers = sync.Pool{New: func() any { return new([copyStep]byte) }}

func (f *Files) copyData(c *chain, to *checkedFile, slot uint8, s span) error {
	read := func(p []byte, off int64) error { return c.readSlot(slot, p, off) }
	buf := copyBuffers.Get().(*[copyStep]byte)
	defer copyBuffers.Put(buf)
	for at := s.from; at < s.to; at += int64(len(buf)) {
		p := buf[:min(int64(len(buf)), s.to-at)]
		if err := f.readToCopy(read, p, at); err != nil {
			return err
		}
		if err := to.put(spanOf(p, at), p, false); err != nil {
			return err
		}
	}
	return nil
}
