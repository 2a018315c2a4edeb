package mirror

import (
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// role is a replica's state from the primary's point of view.
type role uint8

const (
	// An outside replica is not in the in-sync set and is sent nothing.
	outside role = iota
	// A starting replica has been asked to begin a resync.
	starting
	// The catching role is for a resyncing replica that is still copying the snapshots that it
	// lacks. Such a replica receives no new writes yet.
	catching
	// A syncing replica is being resynced and receives every new write.
	syncing
	// The joining role is for a replica whose resync has copied all data. The replica must respond
	// to every request from now on. It enters the in-sync set once it has been flushed.
	joining
	// member is the role of a replica that is in the in-sync set.
	member
	// A leaving replica is still in the catalog's in-sync set, so no request is acknowledged until
	// it has been removed there. The proposal that removes it is pending or will follow.
	leaving
)

// peer is the primary's state for one replica.
type peer struct {
	id       uint32
	serverID string
	bit      uint32
	role     role

	// Connection state. session is 0 while disconnected.
	session     uint64
	info        wire.Info
	downSince   time.Duration
	closing     bool // the session is being closed
	removed     bool // removed from the record; deleted when its session ends
	gone        bool // its server has no lease
	outstanding int  // number of outstanding messages
	lastHeard   time.Duration

	// These fields apply to a replica in the in-sync set. They hold the replica's incarnation as
	// recorded in the catalog. If the replica must leave the set, they also hold the reason why.
	incarnation uint64
	lost        bool
	failed      bool
	reason      string

	lag    lag
	missed missedLog

	// The retiring field is true if the volume's record asks for the replica to leave the in-sync
	// set.
	retiring bool

	// These fields hold the replica's resync state. The run field numbers the resync attempts, so
	// that operations from an earlier attempt can be recognized.
	behind   bool // the volume's record says that the replica needs a resync
	run      int
	copy     *resyncState // nil if the replica's role is outside, member or leaving
	nextCopy time.Duration
	caughtUp bool // a joining replica is ready to enter the set
}

func (p *peer) healthy() bool {
	return p.session != 0 && !p.lost && !p.closing && (p.role == member || p.role == joining && p.caughtUp)
}

func (c *Core) isLocal(p *peer) bool { return p.serverID == c.cfg.ServerID }

func (c *Core) peer(id uint32) *peer {
	for _, p := range c.peers {
		if p.id == id {
			return p
		}
	}
	return nil
}

func (c *Core) addPeer(r *argonv1.Replica) *peer {
	var used uint32
	for _, p := range c.peers {
		used |= p.bit
	}
	for _, o := range c.inflight {
		used |= o.pending | o.held | o.succeeded | o.damaged
	}
	p := &peer{
		id:        r.GetId(),
		bit:       1 << bits.TrailingZeros32(^used),
		downSince: c.now,
	}
	p.update(r)
	c.peers = append(c.peers, p)
	return p
}

// update applies the replica's desired state from the record.
func (p *peer) update(r *argonv1.Replica) {
	p.serverID = r.GetServerId() // changes when its disk is adopted by another server
	p.retiring = r.GetRetiring()
	p.behind = r.GetState() == argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC && !p.retiring
}

// syncPeers updates the Core's peers after another component has changed the volume's record. It
// adds the new replicas, and removes the out-of-sync replicas that were deleted from the record.
// A replica in the pending proposal stays until the outcome is known.
func (c *Core) syncPeers(v *catalogv1.Volume) {
	recorded := map[uint32]*argonv1.Replica{}
	for _, r := range v.GetReplicas() {
		if r.GetState() != argonv1.ReplicaState_REPLICA_STATE_REMOVING {
			recorded[r.GetId()] = r
		}
		p := c.peer(r.GetId())
		switch {
		case p == nil && recorded[r.GetId()] != nil:
			p = c.addPeer(r)
			c.emit(Effect{Dial: true, Peer: p.id})
		case p != nil:
			p.update(r)
		}
	}
	for _, p := range slices.Clone(c.peers) {
		if recorded[p.id] == nil && p.role != member && p.role != leaving && !c.inProposal(p.id) {
			c.remove(p)
		}
	}
}

// remove deletes a peer whose replica is no longer in the volume's record. It waits for the peer's
// session to end, because the connection may access buffers until then.
func (c *Core) remove(p *peer) {
	p.removed, p.behind = true, false
	if p.role != outside {
		c.abortResync(p)
	}
	if p.session != 0 {
		c.hangUp(p)
		return
	}
	c.peers = slices.DeleteFunc(c.peers, func(x *peer) bool { return x == p })
	c.emit(Effect{Drop: true, Peer: p.id})
}

func (c *Core) hangUp(p *peer) {
	if !p.closing {
		p.closing = true
		c.emit(Effect{Hangup: true, Peer: p.id, Session: p.session})
	}
}

// requiredMask returns the replicas that must respond before a request is acknowledged (rule I1).
// They are the in-sync set as recorded in the catalog, plus any replica that a pending proposal may
// be adding to that set (rule I5).
func (c *Core) requiredMask() uint32 {
	var m uint32
	for _, p := range c.peers {
		switch p.role {
		case member, joining, leaving:
			if c.breaks(BreakAckBeforeShrink) && (p.session == 0 || p.role == leaving) {
				continue
			}
			m |= p.bit
		}
	}
	return m
}

// desiredMask returns the replicas of Core.desiredSet as a bit mask with one bit per replica.
func (c *Core) desiredMask() uint32 {
	var m uint32
	for _, p := range c.peers {
		if p.role == member || p.role == joining && p.caughtUp {
			m |= p.bit
		}
	}
	return m
}

func (c *Core) roleMask(r role) uint32 {
	var m uint32
	for _, p := range c.peers {
		if p.role == r {
			m |= p.bit
		}
	}
	return m
}

func (c *Core) anyRole(r role) bool { return c.roleMask(r) != 0 }

func (c *Core) otherHealthy(p *peer) bool {
	return slices.ContainsFunc(c.peers, func(o *peer) bool { return o != p && o.healthy() })
}

// PeerUp reports that a replica is connected and sealed in this epoch.
func (c *Core) PeerUp(now time.Duration, id uint32, session uint64, info wire.Info) []Effect {
	return c.event(now, func() {
		p := c.peer(id)
		if p == nil {
			return
		}
		if p.session != 0 {
			c.down(p)
		}
		p.session, p.info, p.closing, p.outstanding, p.lastHeard = session, info, false, 0, c.now
		c.notePromise(c.now, info.Promised) // made to an earlier attachment on this server
		if p.removed {
			c.hangUp(p)
			return
		}
		if p.role != member && p.role != leaving {
			return
		}
		switch {
		case info.Health != wire.Good && !c.breaks(BreakIgnoreFailure):
			c.markDiskFailed(p, "disk", errors.New("earlier"))
			return
		case info.Incarnation != p.incarnation && !c.breaks(BreakIgnoreIncarnation):
			reason := "restarted and may have lost writes"
			if p.incarnation == 0 { // The replica missed the attachment, so no incarnation was agreed on.
				reason = p.reason
			}
			c.markLost(p, reason)
			return
		}
		c.sendPending(p)
		for _, o := range slices.Clone(c.inflight) {
			if o.to == oneMember && o.reader == nil && o.held == 0 && !o.salvaging {
				c.assignReader(o)
			}
		}
	})
}

func (c *Core) sendPending(p *peer) {
	for _, o := range slices.Clone(c.inflight) {
		if o.pending&p.bit != 0 && o.held&p.bit == 0 {
			c.send(o, p)
		}
	}
}

// PeerDown reports that a session has ended. Its outstanding messages are resent when the peer
// reconnects. stuck means that a hung disk may still access their buffers; otherwise the buffers
// are free.
func (c *Core) PeerDown(now time.Duration, id uint32, session uint64, stuck bool) []Effect {
	return c.event(now, func() {
		p := c.peer(id)
		if p == nil || p.session != session || session == 0 {
			return
		}
		if stuck {
			c.abandonBuffers(p)
		}
		c.down(p)
		if p.removed {
			c.remove(p)
		}
	})
}

// abandonBuffers stops using the buffers of a peer's outstanding messages, which a hung disk may
// still access. Reads get new buffers, and client requests are marked as retained.
func (c *Core) abandonBuffers(p *peer) {
	for _, o := range c.inflight {
		if o.held&p.bit == 0 {
			continue
		}
		if o.each != nil {
			o.each[p.id] = make([]byte, len(o.each[p.id]))
		} else if o.verb.Reads() {
			o.data = make([]byte, len(o.data))
		}
		if o.req != nil {
			o.req.Data, o.req.Retained = o.data, true
		}
	}
}

func (c *Core) down(p *peer) {
	p.session, p.closing, p.outstanding, p.downSince = 0, false, 0, c.now
	for _, o := range c.inflight {
		o.held &^= p.bit
		o.full &^= p.bit
		if o.reader == p {
			o.reader = nil
		}
	}
	switch {
	case p.role == joining && p.caughtUp:
		c.leave(p, "connection lost")
	case p.resyncing(), p.role == joining:
		c.abortResync(p)
	}
	c.settleAll()
}

// PeerAhead reports that a replica has sealed a higher epoch than the catalog records, which means
// that the catalog was restored from an older state (I9).
func (c *Core) PeerAhead(now time.Duration, id uint32, sealed uint64) []Effect {
	return c.event(now, func() {
		if c.breaks(BreakIgnoreAhead) {
			return
		}
		c.end(fmt.Errorf("replica %d has seen epoch %d, but the catalog has epoch %d, so a replica must be promoted: %w",
			id, sealed, c.cfg.Epoch, ErrCatalogBehind), false)
	})
}

// ServerGone tells the Core whether a server is known to be down, so that the Core need not wait
// for that server's replicas. The information only shortens waits. Acknowledgments remain correct
// even if it is wrong.
func (c *Core) ServerGone(now time.Duration, serverID string, gone bool) []Effect {
	return c.event(now, func() {
		for _, p := range c.peers {
			if p.serverID == serverID {
				p.gone = gone
			}
		}
	})
}

// markLost records that a replica must leave the in-sync set.
func (c *Core) markLost(p *peer, reason string) {
	if p.role != member && p.role != leaving && !p.caughtUp {
		return
	}
	p.lost, p.reason = true, reason
}

// markDiskFailed records that an in-sync replica reported a disk failure (rule I8).
func (c *Core) markDiskFailed(p *peer, what string, err error) {
	p.failed, p.info.Health = true, wire.Failed
	c.markLost(p, fmt.Sprintf("%s failed: %v", what, err))
}

// leave starts removing a replica from the in-sync set. The removal takes effect once the catalog
// commits it.
func (c *Core) leave(p *peer, reason string) {
	p.role, p.reason, p.caughtUp, p.copy = leaving, reason, false, nil
	c.startMissedLog(p)
	p.run++
	c.barrier, c.flushed = nil, false
	if !c.inSet(p.id) && c.proposed == nil {
		c.putOutside(p)
	}
}

func (c *Core) putOutside(p *peer) {
	p.role, p.lost, p.failed, p.nextCopy, p.copy = outside, false, false, max(c.now, p.lag.backoffUntil), nil
	c.stopWaitingFor(p)
}

// stopWaitingFor removes the peer from the pending masks of all operations.
func (c *Core) stopWaitingFor(p *peer) {
	for _, o := range c.inflight {
		o.pending &^= p.bit
		o.full &^= p.bit
	}
}

// evictMembers chooses the replicas that must leave the in-sync set. A replica may leave only while
// another healthy replica remains.
func (c *Core) evictMembers() {
	c.cancelEvictions()
	members, lostMembers, failed := 0, 0, 0
	for _, p := range c.peers {
		if p.role != member {
			continue
		}
		away := p.session == 0 && (p.gone || c.now-p.downSince >= c.cfg.DropAfter)
		if (p.lost || away) && c.otherHealthy(p) {
			reason := p.reason
			if !p.lost {
				reason = unreachable
			}
			c.leave(p, reason)
			continue
		}
		members++
		if p.lost {
			lostMembers++
		}
		if p.failed {
			failed++
		}
	}
	if members == 0 && c.proposed == nil && c.phase == serving && len(c.desiredSet()) == 0 {
		// The replica that was meant to stay in the in-sync set failed before the change to the set
		// was committed. All other replicas in the set were already being removed from it, and
		// cancelEvictions could not restore any of them.
		for _, p := range c.peers {
			if p.role == leaving && p.lost && c.inSet(p.id) {
				members, lostMembers = members+1, lostMembers+1
				if p.failed {
					failed++
				}
			}
		}
	}
	switch {
	case members == 0 || lostMembers < members:
	case failed > 0:
		c.end(fmt.Errorf("the disk of the last in-sync replica failed, so a replica must be promoted: %w", ErrReplicasLost), false)
	default:
		c.end(ErrRestarted, false)
	}
}

// retire removes a replica from the in-sync set if the volume's record marks the replica as
// retiring. It does so only if the desired number of healthy in-sync replicas remains. As with any
// removal, the catalog is updated before any request is acknowledged without the replica's response
// (rule I3).
func (c *Core) retire() {
	if c.phase != serving || c.proposed != nil || c.anyLeaving() {
		return
	}
	stay := 0
	var retiree *peer
	for _, p := range c.peers {
		switch {
		case p.role == member && p.retiring:
			retiree = p
		case p.role == member && p.healthy():
			stay++
		}
	}
	if retiree != nil && stay >= max(1, int(c.volume.GetDesiredReplicas())) {
		c.leave(retiree, retired)
	}
}

// retired is the reason recorded for a replica that was asked to leave.
const retired = "retired because enough other replicas are in sync"

// cancelEvictions stops the removal of replicas from the in-sync set if no healthy replica would
// remain. It restores only the replicas that the volume's record still lists as in sync.
//
// It does nothing in the settling phase, when the resync source has been chosen but is not yet
// recorded in the catalog. In that phase the other replicas may differ from the source, so
// Core.reopen chooses a new source instead.
func (c *Core) cancelEvictions() {
	if c.phase == settling || c.proposed != nil || slices.ContainsFunc(c.peers, (*peer).healthy) {
		return
	}
	for _, p := range c.peers {
		if p.role == leaving && !p.lost && c.inSet(p.id) && !c.breaks(BreakAckBeforeShrink) {
			p.role = member
			c.sendPending(p)
			c.settleAll() // Requests that all replicas have completed may have waited for the removal.
		}
	}
}

// tickPeer closes the session of a peer that has been unresponsive for too long.
func (c *Core) tickPeer(p *peer) {
	if p.session != 0 && p.outstanding > 0 && c.now-p.lastHeard >= c.cfg.StallAfter {
		c.hangUp(p)
	}
}
