package soak

import (
	"bytes"
	"testing"

	"pgregory.net/rapid"
)

// ledgerFixture is a Ledger that tracks a single sector, with test helpers.
type ledgerFixture struct {
	*testing.T
	l *Ledger
}

func newLedgerFixture(t *testing.T) ledgerFixture { return ledgerFixture{t, NewLedger(7, 4096, 1, 1)} }

// begin starts an operation of the given kind on the fixture's only sector.
func (b ledgerFixture) begin(kind Kind) *Op {
	b.Helper()
	for {
		o := b.l.Begin()
		if o.Kind == kind {
			return o
		}
		if o.Kind != Read && o.Kind != Flush { // discard the unwanted operation
			c := &b.l.cells[0]
			c.later = c.later[:len(c.later)-1]
			for _, p := range b.l.open {
				p.cells[0] = p.cells[0][:len(p.cells[0])-1]
			}
		}
		for i := range o.n {
			b.l.cells[o.first+i].busy = false
		}
	}
}

func (b ledgerFixture) do(kind Kind) *Op {
	b.Helper()
	o := b.begin(kind)
	b.end(o, true)
	return o
}

func (b ledgerFixture) end(o *Op, ok bool) {
	b.Helper()
	if err := b.l.End(o, ok); err != nil {
		b.Fatal(err)
	}
}

// observe simulates reading the data that o wrote, or zeros if o is nil.
func (b ledgerFixture) observe(o *Op) error {
	data := make([]byte, CellSize)
	if o != nil {
		copy(data, o.Data)
	}
	return b.l.Observe(0, data)
}

func (b ledgerFixture) wantAllowed(o *Op) {
	b.Helper()
	if err := b.observe(o); err != nil {
		b.Error(err)
	}
}

func (b ledgerFixture) wantRejected(o *Op) {
	b.Helper()
	if err := b.observe(o); err == nil {
		b.Error("ledger accepted data that the cell may not hold")
	}
}

func TestAcknowledgedWritePersists(t *testing.T) {
	b := newLedgerFixture(t)
	b.wantAllowed(nil)
	first := b.do(Write)
	b.wantRejected(nil)
	b.wantAllowed(first)
	second := b.do(Write)
	b.wantRejected(first)
	b.wantAllowed(second)
	b.do(Trim)
	b.wantRejected(second)
	b.wantAllowed(nil)
}

func TestUnknownOutcomeAllowsBothValues(t *testing.T) {
	for _, happened := range []bool{false, true} {
		b := newLedgerFixture(t)
		first := b.do(Write)
		unknown := b.begin(Write)
		b.end(unknown, false)
		if happened {
			b.wantAllowed(unknown)
			b.wantRejected(first)
			b.wantAllowed(unknown)
			continue
		}
		b.wantAllowed(first)
		b.wantRejected(unknown) // a write that did not happen must never appear later
	}
}

func TestFlushedWritesSurvivePowerCut(t *testing.T) {
	for name, tc := range map[string]struct {
		cover Kind
		ok    bool
	}{"flushed": {Flush, true}, "forced": {WriteFUA, true}, "flush not confirmed": {Flush, false}, "only written": {Write, false}} {
		t.Run(name, func(t *testing.T) {
			b := newLedgerFixture(t)
			old := b.do(Write)
			b.do(Flush)
			kept := old
			switch tc.cover {
			case WriteFUA:
				kept = b.do(WriteFUA)
			case Write:
				b.do(Write)
			default:
				kept = b.do(Write)
				b.end(b.begin(Flush), tc.ok)
			}
			b.do(Write)
			b.l.NotePowerCut()
			b.wantRejected(nil)
			if tc.ok {
				b.wantRejected(old)
				b.wantAllowed(kept)
			} else {
				b.wantAllowed(old)
			}
		})
	}
}

func TestFlushCoversEarlierWrites(t *testing.T) {
	b := newLedgerFixture(t)
	before := b.do(Write)
	flush := b.begin(Flush)
	during := b.do(Write)
	b.end(flush, true)
	b.l.NotePowerCut()
	b.wantRejected(nil)
	b.wantAllowed(before)
	b.wantRejected(during)
}

func TestForeignDataIsDetected(t *testing.T) {
	b := newLedgerFixture(t)
	o := b.do(Write)
	torn := bytes.Clone(o.Data)
	torn[CellSize-1] ^= 1
	b.wantRejected(&Op{Data: torn})
	other := make([]byte, CellSize)
	NewLedger(8, 0, 1, 1).fill(other, 0, o.number)
	b.wantRejected(&Op{Data: other})
}

// TestLedgerAgreesWithADisk checks that the ledger accepts every behavior of a correct disk, and
// detects the loss of an acknowledged write.
func TestLedgerAgreesWithADisk(t *testing.T) {
	const cells = 16
	rapid.Check(t, func(t *rapid.T) {
		l := NewLedger(1, 0, cells, rapid.Uint64().Draw(t, "seed"))
		disk, durable := make([]byte, cells*CellSize), make([]byte, cells*CellSize)
		for range rapid.IntRange(1, 200).Draw(t, "steps") {
			o := l.Begin()
			// A request with an unknown outcome may or may not have been applied.
			known := rapid.IntRange(0, 9).Draw(t, "known") > 0
			happens := known || rapid.Bool().Draw(t, "happens")
			if happens {
				place := disk[o.Off : o.Off+o.Len]
				switch o.Kind {
				case Write, WriteFUA:
					copy(place, o.Data)
				case Trim, Zero:
					clear(place)
				case Read:
					copy(o.Data, place)
				case Flush:
					copy(durable, disk)
				}
				if o.Kind == WriteFUA {
					copy(durable[o.Off:], place)
				}
			}
			if err := l.End(o, known); err != nil {
				t.Fatal(err)
			}
			if rapid.IntRange(0, 19).Draw(t, "power") == 0 {
				l.NotePowerCut()
				copy(disk, durable)
			}
		}
		if err := l.Observe(0, disk); err != nil {
			t.Fatal(err)
		}
		o := l.Begin()
		if o.Kind != Write && o.Kind != WriteFUA {
			return
		}
		if err := l.End(o, true); err != nil {
			t.Fatal(err)
		}
		if err := l.Observe(0, disk); err == nil {
			t.Fatal("a lost write was not detected")
		}
	})
}

// snap simulates a snapshot that is taken while f runs.
func (b ledgerFixture) snap(f func()) *SnapshotModel {
	p := b.l.BeginSnapshot()
	f()
	p.Close()
	return p
}

func TestSnapshotModelAllowsConcurrentWrites(t *testing.T) {
	b := newLedgerFixture(t)
	before := b.do(Write)
	b.do(Flush)
	var during *Op
	p := b.snap(func() { during = b.do(Write); b.do(Flush) })
	after := b.do(Write)
	for name, tc := range map[string]struct {
		data []byte
		ok   bool
	}{
		"before": {before.Data, true}, "during": {during.Data, true}, "after": {after.Data, false}, "nothing": {make([]byte, CellSize), false},
	} {
		if err := p.Check(tc.data); err == nil != tc.ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestSnapshotModelKeepsWriteOrder checks that a snapshot that contains write B must also contain
// every write that was acknowledged before B was issued.
func TestSnapshotModelKeepsWriteOrder(t *testing.T) {
	l := NewLedger(1, 0, 2, 1)
	disk := func(marks ...*mark) []byte {
		data := make([]byte, 2*CellSize)
		for i, m := range marks {
			if m != nil {
				l.fill(data[i*CellSize:(i+1)*CellSize], i, m.number)
			}
		}
		return data
	}
	write := func(i int) *mark { // writes one cell
		l.number++
		m := &mark{number: l.number, since: l.acks}
		l.cells[i].later = append(l.cells[i].later, m)
		for _, p := range l.open {
			p.cells[i] = append(p.cells[i], m)
		}
		l.acks++
		m.ack = l.acks
		return m
	}
	p := l.BeginSnapshot()
	first, second := write(0), write(1)
	p.Close()
	for _, right := range [][]byte{disk(nil, nil), disk(first, nil), disk(first, second)} {
		if err := p.Check(right); err != nil {
			t.Error(err)
		}
	}
	if p.Check(disk(nil, second)) == nil {
		t.Error("Check accepted the second write without the first")
	}
}

// TestRestore checks that a volume holds the snapshot's contents after a rollback. If the outcome
// of the rollback is unknown, either state is allowed until the volume is read.
func TestRestore(t *testing.T) {
	for name, sure := range map[string]bool{"sure": true, "unsure": false} {
		t.Run(name, func(t *testing.T) {
			b := newLedgerFixture(t)
			before := b.do(Write)
			p := b.snap(func() {})
			after := b.do(Write)
			b.do(Flush)
			p.Restore(sure)
			if sure && b.l.Observe(0, after.Data) == nil {
				t.Error("ledger accepted a write from after the snapshot")
			}
			if err := b.l.Observe(0, before.Data); err != nil {
				t.Error(err)
			}
			if b.l.Observe(0, after.Data) == nil {
				t.Error("ledger accepted the reappearance of a write from after the snapshot")
			}
			next := b.do(Write)
			if b.l.Observe(0, before.Data) == nil {
				t.Error("ledger accepted the loss of a write after the rollback")
			}
			if err := b.l.Observe(0, next.Data); err != nil {
				t.Error(err)
			}
		})
	}
}
