// Package soak runs workloads on a cluster of real servers for a long time while injecting faults,
// and checks that no data is lost.
//
// It contains the model of a volume's expected contents (Ledger), the fault plan (Schedule), and
// the test that runs both. Fault injection belongs in internal/cli/devcluster, and tests of single
// faults in test/e2e.
package soak

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
)

// CellSize is the unit that a Ledger tracks, in bytes. It is one sector.
const CellSize = 512

// maxCells is the maximum length of a request, in sectors (cells).
const maxCells = 128

// Ledger is a model of a volume's expected contents. It generates writes of numbered records to the
// volume's cells (sectors) and tracks the outcome of each write. A cell may hold:
//
//   - the newest record that was acknowledged or read;
//   - any later record whose write has an unknown outcome;
//   - after a power cut on all replicas (see NotePowerCut), the newest flushed record or any later
//     one.
//
// A read resolves unknown outcomes: a write that was found not to have happened must never appear
// later. A Ledger is safe for concurrent use.
type Ledger struct {
	tag uint64 // distinguishes this volume's records from those of other volumes
	off int64  // byte offset of the first cell

	mu     sync.Mutex
	rng    *rand.Rand
	cells  []cell
	number uint64 // number of the newest record
	acks   uint64 // count of acknowledgements
	open   []*SnapshotModel
	stats  Stats
}

// Stats counts a ledger's operations.
type Stats struct{ Writes, Reads, Flushes, Unknown, Cells uint64 }

// cell is the write history of one sector that the Ledger tracks.
type cell struct {
	busy    bool
	flushed *mark   // newest record covered by a flush
	later   []*mark // records issued after flushed, oldest first
}

// mark is one write in the history of a tracked sector. A trim is recorded as a write of zeros.
type mark struct {
	number uint64
	zeros  bool
	since  uint64 // value of acks when the write was issued
	ack    uint64 // value of acks when it was acknowledged or read; 0 if unknown
}

// NewLedger returns a Ledger that tracks n initially zero sectors, starting at the byte offset off.
func NewLedger(tag uint64, off int64, n int, seed uint64) *Ledger {
	l := &Ledger{tag: tag, off: off, rng: rand.New(rand.NewPCG(seed, tag)), cells: make([]cell, n)}
	for i := range l.cells {
		l.cells[i].flushed = &mark{zeros: true}
	}
	return l
}

// Kind is the type of an operation.
type Kind int

// The kinds of operations.
const (
	Write Kind = iota
	WriteFUA
	Trim
	Zero
	Read
	Flush
)

// Op is an in-flight operation. No two in-flight operations touch the same sector.
type Op struct {
	Kind     Kind
	Off, Len int64
	Data     []byte // data to write, or the buffer for a read

	first, n int
	number   uint64
	covers   uint64 // for a flush, the last acknowledgement that it covers
}

// Begin chooses the next operation and records it as in flight.
func (l *Ledger) Begin() *Op {
	l.mu.Lock()
	defer l.mu.Unlock()
	o := &Op{Kind: l.kind()}
	if o.Kind == Flush {
		o.covers = l.acks
		return o
	}
	o.first, o.n = l.claimRandom()
	o.Off, o.Len = l.off+int64(o.first)*CellSize, int64(o.n)*CellSize
	if o.Kind == Read || o.Kind == Write || o.Kind == WriteFUA {
		o.Data = make([]byte, o.Len)
	}
	if o.Kind == Read {
		return o
	}
	l.number++
	o.number = l.number
	for i := range o.n {
		c := &l.cells[o.first+i]
		m := &mark{number: o.number, zeros: o.Data == nil, since: l.acks}
		c.later = append(c.later, m)
		for _, p := range l.open {
			p.cells[o.first+i] = append(p.cells[o.first+i], m)
		}
		if o.Data != nil {
			l.fill(o.Data[i*CellSize:(i+1)*CellSize], o.first+i, o.number)
		}
	}
	return o
}

func (l *Ledger) kind() Kind {
	switch n := l.rng.IntN(100); {
	case n < 55:
		return Write
	case n < 60:
		return WriteFUA
	case n < 70:
		return Trim
	case n < 75:
		return Zero
	case n < 95:
		return Read
	}
	return Flush
}

// claimRandom picks a range of sectors that no in-flight operation uses, and marks them busy. Short
// ranges are more likely than long ones.
func (l *Ledger) claimRandom() (first, n int) {
	for {
		n := 1 + l.rng.IntN(1<<l.rng.IntN(8))
		n = min(n, maxCells, len(l.cells))
		first := l.rng.IntN(len(l.cells) - n + 1)
		if l.claim(first, n) {
			return first, n
		}
	}
}

func (l *Ledger) claim(first, n int) bool {
	for i := range n {
		if l.cells[first+i].busy {
			return false
		}
	}
	for i := range n {
		l.cells[first+i].busy = true
	}
	return true
}

// End records the outcome of an operation. It returns an error if a read returned data that the
// recorded writes cannot explain.
func (l *Ledger) End(o *Op, ok bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range o.n {
		l.cells[o.first+i].busy = false
	}
	switch {
	case !ok:
		l.stats.Unknown++
		return nil
	case o.Kind == Flush:
		l.stats.Flushes++
		l.markDurable(o.covers)
		return nil
	case o.Kind == Read:
		l.stats.Reads++
		return l.observe(o.first, o.Data)
	}
	l.stats.Writes++
	l.acks++
	for i := range o.n {
		c := &l.cells[o.first+i]
		c.later[len(c.later)-1].ack = l.acks
		if o.Kind == WriteFUA {
			c.markDurable(l.acks)
		}
	}
	return nil
}

// markDurable records that writes have become durable. Writes are numbered in the order of their
// acknowledgement, and the argument is the highest number that is now durable.
func (l *Ledger) markDurable(covers uint64) {
	for i := range l.cells {
		l.cells[i].markDurable(covers)
	}
}

func (c *cell) markDurable(covers uint64) {
	for i := len(c.later) - 1; i >= 0; i-- {
		if ack := c.later[i].ack; ack > 0 && ack <= covers {
			c.flushed, c.later = c.later[i], slices.Clone(c.later[i+1:])
			return
		}
	}
}

// NotePowerCut records that all replicas may have lost power. Of the writes acknowledged so far,
// only the flushed ones are then guaranteed to be present.
func (l *Ledger) NotePowerCut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.cells {
		for k := range l.cells[i].later {
			l.cells[i].later[k].ack = 0
		}
	}
}

// Observe checks and records data that was read from the volume. The first argument is the index of
// the tracked sector at which the data starts.
func (l *Ledger) Observe(first int, data []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.observe(first, data)
}

// Cells returns the number of sectors that the Ledger tracks.
func (l *Ledger) Cells() int { return len(l.cells) }

// Off returns the byte offset of the tracked sector with the given index.
func (l *Ledger) Off(cell int) int64 { return l.off + int64(cell)*CellSize }

// Stats returns the current counters.
func (l *Ledger) Stats() Stats {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.stats
	for i := range l.cells {
		if c := &l.cells[i]; c.flushed.number > 0 || len(c.later) > 0 {
			s.Cells++
		}
	}
	return s
}

func (l *Ledger) observe(first int, data []byte) error {
	l.acks++
	for i := 0; i < len(data)/CellSize; i++ {
		if err := l.observeCell(first+i, data[i*CellSize:(i+1)*CellSize]); err != nil {
			return err
		}
	}
	return nil
}

func (l *Ledger) observeCell(index int, data []byte) error {
	c := &l.cells[index]
	// Find the newest write that matches the data, because all-zero data can match several writes.
	from := c.oldest()
	for i := len(c.later) - 1; i >= max(from, 0); i-- {
		if l.holds(data, index, c.later[i]) {
			c.later = c.later[:i+1] // later writes did not happen
			if c.later[i].ack == 0 {
				c.later[i].ack = l.acks
			}
			return nil
		}
	}
	if from < 0 && l.holds(data, index, c.flushed) {
		c.later = nil
		return nil
	}
	return fmt.Errorf("cell %d at offset %d holds %s, want one of %s", index, l.Off(index), l.describe(data), c.describe(from))
}

// oldest returns the index in c.later of the oldest write whose data the sector can still hold. It
// returns -1 if the sector can still hold the last flushed write.
func (c *cell) oldest() int {
	for i := len(c.later) - 1; i >= 0; i-- {
		if c.later[i].ack > 0 {
			return i
		}
	}
	return -1
}

// recordMagic is the first field of every sector that the Ledger writes. It is followed by the
// Ledger's tag, the sector's index and the write's number. The sector's remaining bytes are derived
// from those values.
const recordMagic = 0x4147524e4c454447

func (l *Ledger) fill(b []byte, index int, number uint64) {
	binary.LittleEndian.PutUint64(b, recordMagic)
	binary.LittleEndian.PutUint64(b[8:], l.tag)
	binary.LittleEndian.PutUint64(b[16:], uint64(index))
	binary.LittleEndian.PutUint64(b[24:], number)
	x := l.tag ^ uint64(index)<<32 ^ number
	for i := 32; i < CellSize; i += 8 {
		x = x*6364136223846793005 + 1442695040888963407
		binary.LittleEndian.PutUint64(b[i:], x)
	}
}

func (l *Ledger) holds(data []byte, index int, m *mark) bool {
	want := make([]byte, CellSize)
	if !m.zeros {
		l.fill(want, index, m.number)
	}
	return string(data) == string(want)
}

func (l *Ledger) describe(data []byte) string {
	index, number := binary.LittleEndian.Uint64(data[16:]), binary.LittleEndian.Uint64(data[24:])
	switch {
	case string(data) == string(make([]byte, CellSize)):
		return "zeros"
	case binary.LittleEndian.Uint64(data) != recordMagic:
		return fmt.Sprintf("unrecognized data %x...", data[:32])
	}
	return fmt.Sprintf("record %d of cell %d of volume %x", number, index, binary.LittleEndian.Uint64(data[8:]))
}

func (c *cell) describe(from int) string {
	text := ""
	if from < 0 {
		text = fmt.Sprintf("%v (flushed)", c.flushed)
	}
	for _, m := range c.later[max(from, 0):] {
		text += fmt.Sprintf(" %v", m)
	}
	return text
}

func (m *mark) String() string {
	text := fmt.Sprint(m.number)
	if m.zeros {
		text = "zeros " + text
	}
	if m.ack == 0 && m.number > 0 {
		text += "?"
	}
	return text
}
