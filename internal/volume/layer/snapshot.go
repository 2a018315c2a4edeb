package layer

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
)

// MaxSnapshots is the maximum number of snapshots per replica.
const MaxSnapshots = 100

// ErrTooMany indicates that the limit on snapshots or layers has been reached.
var ErrTooMany = errors.New("layer limit reached: delete snapshots first")

// ErrBacklog indicates that a snapshot must wait until compaction has reclaimed the space of deleted ones.
var ErrBacklog = errors.New("deleted snapshots still take too much space")

// prepared is a layer whose files were created in advance.
type prepared struct {
	number uint32
	layer  *layerFiles
}

// Prepare durably creates the next layer's files, so that Snapshot only has to write the
// superblock. It returns ErrTooMany or ErrBacklog if Snapshot would.
func (f *Files) Prepare() error {
	f.preparing.Lock()
	defer f.preparing.Unlock()
	c := f.chain.Load()
	if _, err := f.nextSlot(c, c.entries); err != nil {
		return err
	}
	return f.prepareLocked()
}

// nextSlot returns an unused slot, the one-byte identifier of a layer in the block map, for a new
// layer. It returns ErrTooMany if the limit on layers or snapshots has been reached.
func (f *Files) nextSlot(c *chain, entries []Entry) (uint8, error) {
	named := 0
	for _, e := range entries {
		if e.Snapshot != 0 {
			named++
		}
	}
	slot, err := c.freeSlot()
	if err != nil || named >= MaxSnapshots {
		return 0, fmt.Errorf("replica %s: %d snapshots in %d layers: %w", f.dir, named, len(entries), ErrTooMany)
	}
	return slot, nil
}

func (f *Files) prepareLocked() error {
	if f.prepared != nil {
		return nil
	}
	if err := f.checkBacklog(); err != nil {
		return err
	}
	sb, number := f.Superblock(), f.nextNumber()
	l, err := f.emptyLayer(number, sb)
	if err != nil {
		return fmt.Errorf("replica %s: prepare new layer: %w", f.dir, err)
	}
	f.prepared = &prepared{number: number, layer: l}
	return nil
}

// checkBacklog returns ErrBacklog if the replica takes more space than its snapshots, its current content and one more
// copy could. Quotas count no deleted snapshot, so deleting and taking snapshots must not outrun compaction.
func (f *Files) checkBacklog() error {
	if !f.Compactable() {
		return nil
	}
	used, err := f.used()
	if err != nil {
		return err
	}
	if copies := uint64(len(f.Snapshots()) + 2); used > copies*uint64(f.Size()) {
		return fmt.Errorf("replica %s: %w", f.dir, ErrBacklog)
	}
	return nil
}

// unprepare closes the prepared files. The next Prepare recreates them.
func (f *Files) unprepare() {
	f.preparing.Lock()
	defer f.preparing.Unlock()
	if f.prepared != nil {
		_ = f.prepared.layer.close()
		f.prepared = nil
	}
}

// Snapshot records the current content as the snapshot with the given ID, and starts a new layer.
// It does nothing if the newest snapshot already has that ID and nothing has been written since. In
// any other case, an existing snapshot with the same ID is deleted. It does not return ErrBacklog after Prepare.
func (f *Files) Snapshot(id uint32, generation uint64) error {
	f.preparing.Lock()
	defer f.preparing.Unlock()
	c := f.chain.Load()
	if done, err := c.isCurrentSnapshot(id); done || err != nil {
		return err
	}
	entries := slices.Clone(c.entries)
	for i := range entries {
		if entries[i].Snapshot == id {
			entries[i].Snapshot = 0
		}
	}
	slot, err := f.nextSlot(c, entries)
	if err != nil {
		return err
	}
	if err := f.prepareLocked(); err != nil {
		return err
	}
	next := f.prepared
	last := &entries[len(entries)-1]
	last.Snapshot, last.Generation, last.Size = id, generation, f.sb.Load().Size
	entries = append(entries, Entry{Number: next.number})
	if err := f.Update(func(sb *Superblock) { sb.Layers = entries }); err != nil {
		return err
	}
	f.prepared = nil
	// Stamps that are predicted from writes before the snapshot would enlarge the next incremental backup.
	f.recent.Store(nil)
	for _, l := range c.layers[c.target:] {
		l.dirty.Store(true)
	}
	where := c.where
	if where == nil {
		where = make([]atomic.Uint64, f.geometry().words())
	}
	f.replace(newChain(entries, append(slices.Clone(c.layers), next.layer), append(slices.Clone(c.slots), slot), c.base, c.stamps, where))
	return nil
}

// isCurrentSnapshot reports whether the newest snapshot has the given ID and nothing has been
// written since.
func (c *chain) isCurrentSnapshot(id uint32) (bool, error) {
	n := len(c.entries)
	if n < 2 || c.entries[n-2].Snapshot != id {
		return false, nil
	}
	return c.top().table.holdsNothing()
}

// Snapshots lists the snapshots, oldest first. Each snapshot is represented by the superblock entry
// of its newest layer.
func (f *Files) Snapshots() []Entry {
	return slices.DeleteFunc(slices.Clone(f.sb.Load().Layers), func(e Entry) bool { return e.Snapshot == 0 })
}

// DeleteSnapshot deletes a snapshot. Compaction later merges the two layers that it separated.
func (f *Files) DeleteSnapshot(id uint32) error {
	c := f.chain.Load()
	i := c.snapshot(id)
	if i < 0 {
		return nil
	}
	// Once the snapshot is deleted, writes go directly to its layers. That is safe only if those
	// layers' tables have no unsynced entries other than stamps, so make the tables durable first.
	if err := c.settle(); err != nil {
		return fmt.Errorf("replica %s: %w", f.dir, err)
	}
	entries := slices.Clone(c.entries)
	entries[i].Snapshot = 0
	if err := f.Update(func(sb *Superblock) { sb.Layers = entries }); err != nil {
		return err
	}
	f.replace(newChain(entries, c.layers, c.slots, c.base, c.stamps, c.where))
	return nil
}

// Resize grows the volume. The new space reads as zeros.
func (f *Files) Resize(size int64) error {
	g := newGeometry(uint64(size), f.sb.Load().RegionSize)
	if size <= f.Size() {
		return nil
	}
	f.unprepare()
	c := f.chain.Load()
	for _, l := range c.layers {
		err := l.data.grow(size)
		if err == nil {
			err = l.table.resize(g.regions())
		}
		if err != nil {
			return fmt.Errorf("replica %s: grow to %d bytes: %w", f.dir, size, err)
		}
	}
	if err := f.Update(func(sb *Superblock) { sb.Size = uint64(size) }); err != nil {
		return err
	}
	var where []atomic.Uint64
	if c.where != nil {
		where = grown(c.where, g.words())
	}
	f.flattening = cursor{} // flattening must cover the new space too
	f.replace(newChain(c.entries, c.layers, c.slots, c.base, grown(c.stamps, g.regions()), where))
	return nil
}

func grown(old []atomic.Uint64, n int) []atomic.Uint64 {
	list := make([]atomic.Uint64, n)
	for i := range old {
		list[i].Store(old[i].Load())
	}
	return list
}
