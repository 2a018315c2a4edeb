package soak

import (
	"fmt"
	"slices"
)

// SnapshotModel describes the allowed contents of a snapshot: the state of the Ledger's sectors at
// some instant while the snapshot was being taken.
type SnapshotModel struct {
	ledger *Ledger
	cells  [][]*mark // candidate records per cell, oldest first
}

// BeginSnapshot returns a model for a snapshot that starts now. Call Close when the snapshot has
// been taken.
func (l *Ledger) BeginSnapshot() *SnapshotModel {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := &SnapshotModel{ledger: l, cells: make([][]*mark, len(l.cells))}
	for i := range l.cells {
		p.cells[i] = l.cells[i].candidates()
	}
	l.open = append(l.open, p)
	return p
}

// candidates returns a new list of the writes whose data the sector can still hold, oldest first.
func (c *cell) candidates() []*mark {
	if from := c.oldest(); from >= 0 {
		return slices.Clone(c.later[from:])
	}
	return append([]*mark{c.flushed}, c.later...)
}

// Close marks the snapshot as taken. Writes that are issued later must not appear in it.
func (p *SnapshotModel) Close() {
	l := p.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open = slices.DeleteFunc(l.open, func(other *SnapshotModel) bool { return other == p })
}

// Restore updates the Ledger after an attempt to roll the volume back to the snapshot. The argument
// is true if the rollback definitely happened, and false if its outcome is unknown.
func (p *SnapshotModel) Restore(sure bool) {
	l := p.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acks++
	for i := range l.cells {
		c := &l.cells[i]
		var may []*mark
		if !sure {
			may = c.candidates()
		}
		may = append(may, p.cells[i]...)
		c.flushed, c.later = may[0], nil
		for _, m := range may[1:] { // each may or may not be present
			c.later = append(c.later, &mark{number: m.number, zeros: m.zeros, since: l.acks})
		}
	}
}

// Check returns an error if data is not a valid content of the snapshot.
func (p *SnapshotModel) Check(data []byte) error {
	l := p.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	seen := make([]int, len(p.cells)) // index of the mark that each cell holds
	var since uint64                  // writes acknowledged up to here must be present
	for i, marks := range p.cells {
		b := data[i*CellSize : (i+1)*CellSize]
		at, zeros := -1, 0
		for k, m := range marks {
			if l.holds(b, i, m) {
				at = k
			}
			if m.zeros {
				zeros++
			}
		}
		if at < 0 {
			return fmt.Errorf("snapshot: cell %d holds %s, want one of %v", i, l.describe(b), marks)
		}
		seen[i] = at
		if m := marks[at]; !m.zeros || zeros == 1 {
			// If the cell has several all-zero candidates, it is ambiguous which of them was read, so no bound follows.
			since = max(since, m.since)
		}
	}
	for i, marks := range p.cells {
		for _, m := range marks[seen[i]+1:] {
			if m.ack > 0 && m.ack <= since {
				return fmt.Errorf("snapshot: cell %d holds %v instead of %v, "+
					"which was acknowledged before another write in the snapshot was issued",
					i, marks[seen[i]], m)
			}
		}
	}
	return nil
}

// Size returns the number of bytes that Check expects.
func (p *SnapshotModel) Size() int { return len(p.cells) * CellSize }
