package layer

import (
	"math"
	"path/filepath"
	"runtime"
	"testing"

	"pgregory.net/rapid"

	"github.com/argon-cluster/argon/internal/volume/wire"
)

func drawRows(t *rapid.T, n int) []row {
	rows := make([]row, n)
	for range rapid.IntRange(0, 20).Draw(t, "rows") {
		rows[rapid.IntRange(0, n-1).Draw(t, "row")] = row{stamp: rapid.Uint64().Draw(t, "stamp"), held: rapid.Uint16().Draw(t, "held")}
	}
	return rows
}

// TestTablePageTornWrite simulates a torn update, in which only some sectors of the new page
// overwrite the older copy. Each sector must then read as either old or new, and a flipped bit must
// be detected.
func TestTablePageTornWrite(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		pair := make([]byte, pairSize)
		older, newer, got := drawRows(t, rowsPerPage), drawRows(t, rowsPerPage), make([]row, rowsPerPage)
		seq, page := rapid.Uint64Range(1, maxSequence-1).Draw(t, "sequence"), rapid.IntRange(0, 1<<20).Draw(t, "page")
		at := func(seq uint64) []byte { return pair[seq%2*BlockSize:][:BlockSize] }
		marshalPage(at(seq), page, sequence{number: seq}, older)
		written := make([]byte, BlockSize)
		marshalPage(written, page, sequence{number: seq + 1}, newer)
		want := append([]row(nil), older...)
		for s := range sectorsPerPage {
			if rapid.Bool().Draw(t, "sector was written") {
				copy(at(seq + 1)[s*sectorSize:], written[s*sectorSize:(s+1)*sectorSize])
				copy(want[s*rowsPerSector:], newer[s*rowsPerSector:(s+1)*rowsPerSector])
			}
		}
		if state := parsePair(pair, page, math.MaxUint64, 0, got); state.damaged != 0 || !equalRows(got, want) {
			t.Fatalf("%d sectors are damaged, or the rows are neither old nor new", state.damaged)
		}
		if state := parsePair(pair, page, seq, 0, got); state.damaged != 0 || !equalRows(got, older) {
			t.Fatal("read rows beyond the sequence limit")
		}
		off := int(seq%2)*BlockSize + rapid.IntRange(0, BlockSize-1).Draw(t, "byte")
		pair[off] ^= 1 << rapid.IntRange(0, 7).Draw(t, "bit")
		if state := parsePair(pair, page, math.MaxUint64, 0, got); state.damaged != 1 || got[off%BlockSize/sectorSize*rowsPerSector] != (row{Unknown, allHeld}) {
			t.Fatalf("%d sectors are damaged, want 1", state.damaged)
		}
	})
}

// A provisional (unsynced) table page is valid only during the kernel boot in which it was written.
func TestProvisionalPage(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		pair := make([]byte, pairSize)
		older, newer, got := drawRows(t, rowsPerPage), drawRows(t, rowsPerPage), make([]row, rowsPerPage)
		seq := rapid.Uint64Range(1, maxSequence-2).Draw(t, "sequence")
		boot := rapid.Uint64Range(1, maxBoot).Draw(t, "boot")
		other := rapid.Uint64Range(0, maxBoot).Filter(func(n uint64) bool { return n != boot }).Draw(t, "other boot")
		marshalPage(pair[seq%2*BlockSize:][:BlockSize], 7, sequence{number: seq}, older)
		marshalPage(pair[(seq+1)%2*BlockSize:][:BlockSize], 7, sequence{seq + 1, boot}, newer)
		if state := parsePair(pair, 7, math.MaxUint64, boot, got); state != (pairState{seq: seq + 1, provisional: true}) || !equalRows(got, newer) {
			t.Fatalf("in its boot: %+v", state)
		}
		if state := parsePair(pair, 7, math.MaxUint64, other, got); state != (pairState{seq: seq}) || !equalRows(got, older) {
			t.Fatalf("in another boot: %+v", state)
		}
	})
}

func equalRows(a, b []row) bool {
	for i := range a {
		if a[i] != b[i] {
			return false
		}
	}
	return true
}

// A table page that is found at the file offset of a different page counts as damaged.
func TestMisplacedPage(t *testing.T) {
	pair := make([]byte, pairSize)
	marshalPage(pair, 3, sequence{number: 2}, make([]row, rowsPerPage))
	if state := parsePair(pair, 4, math.MaxUint64, 0, make([]row, rowsPerPage)); state.damaged != sectorsPerPage {
		t.Errorf("%d sectors are damaged", state.damaged)
	}
}

func FuzzParsePair(f *testing.F) {
	pair := make([]byte, pairSize)
	marshalPage(pair, 0, sequence{number: 2}, make([]row, rowsPerPage))
	f.Add(pair)
	f.Fuzz(func(t *testing.T, b []byte) {
		pair := make([]byte, pairSize)
		copy(pair, b)
		again := make([]byte, BlockSize)
		rows := make([]row, rowsPerPage)
		if state := parsePair(pair, 0, math.MaxUint64, 0, rows); state.damaged == 0 {
			marshalPage(again, 0, sequence{number: 1}, rows)
			got := make([]row, rowsPerPage)
			if state := parsePair(append(again, make([]byte, BlockSize)...), 0, 1, 0, got); state.damaged > 0 || !equalRows(got, rows) {
				t.Error("parsed rows do not round-trip")
			}
		}
	})
}

// A 1 TiB volume uses at most 32 MiB of memory, even while a snapshot is being read.
func TestMemory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "v", "1")
	err := Create(OS{}, dir, Superblock{RegionSize: RegionSize, Size: 1 << 40, Generation: 1, Health: wire.Good, Layers: []Entry{{}}})
	if err != nil {
		t.Fatal(err)
	}
	before := heap()
	f, err := Open(OS{}, dir, "b", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	single := heap() - before
	p := make([]byte, 4096)
	for id := range uint32(20) {
		if err := f.Write(p, int64(id)<<34, 2); err != nil {
			t.Fatal(err)
		}
		if err := f.Snapshot(id+1, uint64(id)+2); err != nil {
			t.Fatal(err)
		}
	}
	v, err := f.View(20)
	if err != nil {
		t.Fatal(err)
	}
	for off := int64(0); off < 1<<40; off += rowsPerPage * RegionSize {
		if err := v.ReadAt(p[:512], off); err != nil {
			t.Fatal(err)
		}
	}
	all := heap() - before
	runtime.KeepAlive(v)
	t.Logf("%d KiB without snapshots, %d KiB with 20 snapshots and one view", single>>10, all>>10)
	if single > 9<<20 || all > 32<<20 || all < 24<<20 {
		t.Error("memory use is outside the expected range")
	}
}

func heap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
