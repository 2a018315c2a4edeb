package mirror

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file deals with data that does not match its checksums (D1).
//
// A read that finds damage tries the other in-sync replicas. If each has some damage in the range, the primary
// salvages the range: it combines the intact sectors of all replicas. Independently of the read, it heals the region: it
// repairs each replica with the salvaged data, and records the sectors that are lost on all of them.

const (
	// MaxDamagedRanges is the maximum number of damaged ranges in a volume's record.
	MaxDamagedRanges = 64
	// maxQueuedHeals bounds the regions that wait to be healed. The others are left to a later read or scrub.
	maxQueuedHeals = 1024
)

// region identifies Config.Grain bytes of a snapshot or, if snapshot is 0, of the volume.
type region struct {
	snapshot uint32
	off      int64
}

// healer heals regions in the background, one at a time.
type healer struct {
	queue []region
	busy  bool
}

// finding is the result of healing a region.
type finding struct {
	snapshot uint32
	checked  volume.Range
	lost     []volume.Range
}

// gather reads a range from all in-sync replicas, and passes their combined data to then. The caller must have locked
// the range. data is nil if no replica could read it.
func (c *Core) gather(of *op, then func(copies *op, data []byte)) {
	o := &op{verb: wire.Salvage, to: members, snapshot: of.snapshot, off: of.off, len: of.len, each: map[uint32][]byte{}}
	for _, p := range c.peers {
		o.each[p.id] = make([]byte, o.len)
	}
	o.then = func(o *op) {
		var data []byte
		for _, p := range c.peers {
			switch {
			case o.succeeded&p.bit == 0:
			case data == nil:
				data = slices.Clone(o.each[p.id])
			default:
				c.marker.Patch(data, o.each[p.id])
			}
		}
		then(o, data)
	}
	c.start(o)
}

// readAround continues a read for which every reachable replica has reported damage.
func (c *Core) readAround(o *op) {
	o.salvaging = true
	if !o.current() || o.target.copy.emptied {
		c.salvage(o)
		return
	}
	// The resync is about to overwrite what may be the last good copy (D2). That copy may have unacknowledged
	// writes, so each in-sync replica accepts only the pages that match its checksums.
	old := &op{verb: wire.Salvage, to: targetOnly, target: o.target, run: o.run, off: o.off, len: o.len, data: make([]byte, o.len)}
	old.then = func(*op) {
		if old.succeeded == 0 || !o.current() {
			c.salvage(o)
			return
		}
		if !c.breaks(BreakRepairStale) {
			o.target.hideStale(c.marker, old.data, o.off)
		}
		c.start(&op{
			verb: wire.Repair, to: damagedMembers, damaged: o.damaged, ifRecorded: !c.breaks(BreakRepairStale),
			snapshot: o.snapshot, off: o.off, len: o.len, data: old.data,
			then: func(repair *op) {
				o.err = repair.err // The resync must try again.
				c.salvage(o)
			},
		})
	}
	c.start(old)
}

// salvage completes a read that no single replica can serve. Lost sectors fail a client's read. A resync copies their
// markers, so that the rest of the volume regains its redundancy.
func (c *Core) salvage(o *op) {
	c.gather(o, func(_ *op, data []byte) {
		switch lost := len(c.marker.Find(data, o.off)) > 0; {
		case data == nil, lost && o.req != nil:
			o.err = fmt.Errorf("read %d bytes at %d: no in-sync replica is intact: %w", o.len, o.off, volume.ErrDamaged)
		case lost && c.mayReplaceGoodCopy(o.target):
			o.err = fmt.Errorf("%s: %w, but an absent replica may be intact: start or remove that replica's server",
				c.describe(region{o.snapshot, o.off}), volume.ErrDamaged)
		}
		copy(o.data, data)
		o.salvaging = false
		c.readDone(o)
	})
}

// mayReplaceGoodCopy reports whether an older replica with data is out of sync. The controller would delete that replica
// once the target is in sync (D2).
func (c *Core) mayReplaceGoodCopy(target *peer) bool {
	return slices.ContainsFunc(c.peers, func(p *peer) bool {
		return p.id < target.id && p.behind && p.role != member && c.replicaRecord(p.id).GetEqualBefore() != 0
	})
}

// queueHeal schedules the healing of the regions that a range touches.
func (c *Core) queueHeal(snapshot uint32, r volume.Range) {
	for off := r.Start - r.Start%c.cfg.Grain; off < r.End && len(c.healer.queue) < maxQueuedHeals; off += c.cfg.Grain {
		if next := (region{snapshot, off}); !slices.Contains(c.healer.queue, next) {
			c.healer.queue = append(c.healer.queue, next)
		}
	}
}

// recheck schedules another look at the recorded damage within a range, which may have been overwritten or repaired.
func (c *Core) recheck(snapshot uint32, off, n int64) {
	for _, d := range c.volume.GetDamagedRanges() {
		overlap := volume.Range{Start: max(off, int64(d.GetStart())), End: min(off+n, int64(d.GetEnd()))}
		if d.GetSnapshotId() == snapshot && overlap.Len() > 0 {
			c.queueHeal(snapshot, overlap)
		}
	}
}

// recheckAll is like recheck for all recorded damage.
func (c *Core) recheckAll() {
	for _, d := range c.volume.GetDamagedRanges() {
		c.queueHeal(d.GetSnapshotId(), volume.Range{Start: int64(d.GetStart()), End: int64(d.GetEnd())})
	}
}

// tryHeal heals the next queued region. It waits for earlier findings to be recorded, because heal compares with the record.
func (c *Core) tryHeal() {
	h := &c.healer
	if h.busy || len(h.queue) == 0 || slices.ContainsFunc(c.facts, func(f fact) bool { return f.found != nil }) {
		return
	}
	next := h.queue[0]
	h.busy, h.queue = true, h.queue[1:]
	c.heal(next, func(*finding) { h.busy = false })
}

// heal repairs a region on all in-sync replicas, and then calls done. The finding is nil if the region no longer exists,
// or if a replica could not be read or repaired.
func (c *Core) heal(r region, done func(*finding)) {
	size, mode := c.cfg.Size, shared
	if r.snapshot != 0 {
		size, mode = int64(c.snapshotRecord(r.snapshot).GetSizeBytes()), unlocked
	}
	if r.off >= size {
		done(nil)
		return
	}
	var found *finding
	o := &op{verb: wire.Repair, to: damagedMembers, lock: mode, snapshot: r.snapshot, off: r.off, len: min(c.cfg.Grain, size-r.off)}
	o.onLocked = func(o *op) {
		o.salvaging = true
		c.gather(o, func(copies *op, data []byte) {
			if o.data, o.salvaging = data, false; data != nil {
				o.damaged = c.repairable(copies, data)
			}
			if data != nil && copies.err == nil {
				found = &finding{r.snapshot, volume.Range{Start: o.off, End: o.off + o.len}, c.marker.Find(data, o.off)}
				c.recordFinding(found)
			}
			c.dispatch(o)
		})
	}
	o.then = func(o *op) {
		if o.err != nil {
			found = nil
		}
		done(found)
	}
	c.submit(o)
}

// repairable returns the replicas whose copies lack some of the salvaged data.
func (c *Core) repairable(copies *op, data []byte) (mask uint32) {
	for _, p := range c.peers {
		if copies.succeeded&p.bit != 0 && c.marker.Patch(copies.each[p.id], data) {
			mask |= p.bit
			c.notifyOnce(argonv1.Severity_SEVERITY_WARNING, "replica-repaired", fmt.Sprint(p.id, c.now/time.Minute),
				"replica %d is damaged in %s; repairing it from a good replica", p.id, c.describe(region{copies.snapshot, copies.off}))
		}
	}
	return mask
}

func (c *Core) describe(r region) string {
	if r.snapshot == 0 {
		return fmt.Sprintf("the region at offset %d", r.off)
	}
	return fmt.Sprintf("the region at offset %d of snapshot %s", r.off, c.snapshotRecord(r.snapshot).GetName())
}

// recordFinding updates the damaged ranges in the volume's record, unless they are correct.
func (c *Core) recordFinding(f *finding) {
	same := func(a, b *argonv1.DamagedRange) bool { return proto.Equal(a, b) }
	if slices.EqualFunc(f.appliedTo(c.volume), c.volume.GetDamagedRanges(), same) {
		return
	}
	c.record(fact{found: f})
	c.queueHeal(f.snapshot, f.checked) // A write may heal the range before it is in the record.
	if len(f.lost) > 0 {
		c.notifyOnce(argonv1.Severity_SEVERITY_ERROR, "data-damaged", fmt.Sprint(c.now/time.Minute),
			"%d bytes in %s are damaged on every in-sync replica, and cannot be read",
			volume.TotalLen(f.lost), c.describe(region{f.snapshot, f.checked.Start}))
	}
}

// appliedTo returns a volume's damaged ranges after the finding, sorted by snapshot and offset.
func (f *finding) appliedTo(v *catalogv1.Volume) (list []*argonv1.DamagedRange) {
	ranges := map[uint32][]volume.Range{f.snapshot: slices.Clone(f.lost)}
	for _, d := range record.DamagedRanges(v) {
		id, start, end := d.GetSnapshotId(), int64(d.GetStart()), int64(d.GetEnd())
		if id != f.snapshot {
			ranges[id] = append(ranges[id], volume.Range{Start: start, End: end})
			continue
		}
		before := volume.Range{Start: start, End: min(end, f.checked.Start)}
		after := volume.Range{Start: max(start, f.checked.End), End: end}
		ranges[id] = append(ranges[id], before, after)
	}
	for _, id := range slices.Sorted(maps.Keys(ranges)) {
		for _, r := range volume.MergeRanges(ranges[id]) {
			list = append(list, &argonv1.DamagedRange{SnapshotId: id, Start: uint64(r.Start), End: uint64(r.End)})
		}
	}
	return list[:min(len(list), MaxDamagedRanges)]
}
