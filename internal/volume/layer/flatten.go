package layer

import (
	"errors"
	"fmt"
	"slices"

	"github.com/argon-cluster/argon/internal/volume"
)

// Based reports whether the replica has a base.
func (f *Files) Based() bool { return f.sb.Load().Base != BaseRef{} }

// Flattened returns CopyDown's progress since the replica was opened, in bytes, and whether damage in
// the base has stopped it. It must not be called concurrently with CopyDown.
func (f *Files) Flattened() (bytes uint64, baseDamaged bool) {
	if !f.Based() {
		return 0, false
	}
	return uint64(min(int64(f.flattening.region)*f.geometry().region, f.Size())), f.flattening.damaged
}

// flattenRegions bounds the regions that one flatten step scans. It is large because holes in the
// base are cheap to process.
const flattenRegions = 512

// FlattenStepBytes returns the maximum number of bytes that one CopyDown call writes.
func (f *Files) FlattenStepBytes() int64 { return (moveRegions + 1) * f.geometry().region }

// CopyDown runs one step of flattening: it copies into the oldest layer some of the data that
// exists only in the base. Readable content does not change. If the boolean result is true, the
// base is no longer needed and the caller should call DropBase. CopyDown must not run concurrently
// with anything that takes or deletes snapshots, or that copies or moves blocks to a lower layer.
func (f *Files) CopyDown() (done bool, err error) {
	c := f.chain.Load()
	if !c.based() {
		return false, nil
	}
	missing, next, err := f.onlyInBase(c)
	if err == nil {
		err = f.copyDown(c, f.geometry().spans(missing))
	}
	f.flattening.damaged = errors.Is(err, volume.ErrDamaged)
	if err != nil {
		return false, fmt.Errorf("replica %s: copy from base: %w", f.dir, err)
	}
	f.flattening.region = next
	f.flattening.drained = next == f.geometry().regions()
	return f.flattening.drained, nil
}

// onlyInBase returns the next blocks that flattening must copy from the base, up to a bounded
// amount of data. A block must be copied if none of the oldest layers holds it. The oldest layers
// are those up to the first snapshot, or all layers if there is no snapshot.
func (f *Files) onlyInBase(c *chain) (blocks []int64, next int, err error) {
	g := f.geometry()
	region := f.flattening.region
	last := min(region+flattenRegions, g.regions())
	held, err := c.heldByOldest(region, last)
	if err != nil {
		return nil, 0, err
	}
	var data int64
	for ; region < last && data < moveRegions*g.region; region++ {
		mask := held[0]
		held = held[1:]
		for b := range g.perRegion() {
			block := int64(region)*g.perRegion() + b
			if mask&(1<<b) == 0 && block*g.block < g.size {
				blocks = append(blocks, block)
			}
		}
		s := span{int64(region) * g.region, min(int64(region+1)*g.region, g.size)}
		err := c.base.extents(s.from, s.len(), func(n int64, hole bool) bool {
			if !hole {
				data += n
			}
			return true
		})
		if err != nil {
			return nil, 0, err
		}
	}
	return blocks, region, nil
}

// heldByOldest returns a bitmask of blocks for each region in [from, to). A block's bit is set if
// one of the oldest layers holds the block. The oldest layers are those up to the first snapshot,
// or all layers if there is no snapshot.
func (c *chain) heldByOldest(from, to int) ([]uint16, error) {
	group := len(c.layers)
	if named := slices.IndexFunc(c.entries, func(e Entry) bool { return e.Snapshot != 0 }); named >= 0 {
		group = named + 1
	}
	held := make([]uint16, to-from)
	for _, l := range c.layers[:group] {
		err := l.table.rows(from, func(region int, r row) bool {
			if region < to {
				held[region-from] |= r.held
			}
			return region < to
		})
		if err != nil {
			return nil, err
		}
	}
	return held, nil
}

// copyDown copies ranges from the base into the oldest layer, which must not hold any block in
// those ranges. If that layer is writable, concurrent writes also copy blocks into it, so copyDown
// takes the commit lock.
func (f *Files) copyDown(c *chain, spans []span) error {
	if len(spans) == 0 {
		return nil
	}
	for _, s := range spans { // Unlike a copy, the base can still be repaired.
		if err := readAll(c.base.extents, c.base.readAt, s); err != nil {
			if errors.Is(err, volume.ErrDamaged) {
				f.needsScrub.Store(true) // The scrub reports why flattening waits.
			}
			return err
		}
	}
	if c.target == 0 {
		f.commit.mu.Lock()
		defer f.commit.mu.Unlock()
		var requests []*request
		for _, s := range spans {
			requests = append(requests, &request{off: s.from, n: s.len(), copyOnly: true})
		}
		return f.commitBatch(requests)
	}
	b := &batch{f: f, c: c, g: f.geometry(), into: c.layers[0], marks: map[int]mark{}, held: map[int64]bool{}}
	for _, s := range spans {
		if err := f.copy(c, b.into, 0, s); err != nil {
			return err
		}
		for block := s.from / b.g.block; block*b.g.block < s.to; block++ {
			b.hold(block)
		}
	}
	if err := b.into.data.sync("copied blocks"); err != nil {
		return err
	}
	if err := b.into.table.apply(sorted(b.marks)); err != nil {
		return err
	}
	f.maps.Lock()
	defer f.maps.Unlock()
	for block := range b.held {
		c.move(block, 0, c.slots[0])
	}
	f.version++
	return nil
}

// DropBase detaches the base after CopyDown has finished.
func (f *Files) DropBase() error {
	c := f.chain.Load()
	if !c.based() || !f.flattening.drained {
		return nil
	}
	if err := c.settle(); err != nil {
		return fmt.Errorf("replica %s: %w", f.dir, err)
	}
	if err := f.Update(func(sb *Superblock) { sb.Base, sb.BaseSize = BaseRef{}, 0 }); err != nil {
		return err
	}
	next := newChain(c.entries, c.layers, c.slots, &lazyBase{}, c.stamps, c.where)
	f.replace(next.withoutUnneededMap())
	f.flattening = cursor{}
	_ = c.base.close() // no longer in use
	return nil
}
