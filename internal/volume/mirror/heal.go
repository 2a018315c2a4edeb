package mirror

import (
	"fmt"
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file deals with data that does not match its checksums (D1).
//
// A read that finds damage tries the other in-sync replicas. If each has some damage in the range, the primary
// salvages the range: it combines the intact sectors of all replicas. Independently of the read, it heals the region: it
// repairs each replica with the salvaged data, and records the sectors that are lost on all of them.

// maxQueuedHeals bounds the regions that wait to be healed. The others are left to a later read or scrub.
const maxQueuedHeals = 1024

// region identifies Config.Grain bytes of a snapshot or, if snapshot is 0, of the volume.
type region struct {
	snapshot uint32
	off      int64
}

// healer heals regions in the background, one at a time.
type healer struct {
	queue []region
	busy  bool
	// quietUntil limits the events about each replica, and under the ID 0 those about all replicas.
	quietUntil map[uint32]time.Duration
}

// gather reads a range from all in-sync replicas, and passes their combined data to then. The caller must have locked
// the range. data is nil if no replica could read it.
func (c *Core) gather(of *op, then func(copies *op, data []byte)) {
	o := &op{verb: wire.Salvage, to: members, snapshot: of.snapshot, off: of.off, len: of.len, each: map[uint32][]byte{}}
	for _, p := range c.peers {
		if c.requiredMask()&p.bit != 0 {
			o.each[p.id] = make([]byte, o.len)
		}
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
			o.err = old.err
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
	c.gather(o, func(copies *op, data []byte) {
		switch lost := len(c.marker.Find(data, o.off)) > 0; {
		case data == nil, lost && o.req != nil:
			o.err = fmt.Errorf("read %d bytes at %d: no in-sync replica is intact: %w", o.len, o.off, volume.ErrDamaged)
		case lost && copies.err != nil:
			o.err = fmt.Errorf("%s: read a replica that may be intact: %w", c.describe(region{o.snapshot, o.off}), copies.err)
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

// failedAsRecorded reports whether a read has failed within known damage. A salvage reads each such sector separately.
func (c *Core) failedAsRecorded(o *op, r volume.Range) bool {
	return o.err != nil && o.snapshot == 0 && volume.TotalLen(volume.DamagedWithin(c.volume, r)) == r.Len()
}

// recheck schedules another look at the recorded damage within a range, which may have been overwritten or repaired.
func (c *Core) recheck(off, n int64) {
	for _, damaged := range volume.DamagedWithin(c.volume, volume.Range{Start: off, End: off + n}) {
		c.queueHeal(0, damaged)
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
	c.heal(next, func(*volume.Finding) { h.busy = false })
}

// heal repairs a region on all in-sync replicas, and then calls done. The finding is nil if the region no longer exists,
// or if a replica could not be read or repaired.
func (c *Core) heal(r region, done func(*volume.Finding)) {
	size, mode := c.cfg.Size, shared
	if r.snapshot != 0 {
		size, mode = int64(c.snapshotRecord(r.snapshot).GetSizeBytes()), unlocked
	}
	if r.off >= size {
		done(nil)
		return
	}
	var found *volume.Finding
	o := &op{verb: wire.Repair, to: damagedMembers, lock: mode, snapshot: r.snapshot, off: r.off, len: min(c.cfg.Grain, size-r.off)}
	o.onLocked = func(o *op) {
		o.salvaging = true
		c.gather(o, func(copies *op, data []byte) {
			if o.data, o.salvaging = data, false; data != nil {
				o.damaged = c.repairable(copies, data)
			}
			if data != nil && copies.err == nil {
				found = &volume.Finding{
					Snapshot: r.snapshot, Checked: volume.Range{Start: o.off, End: o.off + o.len}, Lost: c.marker.Find(data, o.off),
				}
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
			c.notifyDamage(argonv1.Severity_SEVERITY_WARNING, "replica-repaired", p.id,
				"replica %d is damaged in %s; repairing it from a good replica", p.id, c.describe(region{copies.snapshot, copies.off}))
		}
	}
	return mask
}

// notifyDamage emits at most one event per minute and replica.
func (c *Core) notifyDamage(sev argonv1.Severity, reason string, replicaID uint32, format string, args ...any) {
	if c.now >= c.healer.quietUntil[replicaID] {
		c.healer.quietUntil[replicaID] = c.now + time.Minute
		c.notify(sev, reason, format, args...)
	}
}

func (c *Core) describe(r region) string {
	if r.snapshot == 0 {
		return fmt.Sprintf("the region at offset %d", r.off)
	}
	return fmt.Sprintf("the region at offset %d of snapshot %s", r.off, c.snapshotRecord(r.snapshot).GetName())
}

// recordFinding updates the damaged ranges in the volume's record, unless they are correct.
func (c *Core) recordFinding(f *volume.Finding) {
	if !f.Changes(c.volume) {
		return
	}
	c.record(fact{found: f})
	c.queueHeal(f.Snapshot, f.Checked)     // A write may heal the range before it is in the record.
	for _, s := range c.readySnapshots() { // They may share sectors that are or were lost.
		c.queueHeal(s.GetId(), f.Checked)
	}
	if len(f.Lost) > 0 {
		c.notifyDamage(argonv1.Severity_SEVERITY_ERROR, "data-damaged", 0,
			"%d bytes in %s are damaged on every in-sync replica, and cannot be read",
			volume.TotalLen(f.Lost), c.describe(region{f.Snapshot, f.Checked.Start}))
	}
}
