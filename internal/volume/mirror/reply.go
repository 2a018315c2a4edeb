package mirror

import (
	"errors"
	"fmt"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Reply is a peer's answer to message id of its session. info goes with the
// answer to wire.BeginSync. A broken connection is no answer: see PeerDown.
func (c *Core) Reply(now time.Duration, peerID uint32, session, id uint64, info wire.Info, err error) []Effect {
	return c.event(now, func() {
		p := c.peer(peerID)
		o := c.ops[id]
		if p == nil || p.session != session || session == 0 {
			return
		}
		p.owes--
		p.heard = c.now
		if o == nil || o.held&p.bit == 0 {
			return
		}
		o.held &^= p.bit
		if o.who == oneMember {
			c.readReply(o, p, err)
			return
		}
		o.info = info
		c.changeReply(o, p, err)
	})
}

// readReply goes on after one member was asked. Another one is asked if it
// could not answer.
func (c *Core) readReply(o *op, p *peer, err error) {
	switch out := wire.StatusOf(err); {
	case out == wire.OK:
	case out == wire.Damaged:
		o.damaged |= p.bit
		c.note(argonv1.Severity_SEVERITY_ERROR, "replica-damaged", fmt.Sprint(p.id, o.off), "replica %d: %v; it is not copied from there: run `argon volume scrub`", p.id, err)
		if c.assignReader(o); o.reader != nil {
			return
		}
		o.err = err
	case out == wire.NoSnapshot:
		o.err = err
	case c.otherHealthy(p):
		c.loseDisk(p, "a read", err)
		c.assignReader(o)
		return
	default:
		o.err = fmt.Errorf("read %d bytes at %d: the only replica in sync cannot: %w", o.len, o.off, err)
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
		c.clockAnswer(o, p)
		if c.breaks(BreakAckBeforeAll) && o.changes() || c.breaks(BreakFlushBeforeAll) && o.req != nil && o.verb == wire.Flush {
			c.answer(o)
		}
	case o.pending&p.bit == 0:
		// It does not matter any more.
	case out == wire.NoSpace && !p.copied():
		o.full |= p.bit
		o.retryAt = c.now + c.cfg.RetryAfter
		c.noteFull(o, p)
	case p.copied() || p.role == joining && !p.caughtUp:
		c.failCopy(p, err)
	case errors.Is(err, volume.ErrDeposed):
		// The shell finds out and calls Deposed.
	case out == wire.NoSnapshot:
		// The snapshot was deleted; whoever asked sees that in the record.
		o.pending, o.missing = o.pending&^p.bit, true
	case out == wire.Damaged && o.verb == wire.Revert && !c.otherHealthy(p):
		c.note(argonv1.Severity_SEVERITY_ERROR, "rollback-damaged", fmt.Sprint(p.id, o.off), "replica %d: %v; the volume keeps what it had at %d", p.id, err, o.off)
		o.pending &^= p.bit
	case out == wire.Damaged && o.verb == wire.Repair:
		// What is damaged is the base's: a scrub of the volume that has it repairs it.
		o.pending, o.err = o.pending&^p.bit, err
	default:
		c.loseDisk(p, "its disk", err)
		if c.breaks(BreakIgnoreFailure) {
			o.pending &^= p.bit
		}
	}
	c.settle(o)
}
