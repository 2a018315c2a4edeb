package mirror

import (
	"fmt"
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// lock is the mode in which an in-flight operation locks its range. Range locks make overlapping
// writes reach all replicas in the same order (I6), keep resync copies and writes from being
// reordered, and ensure that a read never returns data that a crash could undo.
type lock uint8

const (
	// unlocked is for data that is immutable or whose changes do not matter.
	unlocked lock = iota
	// shared is the lock mode that allows concurrent reads.
	shared
	// quiesced is the lock mode that allows concurrent reads but no other operation. It is used to
	// capture the whole volume at one point in time.
	quiesced
	exclusive
)

// recipients selects the replicas that execute an operation.
type recipients uint8

const (
	// oneMember is any one member of the in-sync set, for reads.
	oneMember recipients = iota
	// The members constant selects every replica that must respond before a request is
	// acknowledged.
	members
	// nextMembers selects the replicas that will be in the next in-sync set.
	nextMembers
	// writers selects the same replicas as the members constant, plus the resyncing replicas that
	// receive every write.
	writers
	// everyone selects the same replicas as the writers constant, plus the resyncing replicas that
	// are still copying a snapshot.
	everyone
	// targetOnly selects only the replica that is being resynced.
	targetOnly
	// damagedMembers selects the members that are in op.damaged.
	damagedMembers
	// rosterHolders selects the recorded in-sync set, for the operation that stores the roster.
	rosterHolders
)

// op is one in-flight operation.
type op struct {
	id   uint64
	verb wire.Verb
	to   recipients
	lock lock
	// off and len are the range, in bytes.
	off, len int64
	snapshot uint32 // snapshot to read, take or revert to; 0 for the live volume
	req      *volume.Request
	answered bool
	fua      bool              // the change is durable when acknowledged
	data     []byte            // data read or written; the request's buffer or the operation's own
	each     map[uint32][]byte // per-peer response buffers, if all peers are read
	// generation is the generation with which a modifying operation stamps its data. If it is 0, it
	// is set to the volume's current generation when the operation starts. For a request that lists
	// changed regions, it is the oldest generation to include.
	generation uint64
	info       wire.Info // response to BeginSync

	// The following fields are bit masks with one bit per replica (peer).
	pending   uint32 // peers that have yet to complete the operation
	held      uint32 // peers that received it in their current session and may access its buffer
	full      uint32 // peers that are out of space; retried at retryAt
	damaged   uint32 // members whose copy of the range is damaged
	succeeded uint32 // peers that have completed it without an error
	retryAt   time.Duration
	// started is when the operation started. first is when the first in-sync replica responded, or
	// 0 if none has.
	started, first time.Duration
	reader         *peer // replica serving the read; nil if none is available
	target         *peer // resync target
	run            int   // which of the target's resync attempts this belongs to
	// salvaging is set while the operation keeps its lock for other operations that it has started; see heal.go.
	salvaging  bool
	ifRecorded bool // see wire.IfRecorded
	// The missing field is true if some replica lacks the snapshot that the operation refers to.
	missing bool
	err     error

	// onLocked is an optional callback. If it is set, the Core calls it when the operation has
	// acquired its range lock, and does not send the operation to the replicas.
	onLocked func(*op)
	// read is a callback that runs when an in-sync replica has served the read. The callback must
	// either finish the operation or continue it.
	read func(*op)
	// then is called when the operation has ended, whatever the outcome.
	then func(*op)
}

func conflict(a, b *op) bool {
	if a.lock == unlocked || b.lock == unlocked || a.off >= b.off+b.len || b.off >= a.off+a.len {
		return false
	}
	return a.lock+b.lock > shared+quiesced // shared is compatible with shared and quiesced
}

// changes reports whether o modifies the data on the in-sync replicas.
func (o *op) changes() bool { return o.to != targetOnly && o.verb.Changes() }

// current reports whether o belongs to the resync attempt that is currently running for the replica
// o.target.
func (o *op) current() bool { return o.target != nil && o.run == o.target.run }

// Submit accepts a client request.
func (c *Core) Submit(now time.Duration, r *volume.Request) []Effect {
	if c.phase == ended {
		c.effects = append(c.effects[:0], Effect{Complete: r, Err: fmt.Errorf("%w: %w", volume.ErrClosed, errOr(c.err, volume.ErrDeposed))})
		return c.effects
	}
	return c.event(now, func() {
		if c.phase == closing {
			c.emit(Effect{Complete: r, Err: volume.ErrClosed})
			return
		}
		if r.Off < 0 || r.Len < 0 || r.Off%volume.SectorSize != 0 || r.Len%volume.SectorSize != 0 || r.Off > c.cfg.Size-r.Len {
			c.emit(Effect{
				Complete: r, Err: fmt.Errorf("%s of %d bytes at %d in a volume of %d bytes: %w",
					r.Op, r.Len, r.Off, c.cfg.Size, volume.ErrRange),
			})
			return
		}
		if r.Op == volume.OpWrite && len(c.marker.Find(r.Data, r.Off)) > 0 {
			c.emit(Effect{Complete: r, Err: fmt.Errorf("write at %d: the data contains the marker for lost sectors", r.Off)})
			return
		}
		c.lastRequest = c.now
		flushPredicted := c.predictFlush(r)
		if r.Op == volume.OpFlush && c.allFlushed() {
			c.emit(Effect{Complete: r})
			return
		}
		o := requestOp(r)
		o.fua = r.FUA || flushPredicted
		c.submit(o)
	})
}

func requestOp(r *volume.Request) *op {
	o := &op{off: r.Off, len: r.Len, req: r, data: r.Data, to: writers, lock: exclusive}
	switch r.Op {
	case volume.OpRead:
		o.verb, o.to, o.lock = wire.Read, oneMember, shared
	case volume.OpFlush:
		o.verb, o.to, o.lock = wire.Flush, members, unlocked
	case volume.OpZero:
		o.verb = wire.Zero
	case volume.OpTrim:
		o.verb = wire.Trim
	case volume.OpWrite:
		o.verb = wire.Write
	}
	return o
}

// submit starts an operation or queues it behind conflicting ones.
func (c *Core) submit(o *op) {
	if o.target != nil && o.run == 0 {
		o.run = o.target.run
	}
	if c.phase < serving || c.untouched || c.mustWait(o, c.blocked) {
		c.blocked = append(c.blocked, o)
		return
	}
	c.start(o)
}

func (c *Core) mustWait(o *op, earlier []*op) bool {
	if c.heldForRollback(o) {
		return true
	}
	if o.lock == unlocked || c.breaks(BreakNoOrder) {
		return false
	}
	return slices.ContainsFunc(c.inflight, func(other *op) bool { return conflict(o, other) }) ||
		slices.ContainsFunc(earlier, func(other *op) bool { return conflict(o, other) && !c.heldForRollback(other) })
}

// heldForRollback reports whether o is a client request that must wait for a rollback. Such a
// request does not block later operations on an overlapping range.
func (c *Core) heldForRollback(o *op) bool { return o.req != nil && c.rollback.due(c.volume) }

// startBlocked starts the queued operations that can now run. An operation never overtakes an
// earlier one that overlaps it.
func (c *Core) startBlocked() {
	if c.phase < serving || c.untouched || len(c.blocked) == 0 {
		return
	}
	waiting := c.blocked
	c.blocked = nil
	var waits []*op
	for _, o := range waiting {
		if c.mustWait(o, waits) {
			waits = append(waits, o)
		} else {
			c.start(o)
		}
	}
	// A started operation may have finished immediately and queued others.
	c.blocked = append(waits, c.blocked...)
}

// dropBlocked discards the queued operations of a resync that has ended.
func (c *Core) dropBlocked(p *peer) {
	c.blocked = slices.DeleteFunc(c.blocked, func(o *op) bool { return o.target == p && !o.current() })
}

func (c *Core) start(o *op) {
	c.nextID++
	o.id, o.started = c.nextID, c.now
	if o.generation == 0 && o.verb != wire.Changed {
		o.generation = c.clock.generation
	}
	c.ops[o.id] = o
	c.inflight = append(c.inflight, o)
	if o.changes() {
		c.clock.used = true
	}
	if o.req != nil && o.verb == wire.Flush {
		c.trackFlush(o)
	}
	if o.onLocked != nil {
		o.onLocked(o)
		return
	}
	c.dispatch(o)
}

// dispatch sends an operation to its recipients.
func (c *Core) dispatch(o *op) {
	if o.to == oneMember {
		c.assignReader(o)
		return
	}
	o.pending = c.mask(o)
	for _, p := range c.peers {
		if o.pending&p.bit != 0 {
			c.send(o, p)
		}
	}
	c.settle(o)
}

// mask returns the peer bits of an operation's recipients.
func (c *Core) mask(o *op) uint32 {
	switch o.to {
	case members:
		return c.requiredMask()
	case nextMembers:
		return c.desiredMask()
	case writers:
		return c.requiredMask() | c.roleMask(syncing)
	case everyone:
		return c.requiredMask() | c.roleMask(syncing) | c.roleMask(catching)
	case targetOnly:
		return o.target.bit
	case damagedMembers:
		return c.requiredMask() & o.damaged
	case rosterHolders:
		return c.recordedMask()
	}
	return 0
}

// send sends an operation to a peer if it is connected. Otherwise PeerUp sends it later.
func (c *Core) send(o *op, p *peer) {
	if p.session == 0 || p.lost || p.role == leaving {
		return
	}
	e := Effect{Send: true, Peer: p.id, Session: p.session, ID: o.id, Message: wire.Message{
		Verb: o.verb, Snapshot: o.snapshot, Off: o.off, Len: o.len, Data: o.data, Generation: o.generation, FUA: o.fua,
	}}
	switch {
	case o.to == rosterHolders:
		e.Message = c.roster.sending.Message()
	case o.verb == wire.BeginSync:
		e.Base = o.target.copy.startBase()
	case o.verb == wire.EndSync, o.verb == wire.Snapshot && o.to == targetOnly:
		e.Base = o.target.copy.minStamp
	case o.verb == wire.Salvage:
		e.Base = wire.WithMarkers
	case o.ifRecorded:
		e.Base = wire.IfRecorded
	}
	if o.each != nil {
		e.Data = o.each[p.id]
	}
	if o.needsFlush() {
		c.flushing.plain++
	}
	o.held |= p.bit
	if p.outstanding == 0 {
		p.lastHeard = c.now
	}
	p.outstanding++
	c.emit(e)
}

// assignReader sends a read to an in-sync replica, preferring one on this server.
func (c *Core) assignReader(o *op) {
	o.reader = nil
	for _, p := range c.peers {
		if !p.healthy() || p.role != member || o.damaged&p.bit != 0 {
			continue
		}
		if o.reader == nil || c.isLocal(p) {
			o.reader = p
		}
	}
	switch {
	case o.reader != nil:
		c.send(o, o.reader)
	case o.damaged != 0:
		c.readAround(o)
	}
}

// finish ends an operation that no longer waits for any replica.
func (c *Core) finish(o *op) {
	o.to, o.pending = targetOnly, 0
	c.settle(o)
}

// settle completes and removes an operation once no required response is outstanding.
func (c *Core) settle(o *op) {
	switch o.to {
	case oneMember:
	case nextMembers:
		if o.pending&c.desiredMask() != 0 {
			return
		}
	default:
		// No client request is acknowledged while a replica is leaving the in-sync set; see
		// tryPropose.
		if o.req != nil && c.anyLeaving() && !c.breaks(BreakAckBeforeShrink) {
			return
		}
		if (o.to == members || o.to == writers) && !c.rosterStored() {
			return
		}
		if o.pending&(c.requiredMask()|c.roleMask(syncing)|c.roleMask(catching)|o.ownTarget()) != 0 {
			return
		}
	}
	if o.held != 0 || o.salvaging || c.ops[o.id] == nil {
		return
	}
	c.completeRequest(o)
	delete(c.ops, o.id)
	c.inflight = slices.DeleteFunc(c.inflight, func(x *op) bool { return x == o })
	if o.full != 0 && !c.anyFull() {
		delete(c.noted, "volume-full")
	}
	if o.changes() || o.req != nil && o.err == nil {
		c.logMissed(o)
		c.recheck(o.off, o.len)
	}
	if o.then != nil {
		o.then(o)
	}
	c.startBlocked()
}

func (o *op) ownTarget() uint32 {
	if o.target != nil {
		return o.target.bit
	}
	return 0
}

func (c *Core) completeRequest(o *op) {
	if o.req == nil || o.answered {
		return
	}
	o.answered = true
	c.emit(Effect{Complete: o.req, Err: o.err})
}

// settleAll re-evaluates all in-flight operations after the in-sync set has changed.
func (c *Core) settleAll() {
	for _, o := range slices.Clone(c.inflight) {
		switch {
		case c.ops[o.id] == nil, o.salvaging:
		case o.to == oneMember && o.target != nil && !o.current():
			c.finish(o)
		case o.to == oneMember:
			if o.reader == nil && o.held == 0 {
				c.assignReader(o)
			}
		default:
			c.settle(o)
		}
	}
}

// retry resends an operation to the peers that were out of space.
func (c *Core) retry(o *op) {
	if o.full == 0 || c.now < o.retryAt {
		return
	}
	o.retryAt = c.now + c.cfg.RetryAfter
	for _, p := range c.peers {
		if o.full&p.bit != 0 && o.held&p.bit == 0 && p.session != 0 {
			o.full &^= p.bit
			c.send(o, p)
		}
	}
}

// anyFull reports whether client I/O is waiting for free space.
func (c *Core) anyFull() bool {
	return slices.ContainsFunc(c.inflight, func(o *op) bool { return o.full != 0 && o.verb != wire.Prepare && o.verb != wire.Resize })
}

func (c *Core) noteFull(o *op, p *peer) {
	// A Prepare message is part of taking a snapshot, and no client request waits for it. Only the
	// snapshot is therefore delayed.
	if s := c.take.snapshot; o.verb == wire.Prepare && s != nil {
		c.notifyOnce(argonv1.Severity_SEVERITY_WARNING, "snapshot-delayed", fmt.Sprint(s.GetId()),
			"snapshot %s is delayed: replica %d is out of space, at its layer limit or still reclaiming deleted snapshots; "+
				"if that lasts, delete snapshots or free space on its server",
			s.GetName(), p.id)
		return
	}
	if o.verb == wire.Resize {
		c.notifyOnce(argonv1.Severity_SEVERITY_WARNING, "growth-delayed", fmt.Sprint(o.len),
			"resize to %d bytes is delayed: replica %d is out of space; free space on its server", o.len, p.id)
		return
	}
	c.notifyOnce(argonv1.Severity_SEVERITY_ERROR, "volume-full", "",
		"replica %d is out of space and writes are waiting; free space on its server", p.id)
}
