package mirror

import (
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Config configures a Core.
type Config struct {
	Epoch uint64
	Size  int64
	// Clean is set if the previous attachment ended cleanly (see Take).
	Clean bool
	// Generation is the volume's current generation. EqualBefore is the generation at which the
	// in-sync replicas were last known to be equal and flushed.
	Generation, EqualBefore uint64
	// ServerID is the primary's server. Replicas on it are local; there can be two while a replica
	// moves to another disk.
	ServerID string
	// Continue is true if the workload that used the previous attachment is still running and will
	// use this attachment. That workload must see every acknowledged write, flushed or not.
	Continue bool
	// Timeout is how long a new attachment waits for unresponsive in-sync replicas. The timeout
	// applies only after a replica that could be the resync source has responded.
	Timeout time.Duration
	// DropAfter is how long an in-sync replica may be unreachable before the primary removes it
	// from the set. Writes wait for it until then.
	DropAfter time.Duration
	// StallAfter is how long a connected replica may leave a request unanswered before it counts as
	// unreachable.
	StallAfter time.Duration
	// These fields control the removal of slow replicas from the in-sync set (slow.go). A response
	// is late if it arrives more than LateThreshold after another replica's response. A replica is
	// removed once its responses have been late for SlowAfter. The replica is resynced after a
	// delay of SlowBackoff. That delay doubles each time the replica is removed again.
	LateThreshold, SlowAfter, SlowBackoff time.Duration
	// RetryAfter is the delay before retrying a write to a full disk or a failed resync.
	RetryAfter time.Duration
	// RollEvery is how long writes are stamped with one generation before the primary starts (rolls
	// to) the next. After a failure, the data written since the second-to-last roll is resynced.
	RollEvery time.Duration
	// FlushStreak is the threshold for flush prediction (flush.go). It counts consecutive client
	// flushes that each follow exactly one write. At the threshold, the primary expects the pattern
	// to continue and sends the next write with FUA. Zero disables the prediction.
	FlushStreak int
	// Grain is the size in bytes of the unit in which a resync lists changed data and copies it.
	// Chunks is how many such units are copied concurrently to each resyncing replica while the
	// volume is idle.
	Grain  int64
	Chunks int
	// ScrubRate is the scrub speed in bytes per second.
	ScrubRate int64
	// Break disables protocol rules, so that tests can verify that the checker detects the
	// violation.
	Break Breakage
}

// Breakage is a set of rules to violate deliberately. It is for tests only.
type Breakage uint32

// Each constant violates one rule; see docs/internals/replication.md.
const (
	BreakAckBeforeAll      Breakage = 1 << iota // I1: acknowledge after one replica's response
	BreakFlushBeforeAll                         // I1: the same for flushes
	BreakStaleSource                            // I2: accept any responding replica as the source
	BreakAckBeforeShrink                        // I3: do not wait for the catalog
	BreakEnterEarly                             // I5: join the set before the resync is done
	BreakNoOrder                                // I6: let overlapping writes race
	BreakIgnoreIncarnation                      // I7: keep a restarted replica in the set
	BreakIgnoreFailure                          // I8: keep a failed replica in the set
	BreakIgnoreAhead                            // I9: serve although the catalog is behind
	BreakRollUnfinished                         // start a new generation while writes of the old one are in flight
	BreakRollUnflushed                          // start a new generation without a flush
	BreakSourceOnly                             // resync only the source's changes
	BreakSnapshotUnlocked                       // take snapshots while writes are in flight
	BreakSnapshotUnflushed                      // mark a snapshot ready before it is flushed
	BreakRepairStale                            // D1: repair a replica with the data of an out-of-sync one
	BreakFlushSkipped                           // I1: acknowledge every flush without sending it
	BreakFlushCoversAll                         // I1: assume that a flush covers in-flight writes
	BreakJoinUnpromised                         // I10: let a replica join the set during a promise that it has not made
	BreakNoRoster                               // I11: do not store the roster
)

// DefaultConfig returns the production settings.
func DefaultConfig() Config {
	return Config{
		Timeout:       2 * time.Second,
		DropAfter:     time.Second,
		StallAfter:    20 * time.Second,
		LateThreshold: 250 * time.Millisecond,
		SlowAfter:     5 * time.Second,
		SlowBackoff:   30 * time.Second,
		RetryAfter:    time.Second,
		RollEvery:     30 * time.Second,
		FlushStreak:   4,
		Grain:         wire.Grain,
		Chunks:        4,
		ScrubRate:     32 << 20,
	}
}

type phase uint8

const (
	opening phase = iota
	// In the settling phase, the resync source has been chosen but not yet recorded in the catalog.
	// Replicas may differ and the next primary might choose another source, so nothing may be read.
	settling
	serving
	closing
	ended
)

// Core is the primary's protocol state machine. Each event method takes the time since an arbitrary
// fixed instant and returns effects, which are valid until the next call. Core is not safe for
// concurrent use.
//
// Invariants:
//   - A request completes only when every replica in requiredMask has responded to it (I1).
//   - A replica is proposed for the set only if it was asked for every unexpired promise (I10).
//   - A replica leaves requiredMask only after a proposal without it was committed (I3), or if it
//     was never in the set.
//   - Two in-flight operations overlap only if both are reads (I6).
type Core struct {
	cfg   Config
	now   time.Duration
	phase phase
	err   error

	// peers holds the state of each replica. There are at most 32, because each operation tracks
	// the replicas in 32-bit masks.
	peers []*peer
	set   []Member // the in-sync set in the catalog
	// volume is the latest known record.
	volume *catalogv1.Volume

	nextID   uint64
	ops      map[uint64]*op
	inflight []*op // in start order
	blocked  []*op // waiting for a range lock, in arrival order

	clock    clock
	roster   rosterState
	flushing flushState
	take     snapshotProgress
	rollback rollback
	grow     resizeState
	scrub    scrubState
	healer   healer
	marker   *wire.Marker
	facts    []fact // not yet recorded in the catalog
	// lastRequest is the time of the last client request, or 0 if there was none.
	lastRequest time.Duration

	// promisedUntil is when the last promise that this server may rely on expires.
	promisedUntil time.Duration

	proposed     *Proposal
	proposedAt   time.Duration
	proposalSent bool // the catalog may have applied the proposal
	barrier      *op  // flush of the remaining members that must finish before a replica leaves the set; nil until started
	flushed      bool
	timeout      time.Duration // deadline for more replicas to respond during attach; 0 until the first one responds
	closeFlushed bool          // while closing: everything has been flushed
	untouched    bool          // while closing: nothing was served in this epoch
	noted        map[string]bool
	counters     Counters
	effects      []Effect
}

// Counters holds an attachment's cumulative statistics.
type Counters struct {
	// Entered and Left count the replicas that joined and left the in-sync set.
	Entered, Left uint64
	// Resynced is the number of bytes copied to out-of-sync replicas.
	Resynced uint64
}

// Counters returns the current statistics.
func (c *Core) Counters() Counters { return c.counters }

// NewCore returns the Core for an attachment whose epoch has been acquired. v is the record after
// Take.
func NewCore(cfg Config, v *catalogv1.Volume) *Core {
	c := &Core{cfg: cfg, ops: map[uint64]*op{}, set: inSyncMembers(v), volume: v, noted: map[string]bool{}}
	c.flushing.plain, c.marker = 1, wire.NewMarker(v.GetMeta().GetId())
	c.roster.generation, c.healer.quietUntil = cfg.Generation, map[uint32]time.Duration{}
	c.recheckAll()
	c.clock = clock{generation: cfg.Generation, recorded: cfg.EqualBefore, equalBefore: cfg.EqualBefore}
	for _, r := range v.GetReplicas() {
		c.addPeer(r)
	}
	return c
}

// Start returns the initial effects.
func (c *Core) Start(now time.Duration) []Effect {
	return c.event(now, func() {
		for _, p := range c.peers {
			c.emit(Effect{Dial: true, Peer: p.id})
		}
	})
}

// Err returns the reason that the attachment ended. It is nil before the end and after a clean
// release.
func (c *Core) Err() error { return c.err }

// Ended reports whether the attachment has ended.
func (c *Core) Ended() bool { return c.phase == ended }

// Serving reports whether requests are currently being executed.
func (c *Core) Serving() bool { return c.phase == serving && !c.rollback.due(c.volume) }

// Trusts reports whether a replica currently has every acknowledged write.
func (c *Core) Trusts(id uint32) bool {
	p := c.peer(id)
	return c.phase == serving && p != nil && p.role == member && p.healthy()
}

// event runs step, and then advances every activity that step may have unblocked. It returns the
// resulting effects.
func (c *Core) event(now time.Duration, step func()) []Effect {
	c.now = max(now, c.now)
	c.effects = c.effects[:0]
	if c.phase == ended {
		return nil
	}
	step()
	if c.phase == settling && c.proposed == nil {
		c.reopen()
	}
	if c.phase == opening {
		c.tryOpen()
	}
	if c.phase == serving {
		c.reinstate()
	}
	if c.phase == settling || c.phase == serving || c.phase == closing {
		c.evictMembers()
		c.retire()
		c.dropSlowReplica()
		c.tryPropose()
	}
	c.tryStoreRoster()
	switch c.phase {
	case serving:
		c.tryRollback()
		c.tryResync()
		c.tryTake()
		c.tryGrow()
		c.tryHeal()
		c.tryScrub()
		c.tryRoll()
		c.tryPropose()
	case closing:
		c.tryRelease()
	}
	return c.effects
}

func (c *Core) emit(e Effect) { c.effects = append(c.effects, e) }

func (c *Core) breaks(b Breakage) bool { return c.cfg.Break&b != 0 }

// notify emits an event for the operator.
func (c *Core) notify(sev argonv1.Severity, reason, format string, args ...any) {
	c.emit(Effect{Note: &volume.Note{Severity: sev, Reason: reason, Message: fmt.Sprintf(format, args...)}})
}

// notifyOnce emits an event unless one with the same reason and key has been emitted and not
// cleared.
func (c *Core) notifyOnce(sev argonv1.Severity, reason, key, format string, args ...any) {
	if !c.noted[reason+key] {
		c.noted[reason+key] = true
		c.notify(sev, reason, format, args...)
	}
}

// Tick processes timeouts. It should be called several times a second.
func (c *Core) Tick(now time.Duration) []Effect {
	return c.event(now, func() {
		for _, p := range c.peers {
			c.tickPeer(p)
		}
		for _, o := range c.inflight {
			c.retry(o)
		}
	})
}

// Idle reports whether the only pending timed work is starting the next generation, so that Tick
// can be called rarely.
func (c *Core) Idle() bool {
	return c.phase == serving && len(c.inflight)+len(c.blocked) == 0 && c.proposed == nil && c.clock.rollingTo == 0 &&
		!slices.ContainsFunc(c.peers, func(p *peer) bool { return p.role != member || !p.healthy() || p.outstanding > 0 }) &&
		len(c.healer.queue) == 0 && c.scrub.number == 0 && c.dueSnapshot() == nil && !c.rollback.due(c.volume)
}

// SetRollEvery changes Config.RollEvery.
func (c *Core) SetRollEvery(every time.Duration) { c.cfg.RollEvery = every }

// Deposed ends the attachment because a newer epoch exists.
func (c *Core) Deposed(now time.Duration, err error) []Effect {
	return c.event(now, func() { c.end(err, false) })
}

// RecordChanged delivers a new version of the volume's record.
func (c *Core) RecordChanged(now time.Duration, v *catalogv1.Volume) []Effect {
	return c.event(now, func() {
		if v.GetEpoch() > c.cfg.Epoch {
			c.end(fmt.Errorf("volume %s is in epoch %d, but this primary has epoch %d: %w",
				v.GetMeta().GetName(), v.GetEpoch(), c.cfg.Epoch, volume.ErrDeposed), false)
			return
		}
		if v.GetEpoch() == c.cfg.Epoch {
			c.volume = v
			c.syncPeers(v)
		}
	})
}

// Detach starts a clean shutdown: the Core rejects new requests, flushes all replicas and records
// in the catalog that the volume is detached. The Ended method returns true once the shutdown is
// complete.
func (c *Core) Detach(now time.Duration) []Effect {
	return c.event(now, func() {
		if c.phase == closing {
			return
		}
		c.untouched = c.phase < serving
		c.phase = closing
		for _, p := range c.peers {
			c.stopResync(p)
		}
		if c.rollback.due(c.volume) {
			c.refuseBlocked(nil)
		}
	})
}

// refuseBlocked fails the requests that have not started.
func (c *Core) refuseBlocked(err error) {
	c.blocked = slices.DeleteFunc(c.blocked, func(o *op) bool {
		if o.req != nil {
			c.emit(Effect{Complete: o.req, Err: fmt.Errorf("%w: %w", volume.ErrClosed, errOr(err, ErrAbandoned))})
		}
		return o.req != nil
	})
}

// tryRelease advances a clean shutdown as far as possible.
func (c *Core) tryRelease() {
	switch {
	case c.proposed != nil:
	case c.untouched:
		c.propose(Proposal{InSync: c.set, Release: true, Clean: c.cfg.Clean})
	case c.closeFlushed:
		c.propose(Proposal{InSync: c.desiredSet(), Release: true, Clean: true})
	case len(c.inflight) == 0 && len(c.blocked) == 0:
		c.start(&op{verb: wire.Flush, to: members, then: func(*op) { c.closeFlushed = true }})
	}
}

// end stops the attachment. Outstanding requests fail with ErrClosed, and it is unknown whether
// they took effect.
func (c *Core) end(err error, clean bool) {
	if c.phase == ended {
		return
	}
	c.phase, c.err = ended, err
	for _, p := range c.peers {
		// Drop the replica sessions before completing the client requests, because the sessions may
		// still be using the requests' buffers.
		c.emit(Effect{Drop: true, Peer: p.id, Session: p.session, Clean: clean && p.role == member})
	}
	for _, o := range append(slices.Clone(c.inflight), c.blocked...) {
		if o.req != nil && !o.answered {
			c.emit(Effect{Complete: o.req, Err: fmt.Errorf("%w: %w", volume.ErrClosed, errOr(err, volume.ErrDeposed))})
		}
	}
	c.inflight, c.blocked = nil, nil
}

func errOr(err, other error) error {
	if err != nil {
		return err
	}
	return other
}

// tryOpen starts serving requests once the replica that will be the resync source is known.
func (c *Core) tryOpen() {
	answers := map[uint32]replicaProbe{}
	anyUp := false
	for _, p := range c.peers {
		if p.session != 0 && !p.closing {
			answers[p.id] = replicaProbe{up: true, info: p.info, local: c.isLocal(p)}
			anyUp = anyUp || c.inSet(p.id)
		} else {
			answers[p.id] = replicaProbe{gone: p.gone}
		}
	}
	if anyUp && c.timeout == 0 {
		c.timeout = c.now + c.cfg.Timeout
	}
	set := c.set
	if c.breaks(BreakStaleSource | BreakIgnoreIncarnation | BreakIgnoreFailure) {
		set, answers = c.brokenAnswers(answers)
	}
	ch := choose(set, answers, c.cfg.Clean, !anyUp || c.now < c.timeout)
	if ch.err != nil {
		c.end(ch.err, false)
		return
	}
	if ch.wait {
		return
	}
	if ch.restarted && c.cfg.Continue {
		c.end(ErrRestarted, false)
		return
	}
	for _, p := range c.peers {
		i := slices.IndexFunc(ch.keep, func(m Member) bool { return m.ID == p.id })
		switch {
		case i >= 0:
			p.role, p.incarnation = member, ch.keep[i].Incarnation
		case c.inSet(p.id):
			p.role = leaving
			c.startMissedLog(p)
			p.reason = "may differ from the source after the previous primary stopped"
			if p.session == 0 {
				p.reason = "did not respond when the volume was attached"
			}
		}
	}
	if len(ch.keep) < len(c.set) {
		c.phase = settling
		return
	}
	c.phase = serving
	c.startBlocked()
}

// reopen restarts the choice of the resync source (the opening phase) if the chosen replica was
// lost before the catalog recorded the choice. A new choice is needed because another replica may
// have more data.
func (c *Core) reopen() {
	for _, p := range c.peers {
		if p.role == member && !p.healthy() {
			c.phase = opening
		}
	}
	if c.phase == settling {
		return
	}
	c.barrier, c.flushed = nil, false
	for _, p := range c.peers {
		if c.inSet(p.id) {
			c.putOutside(p)
		}
	}
	c.settleAll()
}

// brokenAnswers falsifies the arguments for the choose function, as selected by Config.Break. It
// lets tests violate protocol rules on purpose.
func (c *Core) brokenAnswers(answers map[uint32]replicaProbe) ([]Member, map[uint32]replicaProbe) {
	set := slices.Clone(c.set)
	for _, p := range c.peers {
		a := answers[p.id]
		i := slices.IndexFunc(set, func(m Member) bool { return m.ID == p.id })
		if i < 0 && c.breaks(BreakStaleSource) && a.up {
			set = append(set, Member{ID: p.id, Incarnation: a.info.Incarnation})
			i = len(set) - 1
		}
		if i < 0 {
			continue
		}
		if c.breaks(BreakIgnoreIncarnation) {
			set[i].Incarnation = a.info.Incarnation
		}
		if c.breaks(BreakIgnoreFailure | BreakStaleSource) {
			a.info.Health = wire.Good
			answers[p.id] = a
		}
	}
	return set, answers
}

// replicaRecord returns a replica's entry in the volume's record, or nil.
func (c *Core) replicaRecord(id uint32) *argonv1.Replica { return record.Replica(c.volume, id) }

func (c *Core) inSet(id uint32) bool {
	return slices.ContainsFunc(c.set, func(m Member) bool { return m.ID == id })
}

// Status returns the attachment's status for operators.
func (c *Core) Status() *argonv1.PrimaryStatus {
	st := &argonv1.PrimaryStatus{Condition: argonv1.VolumeCondition_VOLUME_CONDITION_SERVING}
	switch {
	case c.phase == ended:
		st.Condition, st.Detail = argonv1.VolumeCondition_VOLUME_CONDITION_REFUSED, fmt.Sprint(errOr(c.err, volume.ErrDeposed))
	case c.phase == opening || c.phase == settling:
		st.Condition, st.Detail = argonv1.VolumeCondition_VOLUME_CONDITION_WAITING, "for in-sync replicas to respond"
	case c.anyFull():
		st.Condition, st.Detail = argonv1.VolumeCondition_VOLUME_CONDITION_FULL, "a replica's disk is full"
	}
	for _, p := range c.peers {
		if p.role == member && !p.healthy() || p.role == leaving {
			st.Condition, st.Detail = argonv1.VolumeCondition_VOLUME_CONDITION_WAITING, fmt.Sprintf("for replica %d", p.id)
		}
		if cp := p.copy; cp != nil && p.role != starting {
			st.Resyncs = append(st.Resyncs, &argonv1.ResyncProgress{
				ReplicaId: p.id, DoneBytes: uint64(cp.done), TotalBytes: uint64(cp.total), Snapshot: cp.view.GetName(),
			})
		}
	}
	st.ScrubbedBytes, st.ScrubbedSnapshot = uint64(c.scrub.cursor), c.scrub.view.GetName()
	if c.rollback.due(c.volume) {
		st.Condition, st.Detail = argonv1.VolumeCondition_VOLUME_CONDITION_WAITING, "for the rollback to finish"
		st.RollbackDoneBytes, st.RollbackTotalBytes = uint64(c.rollback.done), uint64(c.rollback.total)
	}
	return st
}
