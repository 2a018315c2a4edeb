package mirror

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file takes the snapshots that the record requests, one at a time:
//
//	prepare    the replicas prepare a new layer while writes continue
//	generation the next generation is committed, and writes after the snapshot
//	           are stamped with it or a later one. The volumes of a group wait
//	           for each other here, so that none is paused for long
//	pause      writes are paused for one round trip. The volumes of a group wait
//	           here again, so that all are paused at the same time
//	snapshot   every in-sync replica starts a new layer
//	flush      the earlier writes are made durable while writes continue
//	proposal   the catalog records the snapshot as ready, and which replicas have it

// snapshotProgress is the state of the snapshot being taken.
type snapshotProgress struct {
	snapshot   *argonv1.Snapshot
	prepared   bool
	rolling    bool // rolling is set while the proposal for the snapshot's generation is pending.
	generation uint64
	atBarrier  bool // atBarrier is set while waiting for the other volumes of the group.
	pauseOp    *op  // pauseOp is the op that pauses writes during that wait, or nil.
	refused    bool
	taken      bool
	flushed    bool
	nextTry    time.Duration
}

// Taken describes a completed snapshot.
type Taken struct {
	ID         uint32
	Generation uint64
	Size       uint64
}

// tryTake starts a pending snapshot or advances the current one.
func (c *Core) tryTake() {
	t := &c.take
	switch {
	case t.snapshot == nil:
		if s := c.dueSnapshot(); s != nil && c.now >= t.nextTry && c.setIsStable() {
			t.snapshot = proto.CloneOf(s)
			c.submit(&op{verb: wire.Prepare, to: members, then: func(*op) { t.prepared = true }})
		}
	case !t.prepared || t.inProgress():
	case c.snapshotRecord(t.snapshot.GetId()) == nil:
		c.take = snapshotProgress{}
	case c.proposed == nil && c.clock.rollingTo == 0 && c.setIsStable():
		t.rolling = true
		c.propose(Proposal{InSync: c.set, Generation: c.clock.generation + 1})
	}
}

// inProgress reports whether a snapshot is being taken. No replica may join the in-sync set in the
// meantime, because it might lack the snapshot.
func (t *snapshotProgress) inProgress() bool { return t.rolling || t.generation != 0 }

// dueSnapshot returns the oldest requested snapshot, or nil.
func (c *Core) dueSnapshot() *argonv1.Snapshot {
	if c.rollback.due(c.volume) {
		return nil
	}
	for _, s := range c.volume.GetSnapshots() {
		if s.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_CREATING {
			return s
		}
	}
	return nil
}

// setIsStable reports whether the recorded in-sync set is the one that the primary wants, and no
// replica is about to join the set.
func (c *Core) setIsStable() bool {
	return sameSet(c.desiredSet(), c.set) && !slices.ContainsFunc(c.peers, func(p *peer) bool { return p.role == joining })
}

// takeRolled continues taking a snapshot after the catalog has committed the new generation that
// was started for it.
func (c *Core) takeRolled(generation uint64) {
	t := &c.take
	if !t.rolling {
		return
	}
	t.rolling, t.generation = false, generation
	if t.snapshot.GetGroup() == "" {
		c.pauseWrites()
		return
	}
	c.awaitGroup(barrierReady)
}

// pauseWrites locks the volume for the snapshot.
func (c *Core) pauseWrites() {
	t := &c.take
	o := &op{
		verb: wire.Snapshot, to: members, lock: quiesced, len: c.cfg.Size,
		snapshot: t.snapshot.GetId(), generation: t.generation, then: c.onSnapshotLayersCreated,
	}
	if t.snapshot.GetGroup() != "" {
		o.onLocked = func(o *op) {
			t.pauseOp = o
			c.awaitGroup(barrierPaused)
		}
	}
	if c.breaks(BreakSnapshotUnlocked) {
		o.lock = unlocked
	}
	c.submit(o)
}

// These are the names of the barriers at which the volumes of a group snapshot wait for each other.
const (
	barrierReady  = "ready"
	barrierPaused = "still"
)

// awaitGroup waits at a barrier for the other volumes of the group.
func (c *Core) awaitGroup(where string) {
	s := c.take.snapshot
	c.take.atBarrier = true
	c.emit(Effect{Meet: &Rendezvous{Snapshot: s.GetId(), Name: s.GetGroup() + "/" + where, Size: int(s.GetGroupSize())}})
}

// Met tells the core the result of a barrier wait. A nil err means that all volumes of the
// snapshot's group have reached the barrier. Otherwise the wait has failed, and the snapshot is
// retried later.
func (c *Core) Met(now time.Duration, snapshot uint32, err error) []Effect {
	return c.event(now, func() {
		t := &c.take
		if !t.atBarrier || t.snapshot.GetId() != snapshot {
			return
		}
		t.atBarrier = false
		if err != nil {
			c.notifyOnce(argonv1.Severity_SEVERITY_WARNING, "snapshot-delayed", fmt.Sprint(snapshot),
				"snapshot %s is waiting for the other volumes of its group: %v", t.snapshot.GetName(), err)
		}
		switch o := t.pauseOp; {
		case err == nil && o == nil:
			c.pauseWrites()
		case err == nil:
			c.dispatch(o)
		case o == nil:
			c.take = snapshotProgress{nextTry: c.now + c.cfg.RetryAfter}
		default:
			t.refused = true
			c.finish(o)
		}
	})
}

// onSnapshotLayersCreated continues the snapshot after every in-sync replica has started a new
// layer.
func (c *Core) onSnapshotLayersCreated(*op) {
	t := &c.take
	if t.refused {
		c.take = snapshotProgress{nextTry: c.now + c.cfg.RetryAfter}
		return
	}
	t.taken = true
	t.snapshot.Generation, t.snapshot.SizeBytes = t.generation, uint64(c.cfg.Size)
	c.snapshotTaken(t.snapshot)
	if c.breaks(BreakSnapshotUnflushed) {
		t.flushed = true
		return
	}
	c.submit(&op{verb: wire.Flush, fua: true, to: members, then: func(*op) { t.flushed = true }})
}

// outcome returns the snapshot result to record, or nil if the snapshot has not finished.
func (t *snapshotProgress) outcome() *Taken {
	if !t.flushed {
		return nil
	}
	return &Taken{ID: t.snapshot.GetId(), Generation: t.snapshot.GetGeneration(), Size: t.snapshot.GetSizeBytes()}
}

// takeRecorded finishes a snapshot after it has been committed.
func (c *Core) takeRecorded(taken *Taken) {
	if taken == nil || c.take.snapshot.GetId() != taken.ID {
		return
	}
	if s := c.snapshotRecord(taken.ID); s != nil {
		c.notify(argonv1.Severity_SEVERITY_INFO, "snapshot-taken", "snapshot %s was taken", s.GetName())
	}
	c.take = snapshotProgress{}
}

func (c *Core) snapshotRecord(id uint32) *argonv1.Snapshot {
	for _, s := range c.volume.GetSnapshots() {
		if s.GetId() == id {
			return s
		}
	}
	return nil
}

// readySnapshots returns the snapshots that every in-sync replica has, oldest first. It includes
// one that is not recorded in the catalog yet.
func (c *Core) readySnapshots() []*argonv1.Snapshot {
	var ready []*argonv1.Snapshot
	for _, s := range c.volume.GetSnapshots() {
		if s.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_READY {
			ready = append(ready, s)
		}
	}
	if t := &c.take; t.taken && c.snapshotRecord(t.snapshot.GetId()).GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_CREATING {
		ready = append(ready, t.snapshot)
	}
	slices.SortStableFunc(ready, func(a, b *argonv1.Snapshot) int { return int(int64(a.GetGeneration() - b.GetGeneration())) })
	return ready
}
