package mirror

import (
	"cmp"
	"fmt"
	"math/bits"
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file resyncs replicas that are behind (invariant I5). The resync base is the generation from
// which a replica's data can differ from the source. The steps are:
//
//	BeginSync   the replica is marked as untrusted; if it has no resync base,
//	            it is emptied
//	catching    for each snapshot that the replica lacks, oldest first, the
//	            changes up to that snapshot are copied; the replica is then
//	            flushed and takes the snapshot. It receives no new writes
//	syncing     the replica receives every new write; source and replica both
//	            report the regions written since the base; each such region is
//	            copied under its lock, so that copies and writes are not reordered
//	joining     no write is acknowledged without the replica; earlier requests
//	            complete
//	EndSync     the replica is flushed and marked good
//	proposal    the catalog adds the replica to the in-sync set
//
// A snapshot taken during a resync moves a syncing replica back to catching. The missing data is
// then read from that snapshot.

// resyncState is the state of one replica's resync.
type resyncState struct {
	// The have field is the set of snapshots that the replica holds completely.
	have map[uint32]bool
	// view is the snapshot being copied, or nil for the live volume. A snapshot is copied at the volume's current size,
	// because the replica may have later writes beyond the snapshot's end, which a rollback or a clone would expose.
	view *argonv1.Snapshot
	// The base field is the oldest generation whose writes can differ between the replica and the
	// resync source. A base of 0 means that all data can differ. If an earlier resync was
	// interrupted, it has already copied the data before the offset resumeTo. In that part of the
	// volume, only writes of generation resumeBase or later can differ.
	base, resumeBase uint64
	resumeTo         int64
	emptied          bool // the replica holds only what this resync has written
	// minStamp is the generation of the content that a full copy transfers, and 0 otherwise. That copy skips holes, which
	// may have had data after the replica was emptied. The replica raises its minimum stamp when the copy ends.
	minStamp uint64

	todo     []byte // bitmap of the grains still to be copied
	inFlight []byte // bitmap of the grains being copied
	listing  bool
	listedTo int64 // first offset that todo does not cover yet
	mark     uint64

	cursor  int64 // all grains before this offset have been started or need no copy
	chunks  int   // chunks in flight
	pauseTo time.Duration
	done    int64
	total   int64

	// ending is true while the resync performs its final steps, after the last chunk has been
	// copied.
	ending bool
	// joinAfter is when the promises expire for which the replica was not asked.
	joinAfter time.Duration
}

// startBase returns the generation from which the resync copies changes. The primary sends that
// generation in BeginSync. A result of 0 makes the replica erase its data. The result is 0 only if
// neither the replica's own history nor an earlier partial resync provides a starting generation.
func (cp *resyncState) startBase() uint64 { return cmp.Or(cp.resumeBase, cp.base) }

// resyncing reports whether the replica is being resynced.
func (p *peer) resyncing() bool { return p.role == starting || p.role == catching || p.role == syncing }

// tryResync starts the resyncs that are due and advances those in progress.
func (c *Core) tryResync() {
	for _, p := range c.peers {
		if c.mayResync(p) {
			c.beginResync(p)
		}
	}
	for _, p := range c.peers {
		switch p.role {
		case catching, syncing:
			c.advanceCopy(p)
		case joining:
			c.tryJoin(p)
		}
	}
}

// mayResync reports whether a replica's resync should start. The outcome of the replica's previous
// resync must be in the catalog first. That makes this resync and the next primary agree on the
// base generation, from which changes are copied. If they disagreed and this resync erased the
// replica, a next primary with a later base generation would not detect the erasure.
func (c *Core) mayResync(p *peer) bool {
	return p.role == outside && p.behind && p.session != 0 && !p.closing && p.outstanding == 0 && c.now >= p.nextCopy &&
		!c.inSet(p.id) && !c.grow.active && c.rosterStored() &&
		!slices.ContainsFunc(c.facts, func(f fact) bool { return f.about(p.id) })
}

func (c *Core) beginResync(p *peer) {
	r := c.replicaRecord(p.id)
	cp := &resyncState{
		have: map[uint32]bool{},
		base: r.GetEqualBefore(), resumeTo: c.listBoundary(int64(r.GetCopiedTo())), resumeBase: r.GetCopiedBase(),
	}
	for _, s := range c.readySnapshots() {
		if !slices.Contains(s.GetReplicaIds(), p.id) {
			break // later snapshots must be retaken after this one
		}
		cp.have[s.GetId()] = true
	}
	p.role, p.copy = starting, cp
	p.run++
	o := &op{verb: wire.BeginSync, to: targetOnly, target: p, len: c.cfg.Size, then: c.resyncStarted}
	if s := c.nextView(p); s != nil {
		o.generation = s.GetGeneration() - 1
	}
	c.submit(o)
}

func (c *Core) resyncStarted(o *op) {
	p := o.target
	if !o.current() || p.role != starting {
		return
	}
	cp := p.copy
	p.incarnation, cp.emptied = o.info.Incarnation, o.info.Emptied
	p.caughtUp, p.lost, p.failed = false, false, false
	kind := "incremental"
	if cp.emptied {
		cp.base, cp.resumeBase, cp.resumeTo = 0, 0, 0
		clear(cp.have)
		kind = "full"
		c.record(fact{emptied: p.id})
	}
	c.notifyOnce(argonv1.Severity_SEVERITY_INFO, "resync-started", fmt.Sprint(p.id), "resync of replica %d started (%s)", p.id, kind)
	c.nextPhase(p)
}

// nextView returns the next snapshot to copy to the replica, or nil if it has all of them.
func (c *Core) nextView(p *peer) *argonv1.Snapshot {
	for _, s := range c.readySnapshots() {
		if !p.copy.have[s.GetId()] {
			return s
		}
	}
	return nil
}

// nextPhase starts the next phase of a resync, which copies either the next snapshot or the live
// volume.
func (c *Core) nextPhase(p *peer) {
	cp := p.copy
	cp.todo, cp.inFlight, cp.listing, cp.listedTo, cp.ending = nil, nil, false, 0, false
	cp.cursor, cp.chunks, cp.done, cp.total = 0, 0, 0, 0
	cp.view = c.nextView(p)
	if cp.view != nil && cp.view.GetGeneration() <= cp.base {
		cp.base = 0 // Do a full copy: the replica lacks a snapshot that predates the base of the incremental resync.
	}
	switch {
	case cp.base != 0:
		cp.minStamp = 0
	case cp.view != nil:
		cp.minStamp = cp.view.GetGeneration() - 1
	default:
		cp.minStamp = c.clock.generation
	}
	if cp.view != nil {
		p.role = catching
		return
	}
	p.role = syncing
	// Remember which writes started before this point. They were not sent to the resyncing replica,
	// and the source replica lists them as changed only once they complete.
	cp.mark = c.nextID
	if c.breaks(BreakEnterEarly) {
		cp.todo, cp.listedTo = make([]byte, wire.BitBytes(c.cfg.Size, c.cfg.Grain)), c.cfg.Size
		cp.inFlight = slices.Clone(cp.todo)
	}
}

// snapshotTaken redirects the running resyncs to a new snapshot. Each replica that was copying the
// live volume (the syncing role) now copies the snapshot first (the catching role). At this
// instant, such a replica differs from the snapshot exactly in the regions that its resync has not
// copied yet.
func (c *Core) snapshotTaken(s *argonv1.Snapshot) {
	for _, p := range c.peers {
		if p.role != syncing {
			continue
		}
		cp := p.copy
		p.role, cp.view = catching, s
		p.run++ // Invalidate the chunks that wait for their lock, because they would read writes made after the snapshot.
		c.dropBlocked(p)
		cp.cursor, cp.chunks, cp.listing = 0, 0, false
		if cp.listedTo < c.cfg.Size {
			cp.todo, cp.listedTo, cp.done, cp.total = nil, 0, 0, 0
		}
		cp.inFlight = make([]byte, len(cp.todo))
	}
}

// maxList is the maximum number of regions (units of Config.Grain bytes) that one request for
// changed regions covers.
const maxList = 1 << 18

// list requests the next part of the list of changed regions that a resync must copy.
func (c *Core) list(p *peer) {
	cp := p.copy
	if cp.listing || cp.view == nil && c.changesUpTo(cp.mark) {
		return
	}
	since, end := cp.base, c.cfg.Size
	if cp.listedTo < cp.resumeTo {
		since, end = cp.resumeBase, min(end, cp.resumeTo)
	}
	n := min(maxList*c.cfg.Grain, end-cp.listedTo)
	cp.listing = true
	c.submit(&op{
		verb: wire.Changed, target: p, snapshot: cp.view.GetId(), generation: since, off: cp.listedTo, len: n,
		data: make([]byte, wire.BitBytes(n, c.cfg.Grain)), read: c.sourceListed,
	})
}

// sourceListed handles the list of changed regions from the resync source. It then asks the
// resyncing replica for its own list, unless the resyncing replica was erased. The second list is
// needed because the resyncing replica may hold unacknowledged writes that no in-sync replica has.
func (c *Core) sourceListed(o *op) {
	p := o.target
	if c.finishIfAborted(o) {
		return
	}
	source := o.data
	o.then = func(o *op) { c.listed(o, source) }
	if p.copy.emptied {
		o.data = nil
		c.finish(o)
		return
	}
	o.to, o.pending, o.snapshot, o.data = targetOnly, p.bit, 0, make([]byte, len(source))
	c.send(o, p)
}

// The listed method merges two lists of changed regions: the list from the resyncing replica and
// the list from the resync source.
func (c *Core) listed(o *op, source []byte) {
	if !o.current() {
		return
	}
	cp := o.target.copy
	for i := range source {
		if o.data != nil && !c.breaks(BreakSourceOnly) {
			source[i] |= o.data[i]
		}
		cp.total += int64(bits.OnesCount8(source[i])) * c.cfg.Grain
	}
	cp.todo = append(cp.todo, source...)
	cp.inFlight = append(cp.inFlight, make([]byte, len(source))...)
	cp.listing, cp.listedTo = false, o.off+o.len
}

// advanceCopy drives the copy phase of a resync. It fetches the change list, keeps the allowed
// number of chunks in flight, and starts the next step when all have been copied.
func (c *Core) advanceCopy(p *peer) {
	cp := p.copy
	if cp.ending {
		return
	}
	size := c.cfg.Size
	if cp.listedTo < size {
		c.list(p)
		return
	}
	for run := p.run; run == p.run && cp.chunks < c.maxChunks(cp); {
		off, ok := c.nextChunk(cp, size)
		if !ok {
			break
		}
		c.copyChunk(p, off, min(c.cfg.Grain, size-off))
	}
	if p.role == syncing && c.take.inProgress() {
		return // a replica that joined now might miss the snapshot
	}
	if p.resyncing() && cp.chunks == 0 && !anySet(cp.todo) {
		cp.ending = true
		c.copyDone(p)
	}
}

// busyWindow is how long after a request the volume counts as busy.
const busyWindow = 200 * time.Millisecond

// maxChunks returns how many chunks a resync may copy concurrently. While clients are using the
// volume, it allows only one at a time, and each copy is followed by a pause that lasts as long as
// the copy did.
func (c *Core) maxChunks(cp *resyncState) int {
	switch {
	case c.lastRequest == 0 || c.now-c.lastRequest > busyWindow:
		return c.cfg.Chunks
	case c.now < cp.pauseTo:
		return 0
	}
	return 1
}

// nextChunk returns the offset of the next region for the resync to copy. ok is false if no copy
// can be started.
func (c *Core) nextChunk(cp *resyncState, size int64) (off int64, ok bool) {
	for ; cp.cursor < size; cp.cursor += c.cfg.Grain {
		if g := cp.cursor / c.cfg.Grain; hasBit(cp.todo, g) && !hasBit(cp.inFlight, g) {
			return cp.cursor, true
		}
	}
	return 0, false
}

func (c *Core) copyChunk(p *peer, off, n int64) {
	cp := p.copy
	cp.chunks++
	setBit(cp.inFlight, off/c.cfg.Grain)
	o := &op{verb: wire.Read, target: p, off: off, len: n, data: make([]byte, n), lock: exclusive, read: c.chunkRead}
	if cp.view != nil {
		// A snapshot is immutable and the target receives no writes, so no lock is needed. The
		// chunk is stamped with the newest generation in the snapshot.
		o.snapshot, o.lock, o.generation = cp.view.GetId(), unlocked, cp.view.GetGeneration()-1
	}
	startedAt := c.now
	o.then = func(o *op) { c.chunkDone(o, startedAt) }
	c.submit(o)
}

// chunkRead writes a chunk to the resyncing replica after it has been read from the source. An
// all-zero chunk is sent without data, or skipped if the replica was erased at the start of the
// resync.
func (c *Core) chunkRead(o *op) {
	p := o.target
	if c.finishIfAborted(o) {
		return
	}
	o.snapshot = 0
	switch {
	case !allZero(o.data):
		o.verb = wire.Write
	case p.copy.emptied && p.copy.base == 0:
		c.finish(o)
		return
	default:
		o.verb, o.data = wire.Zero, nil
	}
	o.to, o.pending = targetOnly, p.bit
	c.send(o, p)
}

// finishIfAborted finishes a resync read and returns true if the resync has ended or the read
// failed. A failed read also ends the resync.
func (c *Core) finishIfAborted(o *op) bool {
	if o.current() && o.err == nil {
		return false
	}
	if o.current() {
		c.failResync(o.target, o.err)
	}
	if c.ops[o.id] != nil {
		c.finish(o)
	}
	return true
}

// chunkDone is called when a chunk's operation has finished.
func (c *Core) chunkDone(o *op, startedAt time.Duration) {
	if !o.current() {
		return
	}
	cp := o.target.copy
	cp.chunks--
	cp.done += o.len
	c.counters.Resynced += uint64(o.len)
	clearBit(cp.todo, o.off/c.cfg.Grain)
	clearBit(cp.inFlight, o.off/c.cfg.Grain)
	cp.pauseTo = c.now + (c.now - startedAt)
}

// copyDone starts the next step of a resync once all changed regions have been copied.
func (c *Core) copyDone(p *peer) {
	if p.role == syncing {
		p.role, p.copy.mark, p.copy.ending = joining, c.nextID, false
		p.copy.joinAfter = c.promisedUntil
		c.tryJoin(p)
		return
	}
	c.submit(&op{verb: wire.Flush, to: targetOnly, target: p, then: func(o *op) {
		if o.current() {
			s := p.copy.view
			c.submit(&op{
				verb: wire.Snapshot, to: targetOnly, target: p, snapshot: s.GetId(), generation: s.GetGeneration(),
				then: c.snapshotCopied,
			})
		}
	}})
}

// snapshotCopied starts the next phase once the replica has the whole snapshot.
func (c *Core) snapshotCopied(o *op) {
	p := o.target
	if !o.current() {
		return
	}
	cp := p.copy
	c.record(fact{reached: p.id, snapshot: cp.view.GetId()})
	cp.have[cp.view.GetId()] = true
	cp.base, cp.resumeTo, cp.resumeBase = cp.view.GetGeneration(), 0, 0
	c.nextPhase(p)
}

// resyncProgress returns the progress of a resync, which can be recorded in the catalog once the
// replica has been flushed. After that flush, the replica equals the source up to the offset f.to,
// except for writes of generation f.base or later. ok is false if there is no progress worth
// recording.
func (c *Core) resyncProgress(p *peer, generation uint64) (f fact, ok bool) {
	cp := p.copy
	if p.role != catching && p.role != syncing || cp.listing || cp.listedTo < c.cfg.Size {
		return f, false
	}
	to := int64(0)
	for to < cp.listedTo && !hasBit(cp.todo, to/c.cfg.Grain) {
		to += c.cfg.Grain
	}
	to = c.listBoundary(to)
	if cp.view != nil {
		generation = cp.view.GetGeneration()
	}
	return fact{copied: p.id, to: uint64(to), base: generation}, to > 0
}

// listBoundary rounds an offset down to one at which a change list can start. Such a list has one bit per grain, in whole bytes.
func (c *Core) listBoundary(off int64) int64 { return off - off%(8*c.cfg.Grain) }

// tryJoin ends a resync so that the replica can join the in-sync set. It first waits for all
// requests that were sent before the copy finished, because the resync's final flush must cover
// them. It also waits for the promises that the replica has not made, because another server could
// take the volume over by sealing this replica (I10).
func (c *Core) tryJoin(p *peer) {
	if p.copy.ending || p.caughtUp || c.now < p.copy.joinAfter {
		return
	}
	for _, o := range c.inflight {
		if o.id <= p.copy.mark && (o.pending|o.held)&p.bit != 0 {
			return
		}
	}
	p.copy.ending = true
	c.submit(&op{verb: wire.EndSync, to: targetOnly, target: p, then: func(o *op) {
		if o.current() && p.role == joining {
			p.caughtUp, p.info.Health = true, wire.Good
		}
	}})
}

// failResync aborts a resync that cannot continue. The resync is retried every second indefinitely,
// and the operator is notified only of the first failure.
func (c *Core) failResync(p *peer, err error) {
	c.notifyOnce(argonv1.Severity_SEVERITY_WARNING, "resync-failed", fmt.Sprint(p.id),
		"resync of replica %d failed: %v; retrying", p.id, err)
	c.abortResync(p)
}

// abortResync aborts a resync. tryResync restarts it after a delay.
func (c *Core) abortResync(p *peer) {
	p.role, p.caughtUp, p.copy = outside, false, nil
	p.run++
	p.nextCopy = c.now + c.cfg.RetryAfter
	c.stopWaitingFor(p)
	c.dropBlocked(p)
	c.settleAll()
}

// stopResync aborts a resync because the attachment is ending. It does not abort a resync that has
// finished and is only waiting to be recorded in the catalog. The replica of such a resync may
// still join the in-sync set.
func (c *Core) stopResync(p *peer) {
	if p.resyncing() || p.role == joining && !p.caughtUp {
		c.abortResync(p)
	}
}

func hasBit(bitmap []byte, i int64) bool { return bitmap[i/8]&(1<<(i%8)) != 0 }
func setBit(bitmap []byte, i int64)      { bitmap[i/8] |= 1 << (i % 8) }
func clearBit(bitmap []byte, i int64)    { bitmap[i/8] &^= 1 << (i % 8) }
func anySet(bitmap []byte) bool {
	return slices.ContainsFunc(bitmap, func(b byte) bool { return b != 0 })
}

func allZero(b []byte) bool {
	for len(b) >= 8 {
		if b[0]|b[1]|b[2]|b[3]|b[4]|b[5]|b[6]|b[7] != 0 {
			return false
		}
		b = b[8:]
	}
	for _, x := range b {
		if x != 0 {
			return false
		}
	}
	return true
}
