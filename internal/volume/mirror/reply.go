package mirror

import (
	"errors"
	"fmt"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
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
	switch out := wire.StatusOf(err); {
	case out == wire.OK:
	case out == wire.Damaged:
		o.damaged |= p.bit
		c.notifyOnce(argonv1.Severity_SEVERITY_ERROR, "replica-damaged", fmt.Sprint(p.id, o.off),
			"replica %d: %v; not copying from it: scrub the volume", p.id, err)
		if c.assignReader(o); o.reader != nil {
			return
		}
		o.err = err
	case out == wire.NoSnapshot:
		o.err = err
	case c.otherHealthy(p):
		c.markDiskFailed(p, "read", err)
		c.assignReader(o)
		return
	default:
		o.err = fmt.Errorf("read %d bytes at %d from the only in-sync replica: %w", o.len, o.off, err)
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
		c.recordLatency(o, p)
		if c.breaks(BreakAckBeforeAll) && o.changes() || c.breaks(BreakFlushBeforeAll) && o.req != nil && o.verb == wire.Flush {
			c.completeRequest(o)
		}
	case o.pending&p.bit == 0:
		// The operation no longer needs this peer.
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
	case out == wire.Damaged && o.verb == wire.Revert && !c.otherHealthy(p):
		c.notifyOnce(argonv1.Severity_SEVERITY_ERROR, "rollback-damaged", fmt.Sprint(p.id, o.off),
			"replica %d: %v; data at offset %d was not rolled back", p.id, err, o.off)
		o.pending &^= p.bit
	case out == wire.Damaged && o.verb == wire.Repair:
		// The damaged data is in the image or snapshot that this volume was cloned from. It is
		// repaired by a scrub of the volume that owns that base.
		o.pending, o.err = o.pending&^p.bit, err
	default:
		c.markDiskFailed(p, "disk", err)
		if c.breaks(BreakIgnoreFailure) {
			o.pending &^= p.bit
		}
	}
	c.settle(o)
}
