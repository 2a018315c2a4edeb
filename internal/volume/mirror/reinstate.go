package mirror

import "slices"

// This file keeps a volume serving while the catalog is unavailable. Writes wait while a replica is
// leaving the in-sync set, and only the catalog can complete its removal. The primary therefore
// cancels a removal that is no longer necessary, provided that the catalog cannot have applied it.

// unreachable is the reason recorded for a replica that left because it did not respond.
const unreachable = "unreachable"

// SendProposal returns the pending proposal, which the caller must then apply until the outcome is
// known. The Core can amend a proposal until the first call, so the caller should first read the
// record, which shows that the catalog is available.
func (c *Core) SendProposal() Proposal {
	c.proposalSent = true
	return *c.proposed
}

// inProposal reports whether the pending proposal lists a replica as in sync.
func (c *Core) inProposal(id uint32) bool {
	return c.proposed != nil && slices.ContainsFunc(c.proposed.InSync, func(m Member) bool { return m.ID == id })
}

// reinstate ends the waits for leaving replicas that need no change to the recorded set.
func (c *Core) reinstate() {
	for _, p := range c.peers {
		in := c.inSet(p.id)
		if p.role != leaving || in && !c.canStay(p) || !c.keepAsRecorded(p) {
			continue
		}
		c.barrier, c.flushed = nil, false
		if in {
			// The replica has every acknowledged write, because nothing was acknowledged while it
			// was leaving.
			p.role = member
			c.sendPending(p)
		} else {
			c.putOutside(p)
		}
		c.settleAll()
	}
}

// canStay reports whether a leaving replica is usable, and keeping it is better than waiting for
// the catalog.
func (c *Core) canStay(p *peer) bool {
	if p.session == 0 || p.closing || p.lost {
		return false
	}
	switch p.reason {
	case unreachable:
		return true
	case Slow, retired:
		return c.proposed != nil && c.now-c.proposedAt >= c.cfg.DropAfter
	}
	return false
}

// keepAsRecorded ensures that the pending proposal, if any, does not move a replica into or out of
// the set, and reports whether it succeeded. An amended proposal stays pending, so that no slow or
// retiring replica starts to leave until the catalog responds.
func (c *Core) keepAsRecorded(p *peer) bool {
	switch {
	case c.proposed == nil || c.inProposal(p.id) == c.inSet(p.id):
	case c.proposalSent:
		return false
	default:
		c.proposed.InSync, c.proposed.Reasons = c.set, nil
	}
	return true
}
