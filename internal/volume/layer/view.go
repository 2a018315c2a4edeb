package layer

import (
	"errors"
	"fmt"
	"sync"

	"github.com/argon-cluster/argon/internal/volume"
)

// View is an open snapshot. It caches a bounded part of the block map and reads the rest from the
// tables on demand. It is safe for concurrent use, remains valid during compaction, and becomes
// invalid when the snapshot is deleted.
type View struct {
	f  *Files
	id uint32

	mu      sync.Mutex
	version uint64 // the Files version for which the fields below are valid
	found   bool
	index   int // index of the snapshot's newest layer
	size    int64
	leaves  map[int]*leaf
}

// leaf is an entry in a View's cache. It holds the table rows for a range of regions, merged across
// the snapshot's layers.
type leaf struct {
	slots  [rowsPerPage * blocksPerRegion]uint8
	stamps [rowsPerPage]uint64
}

// maxLeaves bounds a view's cache. Each leaf takes 9.6 KiB and covers 400 MiB of the volume.
const maxLeaves = 256

// View opens a snapshot.
func (f *Files) View(id uint32) (*View, error) {
	v := &View{f: f, id: id}
	f.maps.RLock()
	defer f.maps.RUnlock()
	v.mu.Lock()
	defer v.mu.Unlock()
	if _, err := v.current(); err != nil {
		return nil, err
	}
	return v, nil
}

// current returns the replica's layer chain. If the chain has changed, current also invalidates the
// view's cache. The caller must hold v.mu, and must hold f.maps for reading.
func (v *View) current() (*chain, error) {
	c := v.f.chain.Load()
	if !v.found || v.version != v.f.version {
		v.index = c.snapshot(v.id)
		v.found, v.version, v.leaves = v.index >= 0, v.f.version, map[int]*leaf{}
		if v.found {
			v.size = int64(c.entries[v.index].Size)
		}
	}
	if !v.found {
		return nil, fmt.Errorf("snapshot %d: %w", v.id, volume.ErrNoSnapshot)
	}
	return c, nil
}

// leaf returns the view's cache entry with the given number, and loads it from the layer tables if
// necessary.
func (v *View) leaf(c *chain, g geometry, number int) (*leaf, error) {
	if l := v.leaves[number]; l != nil {
		return l, nil
	}
	l := &leaf{}
	first := number * rowsPerPage
	for i := range v.index + 1 {
		err := c.layers[i].table.rows(first, func(region int, r row) bool {
			at := region - first
			if at >= rowsPerPage {
				return false
			}
			l.stamps[at] = max(l.stamps[at], r.stamp)
			for b := 0; !c.holdsAll(i) && b < int(g.perRegion()); b++ {
				if r.held&(1<<b) != 0 {
					l.slots[at*blocksPerRegion+b] = c.slots[i]
				}
			}
			return true
		})
		if err != nil {
			return nil, err
		}
	}
	if len(v.leaves) >= maxLeaves {
		clear(v.leaves)
	}
	v.leaves[number] = l
	return l, nil
}

// withSlots calls the callback with the chain and a lookup function, which maps any block in the
// range to the slot that identifies its layer. No block moves between layers until the callback
// returns.
func (v *View) withSlots(off, n int64, use func(c *chain, slot func(block int64) uint8) error) error {
	v.f.maps.RLock()
	defer v.f.maps.RUnlock()
	c, leaves, err := v.leavesFor(off, n)
	if err != nil {
		return err
	}
	g := v.f.geometry()
	return use(c, func(block int64) uint8 {
		region := int(block / g.perRegion())
		return leaves[region/rowsPerPage].slots[region%rowsPerPage*blocksPerRegion+int(block%g.perRegion())]
	})
}

// leavesFor returns the view's cache entries (leaves) that cover a byte range.
func (v *View) leavesFor(off, n int64) (*chain, map[int]*leaf, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	c, err := v.current()
	if err != nil {
		return nil, nil, err
	}
	g := v.f.geometry()
	leaves := map[int]*leaf{}
	for number := int(off / g.region / rowsPerPage); int64(number)*rowsPerPage*g.region < off+n; number++ {
		if leaves[number], err = v.leaf(c, g, number); err != nil {
			return nil, nil, err
		}
	}
	return c, leaves, nil
}

// Size returns the volume's size when the snapshot was taken.
func (v *View) Size() int64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.size
}

// overlap returns how many bytes of a range fall within the snapshot.
func (v *View) overlap(off, n int64) int64 { return max(0, min(n, v.Size()-off)) }

// ReadAt fills p. Offsets beyond the snapshot's size read as zeros. It returns volume.ErrDamaged instead of wrong data.
func (v *View) ReadAt(p []byte, off int64) error {
	err := v.read(p, off)
	if errors.Is(err, volume.ErrDamaged) {
		v.f.needsScrub.Store(true)
	}
	return err
}

func (v *View) read(p []byte, off int64) error {
	n := v.overlap(off, int64(len(p)))
	clear(p[n:])
	return v.withSlots(off, n, func(c *chain, slot func(int64) uint8) error {
		return c.runs(v.f.geometry(), off, n, slot, func(s span, slot uint8) (bool, error) {
			return true, c.readSlot(slot, p[s.from-off:s.to-off], s.from)
		})
	})
}

// ReadCached always returns false.
func (v *View) ReadCached([]byte, int64) bool { return false }

// leafSpan returns the number of volume bytes that one entry of the view's cache (a leaf) covers.
// Extents and Changed work in steps of this size.
func (v *View) leafSpan() int64 { return rowsPerPage * v.f.geometry().region }

// Extents calls the callback for each hole or data extent in the range, until the callback returns
// false. The callback must not use the view. Holes read as zeros.
func (v *View) Extents(off, n int64, found func(n int64, hole bool) bool) error {
	inside := v.overlap(off, n)
	more := true
	m := merger{found: found}
	for at := off; more && at < off+inside; at += v.leafSpan() {
		part := min(v.leafSpan(), off+inside-at)
		err := v.withSlots(at, part, func(c *chain, slot func(int64) uint8) error {
			return v.f.extents(c, slot, at, part, func(n int64, hole bool) bool {
				more = m.add(n, hole)
				return more
			})
		})
		if err != nil {
			return err
		}
	}
	if more && n > inside {
		m.add(n-inside, true)
	}
	m.flush()
	return nil
}

// Changed is like Files.Changed for the snapshot.
func (v *View) Changed(since uint64, off, n, grain int64, bits []byte) error {
	v.f.maps.RLock()
	defer v.f.maps.RUnlock()
	v.mu.Lock()
	defer v.mu.Unlock()
	c, err := v.current()
	if err != nil {
		return err
	}
	g := v.f.geometry()
	changed(g, v.f.sb.Load().Generation, since, off, n, grain, bits, func(region int) uint64 {
		l, lerr := v.leaf(c, g, region/rowsPerPage)
		if lerr != nil {
			err = lerr
			return 0
		}
		return l.stamps[region%rowsPerPage]
	})
	return err
}

// HasData is like Files.HasData for the snapshot.
func (v *View) HasData(off, n, grain int64, bits []byte) error {
	return hasData(v.Extents, off, n, grain, bits)
}

// Close closes the view and leaves the files open.
func (v *View) Close() error { return nil }

// LastView returns a View of the given snapshot, and caches the View for later calls. It is for
// callers that read a snapshot in chunks.
func (f *Files) LastView(id uint32) (*View, error) {
	f.views.Lock()
	defer f.views.Unlock()
	if f.view == nil || f.view.id != id {
		v, err := f.View(id)
		if err != nil {
			return nil, err
		}
		f.view = v
	}
	return f.view, nil
}

// Revert restores a range from a snapshot, with zeros beyond the snapshot's size. Blocks not
// written since the snapshot are left alone. A sector that is damaged in the snapshot
// becomes damaged in the volume.
func (f *Files) Revert(v *View, off, n int64, generation uint64) error {
	differs, err := f.divergedSpans(v, off, n)
	if err != nil {
		return err
	}
	for _, s := range differs {
		if err := f.revert(v, s, generation); err != nil {
			return err
		}
	}
	return nil
}

// divergedSpans returns the parts of a range in which the live volume and the snapshot read from
// different layers.
func (f *Files) divergedSpans(v *View, off, n int64) (differs []span, err error) {
	inside := v.overlap(off, n)
	err = v.withSlots(off, inside, func(c *chain, slot func(int64) uint8) error {
		return c.runs(f.geometry(), off, inside, slot, func(s span, there uint8) (bool, error) {
			return true, c.runs(f.geometry(), s.from, s.len(), c.slot, func(s span, here uint8) (bool, error) {
				// Compare the layers instead of their slot numbers, because two slot numbers may
				// refer to the same layer; see chain.where.
				if c.bySlot[here] != c.bySlot[there] {
					differs = appendSpan(differs, s)
				}
				return true, nil
			})
		})
	})
	if n > inside {
		differs = appendSpan(differs, span{off + inside, off + n})
	}
	return differs, err
}

func (f *Files) revert(v *View, s span, generation uint64) error {
	type extent struct {
		span
		hole bool
	}
	var list []extent
	at := s.from
	err := v.Extents(s.from, s.len(), func(n int64, hole bool) bool {
		list = append(list, extent{span{at, at + n}, hole})
		at += n
		return true
	})
	if err != nil {
		return err
	}
	buf := make([]byte, min(copyStep, s.len()))
	for _, e := range list {
		if e.hole {
			if err := f.Zero(e.from, e.len(), generation); err != nil {
				return err
			}
			continue
		}
		for at := e.from; at < e.to; at += int64(len(buf)) {
			p := buf[:min(int64(len(buf)), e.to-at)]
			if err := f.readToCopy(v.read, p, at); err != nil {
				return err
			}
			if err := f.Write(p, at, generation); err != nil {
				return err
			}
		}
	}
	return nil
}
