package mirror

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file keeps the roster on the in-sync replicas current (rule I11). No change completes, and no resync or rollback
// starts, until they all have it. It follows that a replica with the newest roster has every flushed write, and that only
// a replica that a roster lists can get the next one. Rebuild relies on both.

// rosterState tracks the roster on the in-sync replicas.
type rosterState struct {
	// generation is the generation in which the attachment started or the in-sync set last changed.
	generation uint64
	stored     wire.Roster
	// sending is the roster in flight, or nil. Requests can be reordered, so there is only one.
	sending *wire.Roster
}

// currentRoster returns the roster that the in-sync replicas should have.
func (c *Core) currentRoster() wire.Roster {
	roster := wire.Roster{Generation: c.roster.generation, RollbackTo: c.volume.GetRollbackTo()}
	for _, r := range c.volume.GetReplicas() {
		if record.InSync(r) || r.GetState() == argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC {
			roster.Add(r.GetId())
		}
	}
	return roster
}

// rosterStored reports whether all in-sync replicas have the current roster.
func (c *Core) rosterStored() bool {
	return c.roster.sending == nil && c.roster.stored == c.currentRoster() || c.breaks(BreakNoRoster)
}

// tryStoreRoster sends the current roster to the in-sync replicas, unless they have it.
func (c *Core) tryStoreRoster() {
	if c.phase != serving && c.phase != closing || c.untouched || c.roster.sending != nil || c.rosterStored() {
		return
	}
	c.roster.sending = new(c.currentRoster())
	c.start(&op{verb: wire.Flush, to: rosterHolders, then: func(*op) {
		c.roster.stored, c.roster.sending = *c.roster.sending, nil
		c.settleAll()
	}})
}

// recordedMask returns the replicas that the catalog records as in sync.
func (c *Core) recordedMask() (mask uint32) {
	for _, p := range c.peers {
		if c.inSet(p.id) {
			mask |= p.bit
		}
	}
	return mask
}
