package sim

import (
	"fmt"
	"math/bits"
	"slices"
	"strings"
)

// value is the content of a sector: the number of the write that produced it, or 0 for zeros.
type value uint32

// opID identifies a client operation within the history.
type opID int

// Checker decides whether a history is consistent with the guarantees in
// docs/internals/replication.md:
//
//   - Each sector is linearizable for its primary. Every operation appears to take effect at one
//     instant between its call and its response (Herlihy and Wing 1990; the search is that of Wing
//     and Gong 1993).
//   - An operation that was pending when its primary ended took effect before the next primary
//     started serving, or never.
//   - Flushed data survives a power failure of all in-sync replicas. Acknowledged data survives
//     every lesser failure.
//
// It knows nothing about replicas, epochs or messages. Its methods record what a client does and
// observes, and Check evaluates the history. Checker is not safe for concurrent use.
type Checker struct {
	sectors int
	log     []entry
	ops     []*clientOp // ops is indexed by opID.
}

// entry is one event in the history.
type entry struct {
	kind    entryKind
	op      *clientOp
	primary int
}

type entryKind uint8

const (
	called entryKind = iota + 1
	answered
	primaryOver
	forgotten
	powerLost
)

type clientOp struct {
	id           opID
	primary      int
	write, flush bool
	fua          bool
	value        value
	first, count int
	// got is the result of a completed read.
	got []value
	// ignore is set for a read without a response, which carries no information.
	ignore bool
	// The durable field is set only for a flush operation. It lists the values that each sector
	// could hold if all servers lost power immediately after the flush completed.
	durable []map[value]bool
}

// NewChecker returns a Checker for a zero-filled volume with the given number of sectors.
func NewChecker(sectors int) *Checker { return &Checker{sectors: sectors} }

// Write records the start of a write of the value v to the sectors [first, first+count).
func (c *Checker) Write(primary, first, count int, v value, fua bool) opID {
	return c.call(&clientOp{primary: primary, write: true, value: v, first: first, count: count, fua: fua})
}

// Read records the start of a read.
func (c *Checker) Read(primary, first, count int) opID {
	return c.call(&clientOp{primary: primary, first: first, count: count, ignore: true})
}

// Flush records the start of a flush.
func (c *Checker) Flush(primary int) opID {
	return c.call(&clientOp{primary: primary, flush: true})
}

func (c *Checker) call(o *clientOp) opID {
	o.id = opID(len(c.ops))
	c.ops = append(c.ops, o)
	c.log = append(c.log, entry{kind: called, op: o})
	return o.id
}

// Answered records that an operation completed without an error. For a read, got holds one value
// per sector.
func (c *Checker) Answered(id opID, got []value) {
	o := c.ops[id]
	o.got, o.ignore = got, false
	c.log = append(c.log, entry{kind: answered, op: o})
}

// PrimaryOver records that the given primary has been replaced by another, which has started
// serving. Each of the former primary's pending operations either took effect before this point or
// never will. The caller therefore need not record anything for an operation that never completes.
func (c *Checker) PrimaryOver(primary int) {
	c.log = append(c.log, entry{kind: primaryOver, primary: primary})
}

// Forget records that a former primary will not complete any more operations.
func (c *Checker) Forget(primary int) {
	c.log = append(c.log, entry{kind: forgotten, primary: primary})
}

// PowerLost records that every in-sync replica lost power. Each sector then holds its last flushed
// value, or any value written since.
func (c *Checker) PowerLost() { c.log = append(c.log, entry{kind: powerLost}) }

// Check searches for a linearization of the whole history. It returns the possible final values of
// each sector, or an error that identifies the first event that cannot be linearized.
func (c *Checker) Check() ([][]value, error) {
	s := newSearch(c.sectors)
	for n, e := range c.log {
		if err := s.step(e); err != nil {
			return nil, fmt.Errorf("history entry %d, operation %d of primary %d: %w", n, e.op.id, e.op.primary, err)
		}
	}
	end := make([][]value, c.sectors)
	for i := range s.sectors {
		for v := range s.sectors[i].possible() {
			end[i] = append(end[i], v)
		}
		slices.Sort(end[i])
	}
	return end, nil
}

// search replays a history and tracks all of its possible linearizations.
type search struct {
	sectors []sector
	flushes map[opID]*clientOp
}

func newSearch(sectors int) *search {
	s := &search{sectors: make([]sector, sectors), flushes: map[opID]*clientOp{}}
	for i := range s.sectors {
		s.sectors[i].configs = map[config]struct{}{{}: {}}
		s.sectors[i].durable = map[value]bool{0: true}
	}
	return s
}

func (c *search) step(e entry) error {
	switch e.kind {
	case called:
		c.called(e.op)
	case answered:
		return c.answered(e.op)
	case primaryOver:
		for i := range c.sectors {
			c.sectors[i].primaryOver(e.primary)
		}
	case forgotten:
		for i := range c.sectors {
			c.sectors[i].drop(e.primary)
		}
	case powerLost:
		c.powerLost()
	}
	return nil
}

// powerLost reverts each sector to its last flushed value or any later one. A pending flush may
// take effect afterwards, on whichever value remains.
func (c *search) powerLost() {
	for i := range c.sectors {
		c.sectors[i].powerLost()
		for v := range c.sectors[i].possible() {
			for _, f := range c.flushes {
				f.durable[i][v] = true
			}
		}
	}
}

func (c *search) called(o *clientOp) {
	switch {
	case o.flush:
		o.durable = make([]map[value]bool, len(c.sectors))
		for i := range c.sectors {
			o.durable[i] = c.sectors[i].possible()
		}
		c.flushes[o.id] = o
	case o.write:
		for i := o.first; i < o.first+o.count; i++ {
			s := &c.sectors[i]
			s.begin(pendingOp{id: o.id, primary: o.primary, write: true, value: o.value, since: s.pendingValues(o.value)})
			s.durable[o.value] = true
			for _, f := range c.flushes {
				f.durable[i][o.value] = true
			}
		}
	case !o.ignore:
		for i := o.first; i < o.first+o.count; i++ {
			c.sectors[i].begin(pendingOp{id: o.id, primary: o.primary, value: o.got[i-o.first]})
		}
	}
}

func (c *search) answered(o *clientOp) error {
	if o.flush {
		for i := range c.sectors {
			c.sectors[i].durable = o.durable[i]
		}
		delete(c.flushes, o.id)
		return nil
	}
	for i := o.first; i < o.first+o.count; i++ {
		s := &c.sectors[i]
		since := s.pending[s.slot(o.id)].since
		if err := s.answer(o.id); err != nil {
			return fmt.Errorf("sector %d: %w", i, err)
		}
		if o.fua {
			s.durable = since
		}
	}
	return nil
}

// config is one possible linearization of a sector's history so far.
type config struct {
	value value
	done  uint64 // done is a bitmap of the pending operations that have taken effect.
}

// sector holds the possible linearizations of one sector.
type sector struct {
	configs map[config]struct{}
	pending [64]pendingOp
	used    uint64
	// durable holds the possible values after a total power failure: the value at the last
	// completed flush, and any value written since.
	durable map[value]bool
}

type pendingOp struct {
	id      opID
	primary int
	write   bool
	value   value
	// The since field collects the values that were written to the sector after this operation
	// started. It matters for a FUA write: when that write completes, the collected values become
	// the ones that the sector can hold after a power failure.
	since map[value]bool
	// The over field is true if the primary that issued the operation has ended. The operation has
	// then either taken effect already or never will.
	over bool
}

// powerLost reverts the sector to its last flushed value or any later one.
func (s *sector) powerLost() {
	configs := map[config]struct{}{}
	for v := range s.durable {
		for k := range s.expand() {
			configs[config{value: v, done: k.done}] = struct{}{}
		}
	}
	s.configs = configs
}

// begin adds a pending operation, which may take effect from now on.
func (s *sector) begin(p pendingOp) {
	if p.write {
		for i := range s.pending {
			if s.used&(1<<i) != 0 && s.pending[i].since != nil {
				s.pending[i].since[p.value] = true
			}
		}
	}
	i := bits.TrailingZeros64(^s.used)
	if i == 64 {
		panic("checker supports at most 64 concurrent operations per sector")
	}
	s.used |= 1 << i
	s.pending[i] = p
}

func (s *sector) slot(id opID) int {
	for i := range s.pending {
		if s.used&(1<<i) != 0 && s.pending[i].id == id {
			return i
		}
	}
	panic(fmt.Sprintf("checker has no record of operation %d", id))
}

// answer keeps only the linearizations in which the operation has taken effect.
func (s *sector) answer(id opID) error {
	i := s.slot(id)
	p := s.pending[i]
	before := s.describe()
	next := map[config]struct{}{}
	for k := range s.expand() {
		if k.done&(1<<i) != 0 {
			next[config{value: k.value, done: k.done &^ (1 << i)}] = struct{}{}
		}
	}
	s.used &^= 1 << i
	s.pending[i] = pendingOp{}
	s.configs = next
	if len(next) > 0 {
		return nil
	}
	if p.write {
		return fmt.Errorf("write %d was acknowledged although its primary had ended without it; the sector could hold %s", p.value, before)
	}
	return fmt.Errorf("a read returned %d, the sector could hold %s", p.value, before)
}

// expand applies all pending operations that may take effect, in every order.
func (s *sector) expand() map[config]struct{} {
	all := map[config]struct{}{}
	var visit func(config)
	visit = func(k config) {
		if _, ok := all[k]; ok {
			return
		}
		all[k] = struct{}{}
		for m := s.used &^ k.done; m != 0; m &= m - 1 {
			i := bits.TrailingZeros64(m)
			p := s.pending[i]
			if !p.over && (p.write || p.value == k.value) {
				visit(config{value: p.value, done: k.done | 1<<i})
			}
		}
	}
	for k := range s.configs {
		visit(k)
	}
	return all
}

func (s *sector) primaryOver(primary int) {
	s.configs = s.expand()
	for i := range s.pending {
		if s.used&(1<<i) != 0 && s.pending[i].primary == primary {
			s.pending[i].over = true
		}
	}
}

// possible returns every value that the sector may hold now or get from a pending write.
func (s *sector) possible() map[value]bool {
	vs := map[value]bool{}
	for k := range s.expand() {
		vs[k.value] = true
	}
	return vs
}

// pendingValues returns v and the values of all pending writes that could still overwrite it.
func (s *sector) pendingValues(v value) map[value]bool {
	vs := map[value]bool{v: true}
	for i := range s.pending {
		if s.used&(1<<i) != 0 && s.pending[i].write && !s.pending[i].over {
			vs[s.pending[i].value] = true
		}
	}
	return vs
}

// drop removes the given primary's pending operations, which will never complete, so that their
// slots can be reused.
func (s *sector) drop(primary int) {
	for i := range s.pending {
		if s.used&(1<<i) == 0 || s.pending[i].primary != primary || !s.pending[i].over {
			continue
		}
		next := map[config]struct{}{}
		for k := range s.configs {
			next[config{value: k.value, done: k.done &^ (1 << i)}] = struct{}{}
		}
		s.configs = next
		s.used &^= 1 << i
		s.pending[i] = pendingOp{}
	}
}

func (s *sector) describe() string {
	var parts []string
	for v := range s.possible() {
		parts = append(parts, fmt.Sprint(v))
	}
	slices.Sort(parts)
	return strings.Join(parts, " or ")
}
