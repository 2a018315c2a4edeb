package mirror

import (
	"fmt"
	"math/bits"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file rolls a volume back to a snapshot when the volume's record requests a rollback. The
// primary reverts each region that was written since the snapshot. A revert is an ordinary
// modifying operation, but each replica takes the data from its own layers. No client request runs
// until the rollback is done, so a partial rollback is never visible. After a crash, the next
// primary starts the rollback over.

// rollback is the state of a rollback in progress.
type rollback struct {
	// snapshot is the rollback's target. It differs from the record if the controller has canceled the rollback.
	snapshot uint32
	todo     []byte
	listing  bool
	listedTo int64
	nextTry  time.Duration
	cursor   int64
	chunks   int
	done     int64
	total    int64
	flushing bool
	flushed  bool
	// stuck is set once an in-sync replica has turned out to lack the snapshot.
	stuck bool
}

// due reports whether the volume's record requests a rollback that has not been marked as done.
func (*rollback) due(v *catalogv1.Volume) bool { return v.GetRollbackTo() != 0 }

// waiting reports whether the rollback waits for an operation, or for the commit of its result.
func (r *rollback) waiting() bool { return r.listing || r.chunks > 0 || r.flushing || r.flushed }

// tryRollback advances a rollback that is due. It first discards the progress of a canceled rollback.
func (c *Core) tryRollback() {
	r, wanted := &c.rollback, c.volume.GetRollbackTo()
	if r.snapshot != wanted && !r.waiting() {
		*r = rollback{snapshot: wanted}
		c.startBlocked()
	}
	if wanted == 0 || r.snapshot != wanted || r.flushed || r.flushing || r.stuck || !c.rosterStored() {
		return
	}
	s := c.snapshotRecord(wanted)
	if s.GetState() != argonv1.SnapshotState_SNAPSHOT_STATE_READY {
		c.notifyOnce(argonv1.Severity_SEVERITY_ERROR, "rollback-failed", fmt.Sprint(wanted),
			"rollback failed: the snapshot no longer exists; the volume is unchanged")
		r.flushed = true
		return
	}
	if r.listedTo < c.cfg.Size {
		c.listRollback(s)
		return
	}
	for ; r.chunks < c.cfg.Chunks && r.cursor < c.cfg.Size; r.cursor += c.cfg.Grain {
		if !hasBit(r.todo, r.cursor/c.cfg.Grain) {
			continue
		}
		r.chunks++
		c.submit(&op{
			verb: wire.Revert, to: writers, lock: exclusive, snapshot: s.GetId(),
			off: r.cursor, len: min(c.cfg.Grain, c.cfg.Size-r.cursor), then: c.reverted,
		})
	}
	if r.chunks == 0 && r.cursor >= c.cfg.Size {
		r.flushing = true
		c.submit(&op{verb: wire.Flush, to: members, then: func(*op) { r.flushing, r.flushed = false, true }})
	}
}

// listRollback requests the next part of the list of changes since the snapshot.
func (c *Core) listRollback(s *argonv1.Snapshot) {
	r := &c.rollback
	if r.listing || c.now < r.nextTry {
		return
	}
	r.listing = true
	n := min(maxList*c.cfg.Grain, c.cfg.Size-r.listedTo)
	c.submit(&op{
		verb: wire.Changed, generation: s.GetGeneration(), off: r.listedTo, len: n,
		data: make([]byte, wire.BitBytes(n, c.cfg.Grain)), read: c.finish, then: c.rollbackListed,
	})
}

func (c *Core) rollbackListed(o *op) {
	r := &c.rollback
	r.listing = false
	if o.err != nil {
		r.nextTry = c.now + c.cfg.RetryAfter
		return
	}
	for _, b := range o.data {
		r.total += int64(bits.OnesCount8(b)) * c.cfg.Grain
	}
	r.todo, r.listedTo = append(r.todo, o.data...), o.off+o.len
}

func (c *Core) reverted(o *op) {
	c.rollback.chunks--
	c.rollback.done += o.len
	if o.missing && !c.rollback.stuck {
		c.rollback.stuck = true
		c.notify(argonv1.Severity_SEVERITY_ERROR, "rollback-failed",
			"rollback failed: an in-sync replica lacks the snapshot; promote a replica to cancel the rollback")
	}
}

// rollbackRecorded completes a rollback and unblocks client requests.
func (c *Core) rollbackRecorded(snapshot uint32) {
	if snapshot == 0 {
		return
	}
	if s := c.snapshotRecord(snapshot); s != nil {
		c.notify(argonv1.Severity_SEVERITY_INFO, "rolled-back", "volume rolled back to snapshot %s", s.GetName())
	}
	c.rollback = rollback{}
	c.startBlocked()
}
