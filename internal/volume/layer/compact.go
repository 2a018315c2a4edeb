package layer

import (
	"errors"
	"fmt"
	"path"
	"slices"
)

const (
	// moveRegions is the maximum number of regions whose data is moved by one step of compaction,
	// or copied by one step of flattening.
	moveRegions = 4
	// stampRegions is the maximum number of regions in one compaction step. A step reaches this
	// limit when most of its regions have only a stamp to move and no data.
	stampRegions = 512
)

// cursor is the position of a compaction or flatten scan over a layer's regions. It need not be
// persisted, because losing it costs at most one extra scan.
type cursor struct {
	layer  uint32
	region int
	// drained is set when a pass over the layer's regions has found nothing left to move to the
	// layer below.
	drained bool
	// damaged is set if the last step of flattening has failed at damaged data.
	damaged bool
}

// Compactable reports whether any adjacent layers have no snapshot between them.
func (f *Files) Compactable() bool {
	c := f.chain.Load()
	return c.mergeableLayer() >= 0
}

// mergeableLayer returns the index of the lowest layer that can be merged with the layer above it,
// or -1.
func (c *chain) mergeableLayer() int {
	return slices.IndexFunc(c.entries[:len(c.entries)-1], func(e Entry) bool { return e.Snapshot == 0 })
}

// MoveDown runs one compaction step: it moves some of a layer's blocks into the layer below. No
// snapshot separates the two layers, so readable content does not change. If the boolean result is
// true, the upper layer is empty and the caller should call DropLayer. MoveDown must not run
// concurrently with anything else that moves blocks or deletes snapshots.
//
// MoveDown first makes the copied data durable. It then updates the lower layer's table rows, and
// then the upper layer's rows. Only then does it free the upper layer's space. As a result, the
// newest layer that holds a block always has that block's correct content.
func (f *Files) MoveDown() (drained bool, err error) {
	c := f.current()
	i := c.mergeableLayer()
	if i < 0 {
		return false, nil
	}
	upper := c.entries[i+1].Number
	if f.compacting.layer != upper {
		f.compacting = cursor{layer: upper}
	}
	// Compaction discards a block instead of moving it if a newer layer also holds the block. That
	// newer layer's table rows must therefore be durable first.
	var p *movePlan
	err = c.settle()
	if err == nil {
		p, err = f.planMove(c, i)
	}
	if err == nil && p.empty() {
		f.compacting.drained = true
		return true, nil
	}
	if err == nil {
		err = f.moveDown(c, i, p)
	}
	if err != nil {
		return false, fmt.Errorf("replica %s: compact layer %d: %w", f.dir, upper, err)
	}
	f.compacting.region = p.next
	return false, nil
}

// current returns the layer chain, reading it while holding f.maps. It is for callers that do not
// otherwise prevent the chain from being replaced.
func (f *Files) current() *chain {
	f.maps.RLock()
	defer f.maps.RUnlock()
	return f.chain.Load()
}

// movePlan describes the work of one compaction step.
type movePlan struct {
	blocks []int64 // blocks held by the upper layer
	unused map[int64]bool
	down   []mark // row changes for the lower layer's table
	clear  []mark // row changes for the upper layer's table
	next   int    // region at which to continue
}

func (p *movePlan) empty() bool { return len(p.down) == 0 }

// full reports whether the plan has enough work for one step.
func (p *movePlan) full() bool { return len(p.clear) == moveRegions || len(p.down) == stampRegions }

// add adds the upper layer's row for a region to the plan.
func (p *movePlan) add(g geometry, region int, r row) {
	p.next = region + 1
	p.down = append(p.down, mark{region: region, stamp: r.stamp, set: r.held})
	if r.held == 0 {
		return
	}
	p.clear = append(p.clear, mark{region: region, clear: r.held})
	for b := range g.perRegion() {
		if r.held&(1<<b) != 0 {
			p.blocks = append(p.blocks, int64(region)*g.perRegion()+b)
		}
	}
}

// planMove finds the next regions to move from layer i+1 to layer i. A region qualifies if layer
// i+1 holds blocks of it, or has a newer stamp for it than layer i. A layer can have a stamp for a
// region without holding any of its blocks. The reason is that, among adjacent layers with no
// snapshot between them, the lowest layer records the stamps for writes to all of them.
func (f *Files) planMove(c *chain, i int) (*movePlan, error) {
	g := f.geometry()
	p := &movePlan{unused: map[int64]bool{}}
	below := c.layers[i].table.stamps()
	var failed error
	err := c.layers[i+1].table.rows(f.compacting.region, func(region int, r row) bool {
		wanted := r.held != 0
		if !wanted && r.stamp != 0 {
			var stamp uint64
			stamp, failed = below(region)
			wanted = stamp < r.stamp
		}
		if wanted && failed == nil {
			p.add(g, region, r)
		}
		return failed == nil && !p.full()
	})
	if err = errors.Join(err, failed); err == nil {
		err = c.findUnused(g, i+1, p)
	}
	return p, err
}

// findUnused finds the blocks of layer i that are never read, because a newer layer also holds them
// and no snapshot separates the two layers.
func (c *chain) findUnused(g geometry, i int, p *movePlan) error {
	if len(p.clear) == 0 {
		return nil
	}
	picked := map[int]uint16{}
	for _, m := range p.clear {
		picked[m.region] = m.clear
	}
	for j := i; j < len(c.layers)-1 && c.entries[j].Snapshot == 0; j++ {
		err := c.layers[j+1].table.rows(p.clear[0].region, func(region int, r row) bool {
			for b := range g.perRegion() {
				if r.held&picked[region]&(1<<b) != 0 {
					p.unused[int64(region)*g.perRegion()+b] = true
				}
			}
			return region < p.next
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// blockWrites makes new in-place writes to the given blocks wait until the returned function is
// called. blockWrites returns after all in-flight writes to those blocks have finished.
func (f *Files) blockWrites(blocks []int64) (release func()) {
	m := &moving{blocks: map[int64]bool{}, done: make(chan struct{})}
	for _, b := range blocks {
		m.blocks[b] = true
	}
	f.maps.Lock()
	defer f.maps.Unlock()
	f.moving.Store(m)
	return func() {
		f.moving.Store(nil)
		close(m.done)
	}
}

func (f *Files) moveDown(c *chain, i int, p *movePlan) error {
	g, lower, upper := f.geometry(), c.layers[i], c.layers[i+1]
	if i >= c.target {
		defer f.blockWrites(p.blocks)()
	}
	for _, b := range p.blocks {
		if p.unused[b] {
			continue
		}
		if err := f.copy(c, lower, c.slots[i+1], g.span(b)); err != nil {
			return err
		}
	}
	if !f.hooks.MoveUnsynced {
		if err := lower.data.sync("moved blocks"); err != nil {
			return err
		}
	}
	if err := lower.table.apply(p.withoutUnused(g)); err != nil {
		return err
	}
	if err := upper.table.apply(p.clear); err != nil {
		return err
	}
	f.moved(c, i, p.blocks)
	for _, s := range g.spans(p.blocks) {
		if err := upper.data.punch(s); err != nil {
			return err
		}
	}
	return nil
}

// withoutUnused returns the planned row changes for the lower layer's table. It leaves out each
// block that is superseded by a copy in a newer layer, because compaction did not move such blocks.
func (p *movePlan) withoutUnused(g geometry) []mark {
	marks := slices.Clone(p.down)
	for i := range marks {
		for b := range g.perRegion() {
			if p.unused[int64(marks[i].region)*g.perRegion()+b] {
				marks[i].set &^= 1 << b
			}
		}
	}
	return marks
}

// moved records that the given blocks have moved from layer i+1 to layer i. After it returns,
// nothing accesses those blocks at their old location.
func (f *Files) moved(c *chain, i int, blocks []int64) {
	f.maps.Lock()
	defer f.maps.Unlock()
	for _, b := range blocks {
		c.move(b, c.slots[i+1], c.slots[i])
	}
	f.version++
}

// spans returns the merged byte ranges of a sorted list of blocks.
func (g geometry) spans(blocks []int64) []span {
	var list []span
	for _, b := range blocks {
		list = appendSpan(list, g.span(b))
	}
	return list
}

// Settle syncs the layer table entries that have been written but are not yet durable.
// DeleteSnapshot and DropBase sync these entries too, but writes to the volume are paused while
// they do. Calling Settle first shortens that pause.
func (f *Files) Settle() error { return f.current().settle() }

// settle syncs every layer table's provisional entries, which have been written but are not yet
// durable.
func (c *chain) settle() error {
	for _, l := range c.layers {
		if err := l.table.settle(); err != nil {
			return err
		}
	}
	return nil
}

// DropLayer removes the layer that MoveDown has emptied from the chain, and deletes the layer's
// files.
func (f *Files) DropLayer() error {
	c := f.chain.Load()
	i := c.mergeableLayer()
	if i < 0 || !f.compacting.drained || f.compacting.layer != c.entries[i+1].Number {
		return nil
	}
	entries := slices.Clone(c.entries)
	gone := entries[i+1]
	entries[i].Snapshot, entries[i].Generation, entries[i].Size = gone.Snapshot, gone.Generation, gone.Size
	entries = slices.Delete(entries, i+1, i+2)
	if err := f.Update(func(sb *Superblock) { sb.Layers = entries }); err != nil {
		return err
	}
	upper := c.layers[i+1]
	next := newChain(entries, slices.Delete(slices.Clone(c.layers), i+1, i+2),
		slices.Delete(slices.Clone(c.slots), i+1, i+2), c.base, c.stamps, c.where)
	f.replace(next.withoutUnneededMap())
	f.compacting = cursor{}
	_ = upper.close()
	// The next Open deletes any leftover files.
	_ = f.fs.RemoveAll(path.Join(f.dir, dataName(gone.Number)))
	_ = f.fs.RemoveAll(path.Join(f.dir, sumsName(gone.Number)))
	_ = f.fs.RemoveAll(path.Join(f.dir, tableName(gone.Number)))
	return nil
}

// withoutUnneededMap returns the chain without its block map if there is only one layer and no
// base. Otherwise it returns c.
func (c *chain) withoutUnneededMap() *chain {
	if len(c.layers) > 1 || c.based() {
		return c
	}
	return newChain(c.entries, c.layers, []uint8{0}, c.base, c.stamps, nil)
}
