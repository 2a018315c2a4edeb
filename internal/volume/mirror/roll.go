package mirror

import (
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// clock tracks the volume's generation on this primary. Replicas stamp each write with the
// generation that the primary sends, and make the stamp durable before the data.
//
// In a roll, the primary advances to the next generation, waits until all in-sync replicas have
// acknowledged every write of earlier generations, and flushes the replicas. From then on, any data
// that can differ between two in-sync replicas, even after a crash, is stamped with the new
// generation or a later one.
type clock struct {
	generation uint64
	// The used field is true if a new generation is worth starting. That is the case after a write
	// was stamped with the current generation, or after a replica joined the in-sync set.
	used bool
	// last is when the latest roll to a new generation started.
	last time.Duration
	// rollingTo is the new generation that the primary is switching to, or 0 if no switch is in
	// progress. The switch first waits for all modifying operations with IDs up to clock.mark. It
	// then waits for the flush operation, clock.flush.
	rollingTo uint64
	mark      uint64
	flush     *op
	// The reached field holds each resync's progress at the moment when the primary started the
	// flush that completes a switch to a new generation.
	reached map[*peer]resyncCheckpoint
	// equalBefore is the newest generation such that all earlier writes are identical and flushed
	// on all replicas. recorded is the value of equalBefore in the catalog.
	equalBefore, recorded uint64
}

// resyncCheckpoint is the progress of a resync. It is valid only while the same attempt is running.
type resyncCheckpoint struct {
	run  int
	fact fact
}

// tryRoll starts the switch to a new generation (a roll) when one is due, and advances a switch
// that is in progress.
func (c *Core) tryRoll() {
	k := &c.clock
	switch {
	case k.rollingTo != 0:
		if k.flush == nil && (!c.changesUpTo(k.mark) || c.breaks(BreakRollUnfinished)) {
			k.flush = &op{verb: wire.Flush, fua: true, to: everyone, then: c.rollFlushed}
			k.reached = map[*peer]resyncCheckpoint{}
			for _, p := range c.peers {
				if f, ok := c.resyncProgress(p, k.rollingTo); ok {
					k.reached[p] = resyncCheckpoint{p.run, f}
				}
			}
			c.start(k.flush)
		}
	case c.proposed != nil || c.take.rolling || c.now-k.last < c.cfg.RollEvery || !sameSet(c.desiredSet(), c.set):
	case k.used || c.anyRole(catching) || c.anyRole(syncing):
		c.propose(Proposal{InSync: c.set, Generation: k.generation + 1})
	case k.equalBefore > k.recorded:
		c.propose(Proposal{InSync: c.set})
	}
}

// RollPending reports whether an idle volume still needs to start a new generation, or has yet to
// record its latest equal-before generation in the catalog.
func (c *Core) RollPending() bool { return c.clock.used || c.clock.equalBefore > c.clock.recorded }

// rolled updates the generation state after the catalog has committed the proposal p. When it is
// called, c.set still holds the previous in-sync set.
func (c *Core) rolled(p *Proposal, v *catalogv1.Volume) {
	k := &c.clock
	k.generation = max(k.generation, v.GetGeneration())
	k.recorded = max(k.recorded, p.EqualBefore)
	if p.Generation == 0 {
		// A replica that has just joined the in-sync set now equals the others. Start a new
		// generation soon, so that the catalog records that they are equal.
		k.used = k.used || !sameSet(c.set, p.InSync)
		return
	}
	k.used, k.last, k.rollingTo, k.mark = false, c.now, k.generation, c.nextID
	c.takeRolled(k.generation)
	if c.breaks(BreakRollUnflushed) {
		c.rollFlushed(nil)
	}
}

// rollFlushed completes the roll to a new generation after its flush.
func (c *Core) rollFlushed(o *op) {
	k := &c.clock
	if k.flush != o {
		return
	}
	k.equalBefore, k.rollingTo, k.flush = k.rollingTo, 0, nil
	for p, r := range k.reached {
		if p.run == r.run && p.resyncing() {
			c.record(r.fact)
		}
	}
	k.reached = nil
}

// changesUpTo reports whether a modifying operation is in flight whose ID is at most the mark
// argument.
func (c *Core) changesUpTo(mark uint64) bool {
	return slices.ContainsFunc(c.inflight, func(o *op) bool { return o.id <= mark && o.changes() })
}
