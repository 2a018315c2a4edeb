package mirror

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file implements growing a volume. The primary first resizes the replicas, then updates the
// volume's record, and then accepts requests for the new range. The next primary therefore finds
// replicas that are at least as large as the recorded size. Any range beyond that size reads as
// zeros on every replica.

// resizeState is the state of a resize.
type resizeState struct {
	active bool
	to     uint64
	done   bool // all in-sync replicas have grown
}

// tryGrow starts a resize if the volume's record requests one. A resize never overlaps the start of
// a resync, because the BeginSync message includes the volume's size. A resize also waits for
// outstanding checksum requests, because it changes the length of the last region.
func (c *Core) tryGrow() {
	g := &c.grow
	if g.active || c.volume.GetDesiredSizeBytes() <= uint64(c.cfg.Size) || c.anyRole(starting) || c.scrub.busy || c.scrub.repairing > 0 {
		return
	}
	*g = resizeState{active: true, to: c.volume.GetDesiredSizeBytes()}
	c.submit(&op{verb: wire.Resize, to: everyone, len: int64(g.to), then: func(*op) { g.done = true }})
}

// grown finishes a resize that has been recorded in the catalog.
func (c *Core) grown(v *catalogv1.Volume, to uint64) {
	if to == 0 {
		return
	}
	c.grow = resizeState{}
	old := c.cfg.Size
	c.cfg.Size = max(old, int64(v.GetSizeBytes()))
	for _, p := range c.peers {
		cp := p.copy
		switch {
		case p.role != syncing && p.role != catching:
		case cp.listedTo < old: // the partial change bitmap can be extended only at a byte boundary, so list the changes again
			p.run++
			c.dropBlocked(p)
			cp.todo, cp.inFlight, cp.listing, cp.listedTo, cp.total = nil, nil, false, 0, 0
		default:
			// The resync need not copy the added range, because the range starts out empty. A snapshot
			// has nothing there, and a syncing replica receives every new write.
			more := make([]byte, wire.BitBytes(c.cfg.Size, c.cfg.Grain)-int64(len(cp.todo)))
			cp.todo, cp.inFlight, cp.listedTo = append(cp.todo, more...), append(cp.inFlight, more...), c.cfg.Size
		}
	}
	c.emit(Effect{Grown: c.cfg.Size})
	c.notify(argonv1.Severity_SEVERITY_INFO, "volume-grown", "volume resized to %d bytes", c.cfg.Size)
}
