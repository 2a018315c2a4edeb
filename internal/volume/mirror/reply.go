package mirror

import (
	"errors"
	"fmt"
	"time"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Reply delivers a peer's response to message id in its session. info is set for wire.BeginSync. A
// broken connection is reported through PeerDown instead.
func (c *Core) Reply(now time.Duration, peerID uint32, session, id uint64, info wire.Info, err error) []Effect {
	return c.event(now, func() {
		p := c.peer(peerID)
		o := c.ops[id]
		if p == nil || p.session != session || session == 0 {
			return
		}
		p.outstanding--
		p.lastHeard = c.now
		if o == nil || o.held&p.bit == 0 {
			return
		}
		o.held &^= p.bit
		if o.to == oneMember {
			c.readReply(o, p, err)
			return
		}
		o.info = info
		c.changeReply(o, p, err)
	})
}

// readReply handles an in-sync replica's response to a read. If the read failed, readReply tries
// another in-sync replica.
func (c *Core) readReply(o *op, p *peer, err error) {
	if err == nil && o.verb == wire.Read && !c.isLocal(p) && len(c.marker.Find(o.data, o.off)) > 0 {
		err = volume.ErrDamaged // The replica runs an earlier version.
	}
	switch out := wire.StatusOf(err); {
	case out == wire.OK:
	case out == wire.Damaged && o.verb != wire.Changed: // Only data can be salvaged.
		o.damaged |= p.bit
		c.assignReader(o)
		return
	case out == wire.NoSnapshot:
		o.err = err
	case c.otherHealthy(p):
		c.markDiskFailed(p, "read", err)
		c.assignReader(o)
		return
	default:
		o.err = fmt.Errorf("read %d bytes at %d from the only in-sync replica: %w", o.len, o.off, err)
	}
	c.readDone(o)
}

func (c *Core) readDone(o *op) {
	if r := (volume.Range{Start: o.off, End: o.off + o.len}); o.damaged != 0 && !c.failedAsRecorded(o, r) {
		c.queueHeal(o.snapshot, r)
	}
	if o.read == nil {
		c.settle(o)
		return
	}
	o.read(o)
}

func (c *Core) changeReply(o *op, p *peer, err error) {
	switch out := wire.StatusOf(err); {
	case out == wire.OK:
		o.pending &^= p.bit
		o.succeeded |= p.bit
		c.recordLatency(o, p)
		if c.breaks(BreakAckBeforeAll) && o.changes() || c.breaks(BreakFlushBeforeAll) && o.req != nil && o.verb == wire.Flush {
			c.completeRequest(o)
		}
	case o.pending&p.bit == 0:
		// The operation no longer needs this peer.
	case o.verb == wire.Salvage, o.verb == wire.Repair && out != wire.Broken:
		// The replica may have the only good copy of other data, so it stays in the set.
		o.pending, o.err = o.pending&^p.bit, err
	case out == wire.NoSpace && !p.resyncing():
		o.full |= p.bit
		o.retryAt = c.now + c.cfg.RetryAfter
		c.noteFull(o, p)
	case p.resyncing() || p.role == joining && !p.caughtUp:
		c.failResync(p, err)
	case errors.Is(err, volume.ErrDeposed):
		// Nothing needs to be done here. The Attachment that runs this Core detects the condition
		// and calls Core.Deposed.
	case out == wire.NoSnapshot:
		// The snapshot was deleted. The code that submitted the op learns that from the volume's
		// record.
		o.pending, o.missing = o.pending&^p.bit, true
	default:
		c.markDiskFailed(p, "disk", err)
		if c.breaks(BreakIgnoreFailure) {
			o.pending &^= p.bit
		}
	}
	c.settle(o)
}
