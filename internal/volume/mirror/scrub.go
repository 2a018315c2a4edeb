package mirror

import (
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file scrubs the in-sync replicas when the volume's record requests a scrub. The scrub works
// in small batches. For each batch, the primary locks a few regions against writes, and each
// replica verifies them and sends their hashes. A region that is damaged on any replica is healed
// (heal.go). If replicas differ although each matches its own checksums, nothing is changed and the
// operator is notified.
//
// The live volume is scrubbed first, and then its snapshots, newest first. In a snapshot, the scrub
// skips the regions that are shared with content that it has already compared. Snapshots are
// immutable, so they need no locks.

// scrubState is the state of a running scrub.
type scrubState struct {
	number uint64 // number is 0 if no scrub is running.
	// The view field is the snapshot being scrubbed. The after field is the next newer snapshot,
	// which was scrubbed immediately before. In both fields, nil means the live volume.
	view, after *argonv1.Snapshot
	// left lists the snapshots that remain to be scrubbed, newest first. While the live volume is
	// being scrubbed, the list has not been built yet and the known field is false.
	left  []*argonv1.Snapshot
	known bool
	// todo and data are bitmaps with one bit per region, valid up to the offset listedTo. The todo
	// bitmap marks the regions of a snapshot that must be compared. The data bitmap marks the
	// regions in which any in-sync replica has data. The other regions are holes, which can be
	// compared without disk reads.
	todo, data []byte
	listedTo   int64

	cursor          int64
	busy            bool
	repairing       int // repairing is the number of regions being repaired.
	next            time.Duration
	compared        uint64
	repaired        uint64
	unresolvedCount uint64
	lost            uint64
	flushed         bool
}

const (
	// scrubBatch is how many regions with data a scrub compares at once. holeBatch is how many
	// holes it compares at once, and must not exceed volume.MaxRequest. holeBatch is moderate because client writes must wait for the
	// regions being compared. The wait is longer if a hole has been filled with data since the
	// scrub listed it.
	scrubBatch, holeBatch = 4, 32
	// scrubList is the number of regions covered by one allocation query.
	scrubList = 1 << 12
)

// tryScrub starts a pending scrub or advances a running one, within its rate limit. Resyncs take
// priority.
func (c *Core) tryScrub() {
	s := &c.scrub
	if s.number == 0 && record.ScrubPending(c.volume) {
		*s = scrubState{number: c.volume.GetScrub().GetRequested()}
		c.recheckAll()
	}
	if c.volume.GetDesiredSizeBytes() > uint64(c.cfg.Size) {
		return // The last region differs between replicas until all have been resized.
	}
	if s.number == 0 || s.busy || s.repairing > 0 || c.healer.busy || s.flushed || c.now < s.next || !c.setIsStable() ||
		c.anyRole(syncing) || c.rollback.due(c.volume) {
		return
	}
	s.busy = true
	for {
		size := c.scrubSize()
		if s.listedTo < size && (s.view != nil || s.cursor >= s.listedTo) {
			c.listScrub(size)
			return
		}
		if n, hole := s.batch(c.cfg.Grain, size); n > 0 {
			if !hole { // Rate-limit reads of data, allowing for a tick that came late.
				s.next = max(s.next, c.now-tick) + time.Duration(float64(n)/float64(c.cfg.ScrubRate)*float64(time.Second))
			}
			c.submit(c.sumsOp(s.cursor, n, c.compareSums))
			return
		}
		if !c.nextScrubView() {
			c.submit(&op{verb: wire.Flush, to: members, then: func(*op) { s.busy, s.flushed = false, true }})
			return
		}
	}
}

// scrubSize returns the size of the volume or snapshot being compared.
func (c *Core) scrubSize() int64 {
	if v := c.scrub.view; v != nil {
		return int64(v.GetSizeBytes())
	}
	return c.cfg.Size
}

// batch advances the scrub's cursor to the next range to compare. The result n is the range's
// length, or 0 if nothing remains. The result hole is true if the range is a hole on all in-sync
// replicas.
func (s *scrubState) batch(grain, size int64) (n int64, hole bool) {
	wanted := func(off int64) bool { return s.view == nil || hasBit(s.todo, off/grain) }
	for s.cursor < size && !wanted(s.cursor) {
		s.cursor += grain
	}
	if s.cursor >= size {
		return 0, false
	}
	hole = !hasBit(s.data, s.cursor/grain)
	most := scrubBatch * grain
	if hole {
		most = holeBatch * grain
	}
	for at := s.cursor; n < most && at < s.listedTo && wanted(at) && hasBit(s.data, at/grain) != hole; at += grain {
		n += grain
	}
	return min(n, size-s.cursor), hole
}

// nextScrubView advances to the next older snapshot, and reports whether there was one.
func (c *Core) nextScrubView() bool {
	s := &c.scrub
	if !s.known {
		s.known = true
		s.left = slices.DeleteFunc(c.readySnapshots(), func(r *argonv1.Snapshot) bool {
			// A snapshot that the catalog does not record as ready might still be missing from some
			// disks.
			return c.snapshotRecord(r.GetId()).GetState() != argonv1.SnapshotState_SNAPSHOT_STATE_READY
		})
		slices.Reverse(s.left)
	}
	if len(s.left) == 0 {
		return false
	}
	s.after, s.view, s.left = s.view, s.left[0], s.left[1:]
	s.cursor, s.todo, s.data, s.listedTo = 0, nil, nil, 0
	return true
}

// listScrub asks all in-sync replicas for the next part of their allocation maps. For a snapshot,
// it also asks for the regions written between that snapshot and its successor, which is the next
// newer snapshot or the live volume. The other regions share blocks with the successor and have
// already been compared. Every replica is asked, because the generation stamps, and therefore the
// shared blocks, can differ between replicas.
func (c *Core) listScrub(size int64) {
	s := &c.scrub
	if s.view == nil {
		from := s.listedTo - s.listedTo%(8*c.cfg.Grain) // Bitmaps start at a byte boundary, and the volume may have grown.
		c.submit(c.listOp(0, 0, from, min(scrubList*c.cfg.Grain, size-from), func(o *op) { c.scrubListed(nil, o) }))
		return
	}
	n := min(maxList*c.cfg.Grain, size-s.listedTo)
	c.submit(c.listOp(s.after.GetId(), s.view.GetGeneration(), s.listedTo, n, func(changed *op) {
		c.submit(c.listOp(s.view.GetId(), 0, changed.off, n, func(o *op) { c.scrubListed(changed, o) }))
	}))
}

// listOp returns an operation that asks all in-sync replicas for the regions changed since the
// given generation. Generation 0 lists all allocated regions.
func (c *Core) listOp(snapshot uint32, since uint64, off, n int64, then func(*op)) *op {
	o := &op{
		verb: wire.Changed, to: members, snapshot: snapshot, generation: since,
		off: off, len: n, each: map[uint32][]byte{}, then: then,
	}
	for _, p := range c.peers {
		o.each[p.id] = make([]byte, wire.BitBytes(n, c.cfg.Grain))
	}
	return o
}

// scrubListed continues a scrub once the replicas have listed their changed and allocated regions.
// If the changed argument is nil, all regions are treated as changed.
func (c *Core) scrubListed(changed, data *op) {
	s := &c.scrub
	s.busy = false
	if s.number == 0 {
		return
	}
	if changed != nil {
		s.todo = append(s.todo, changed.anyBits()...)
	}
	s.data, s.listedTo = append(s.data[:data.off/c.cfg.Grain/8], data.anyBits()...), data.off+data.len
}

// anyBits returns the union of the bitmaps that the in-sync replicas sent. All bits are set if any
// of those replicas could not provide a bitmap.
func (o *op) anyBits() []byte {
	var list []byte
	for _, bits := range o.each {
		if list == nil {
			list = make([]byte, len(bits))
		}
		for i := range bits {
			list[i] |= bits[i]
			if o.missing { // The snapshot's successor is gone, so the regions that the two shared must be compared too.
				list[i] = 0xff
			}
		}
	}
	return list
}

// sumsOp returns an operation that asks all in-sync replicas for the checksums of a range.
func (c *Core) sumsOp(off, n int64, then func(*op)) *op {
	o := &op{
		verb: wire.Sums, to: members, lock: shared, off: off, len: n, each: map[uint32][]byte{}, then: then,
	}
	if v := c.scrub.view; v != nil {
		o.snapshot, o.lock = v.GetId(), unlocked
	}
	for _, p := range c.peers {
		o.each[p.id] = make([]byte, (n+c.cfg.Grain-1)/c.cfg.Grain*wire.SumSize)
	}
	return o
}

// compareSums compares the in-sync replicas' checksums for a batch of regions and starts any
// repairs.
func (c *Core) compareSums(o *op) {
	s := &c.scrub
	s.busy = false
	if s.number == 0 {
		return
	}
	s.cursor = o.off + o.len
	for i, sums := range c.regionSums(o) {
		s.compared++
		r := region{o.snapshot, o.off + int64(i)*c.cfg.Grain}
		switch verdict(sums) {
		case damaged:
			c.repair(r)
		case diverged:
			s.unresolvedCount++
			c.notify(argonv1.Severity_SEVERITY_ERROR, "scrub-unresolved",
				"the replicas differ in %s, and none is known to be good: restore it from a snapshot or a backup", c.describe(r))
		}
	}
}

// regionSums returns the checksums of each region in a batch, by replica ID.
func (c *Core) regionSums(o *op) (regions []map[uint32]wire.Sum) {
	answers := map[uint32][]wire.Sum{}
	for _, p := range c.peers {
		// Ignore a replica that was added after the request, that has left the in-sync set without
		// responding, or that no longer has the snapshot.
		if list, err := wire.ParseSums(o.each[p.id]); err == nil && len(list) > 0 && p.role == member && p.healthy() {
			answers[p.id] = list
		}
	}
	for i := int64(0); i*c.cfg.Grain < o.len; i++ {
		sums := map[uint32]wire.Sum{}
		for id, list := range answers {
			sums[id] = list[i]
		}
		regions = append(regions, sums)
	}
	return regions
}

type scrubVerdict uint8

const (
	equal scrubVerdict = iota
	damaged
	diverged
)

// verdict compares the replicas' hashes of a region. Agreement among a majority does not show which copy is good.
func verdict(sums map[uint32]wire.Sum) scrubVerdict {
	versions := map[[16]byte]bool{}
	for _, s := range sums {
		if s.State == wire.SumDiffers {
			return damaged
		}
		versions[s.Sum] = true
	}
	if len(versions) > 1 {
		return diverged
	}
	return equal
}

// repair heals a region, and counts the outcome.
func (c *Core) repair(r region) {
	s := &c.scrub
	s.repairing++
	c.heal(r, func(f *volume.Finding) {
		s.repairing--
		switch {
		case r.snapshot != 0 && c.snapshotRecord(r.snapshot) == nil:
		case f == nil:
			s.unresolvedCount++
		case len(f.Lost) > 0:
			s.unresolvedCount++
			s.lost++
		default:
			s.repaired++
		}
	})
}

// scrubRecorded finishes a scrub after its result has been committed.
func (c *Core) scrubRecorded(s *argonv1.Scrub) {
	c.scrub = scrubState{}
	severity := argonv1.Severity_SEVERITY_INFO
	if s.GetUnresolved() > 0 {
		severity = argonv1.Severity_SEVERITY_ERROR
	}
	c.notify(severity, "scrub-finished", "%d regions compared, %d repaired, %d damaged and unresolved",
		s.GetRegions(), s.GetRepaired(), s.GetUnresolved())
}

// outcome returns the scrub result to record, or nil if the scrub has not finished.
func (s *scrubState) outcome() *argonv1.Scrub {
	if !s.flushed {
		return nil
	}
	return &argonv1.Scrub{Finished: s.number, Regions: s.compared, Repaired: s.repaired, Unresolved: s.unresolvedCount, Lost: s.lost}
}
