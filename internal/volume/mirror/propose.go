package mirror

import (
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file proposes changes to the in-sync set, and other record updates such as resync progress,
// to the catalog. Only one proposal is in flight at a time.

// tryPropose proposes to the catalog the in-sync set that matches the replicas' current states.
//
// Before a replica leaves the set, the remaining replicas are flushed while acknowledgments are
// held back. This guards against an undetected power loss on a remaining replica. In that case the
// flush fails, and the leaving replica is still in the set with all of its data. After a successful
// flush, a power loss cannot lose an acknowledged write.
func (c *Core) tryPropose() {
	want := c.desiredSet()
	if c.proposed != nil || c.untouched || len(want) == 0 {
		return
	}
	if sameSet(want, c.set) {
		if c.hasUpdates() {
			c.propose(Proposal{InSync: c.set})
		}
		return
	}
	if c.removes(want) && !c.flushed {
		if c.barrier == nil {
			c.barrier = &op{verb: wire.Flush, to: nextMembers, then: func(o *op) { c.flushed = c.flushed || o == c.barrier }}
			c.start(c.barrier)
		}
		return
	}
	c.propose(Proposal{InSync: want, Reasons: c.reasons()})
}

// removes reports whether the proposed in-sync set, want, lacks a replica that the catalog records
// as in sync.
func (c *Core) removes(want []Member) bool {
	return slices.ContainsFunc(c.set, func(m Member) bool {
		return !slices.ContainsFunc(want, func(w Member) bool { return w.ID == m.ID })
	})
}

// anyLeaving reports whether a replica is leaving the in-sync set.
func (c *Core) anyLeaving() bool {
	return slices.ContainsFunc(c.peers, func(p *peer) bool { return p.role == leaving })
}

// hasUpdates reports whether any change is waiting to be written to the volume's record. Changes to
// the in-sync set do not count.
func (c *Core) hasUpdates() bool {
	return len(c.recordableFacts()) > 0 || c.take.flushed || c.grow.done || c.rollback.flushed || c.scrub.flushed
}

// record queues a resync event for the next proposal.
func (c *Core) record(f fact) { c.facts = append(c.facts, f) }

// recordableFacts returns the queued resync events that can be recorded now. An event that says a
// replica has a snapshot must wait until the snapshot itself is ready.
func (c *Core) recordableFacts() []fact {
	for i, f := range c.facts {
		s := c.snapshotRecord(f.snapshot)
		if s.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_CREATING && !(c.take.flushed && c.take.snapshot.GetId() == s.GetId()) {
			return c.facts[:i]
		}
	}
	return c.facts
}

func (c *Core) propose(p Proposal) {
	p.Epoch, p.EqualBefore = c.cfg.Epoch, c.clock.equalBefore
	p.Facts, p.Taken, p.Scrubbed = slices.Clone(c.recordableFacts()), c.take.outcome(), c.scrub.outcome()
	if c.grow.done {
		p.Size = c.grow.to
	}
	if c.rollback.flushed {
		p.RolledBack = c.rollback.snapshot
	}
	c.proposed, c.proposedAt, c.proposalSent = &p, c.now, false
	c.emit(Effect{Propose: &p})
}

// Committed reports that the pending proposal was applied. v is the resulting record.
func (c *Core) Committed(now time.Duration, v *catalogv1.Volume) []Effect {
	return c.event(now, func() {
		p := c.proposed
		c.proposed = nil
		if p == nil {
			return
		}
		if p.Release {
			c.end(nil, p.Clean)
			return
		}
		if v.GetMeta().GetRevision() < c.volume.GetMeta().GetRevision() {
			v = c.volume // a newer revision has already been observed
		}
		c.volume = v
		c.facts = c.facts[len(p.Facts):]
		c.rolled(p, v)
		if !sameSet(c.set, inSyncMembers(v)) {
			c.roster.generation = v.GetGeneration()
		}
		c.set = inSyncMembers(v)
		c.barrier, c.flushed = nil, false
		c.adoptSet()
		c.syncPeers(v)
		c.takeRecorded(p.Taken)
		c.grown(v, p.Size)
		if p.Scrubbed != nil {
			c.scrubRecorded(p.Scrubbed)
		}
		if c.phase == settling {
			c.phase = serving
			c.startBlocked()
		}
		c.rollbackRecorded(p.RolledBack)
		c.settleAll()
	})
}

// adoptSet updates the peers' roles to match the in-sync set that the catalog records.
func (c *Core) adoptSet() {
	for _, p := range c.peers {
		in := c.inSet(p.id)
		switch {
		case in && p.role == joining:
			p.role, p.copy, p.missed = member, nil, missedLog{}
			c.counters.Entered++
			c.recheckAll()
			delete(c.noted, "resync-started"+fmt.Sprint(p.id))
			delete(c.noted, "resync-failed"+fmt.Sprint(p.id))
			c.notify(argonv1.Severity_SEVERITY_INFO, "replica-in-sync", "replica %d is in sync", p.id)
		case !in && p.role == leaving:
			c.putOutside(p)
			c.counters.Left++
			severity := argonv1.Severity_SEVERITY_WARNING
			if p.reason == retired {
				severity = argonv1.Severity_SEVERITY_INFO
			}
			c.notify(severity, "replica-out-of-sync", "replica %d left the in-sync set: %s", p.id, p.reason)
		}
	}
}

// desiredSet returns the replicas that should be in the in-sync set, given their current states.
func (c *Core) desiredSet() []Member {
	var ms []Member
	for _, p := range c.peers {
		if p.role == member || (p.role == joining && p.caughtUp) {
			ms = append(ms, Member{ID: p.id, Incarnation: p.incarnation})
		}
	}
	return ms
}

func (c *Core) reasons() map[uint32]string {
	rs := map[uint32]string{}
	for _, p := range c.peers {
		if p.role == leaving {
			rs[p.id] = p.reason
		}
	}
	return rs
}

func sameSet(a, b []Member) bool {
	if len(a) != len(b) {
		return false
	}
	for _, m := range a {
		if !slices.Contains(b, m) {
			return false
		}
	}
	return true
}
