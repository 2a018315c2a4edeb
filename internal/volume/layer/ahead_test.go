package layer

import (
	"path/filepath"
	"testing"

	"github.com/argon-cluster/argon/internal/volume/wire"
)

// A stream is read ahead of, each byte once and never far; other reads are not.
func TestReadAhead(t *testing.T) {
	var r readAhead
	for i := range int64(100) {
		if s := r.next(i*7919%100<<20, 4096); s.len() > 0 {
			t.Fatalf("a random read asks for %v", s)
		}
	}
	const n = 64 << 10
	asked := int64(0)
	for off := int64(0); off < 64<<20; off += n {
		if off > 1<<20 && asked < off+n {
			t.Fatalf("%d was not asked for", off)
		}
		if r.passes(off, n) {
			continue
		}
		s := r.next(off, n)
		if s.from < asked || s.to > off+n+aheadMost {
			t.Fatalf("at %d, after %d, it asks for %v", off, asked, s)
		}
		asked = s.to
	}
}

// withRegions is a new replica of so many regions of a size, in generation 1.
func withRegions(t *testing.T, size uint32, regions uint64) *Files {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "replica")
	if err := Create(OS{}, dir, Superblock{RegionSize: size, Size: regions * uint64(size), Generation: 1, Health: wire.Good}); err != nil {
		t.Fatal(err)
	}
	f, err := Open(OS{}, dir, "", nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	return f
}

// A long stream seldom waits for a stamp, and no more than a little beyond it counts as changed.
func TestStampsAhead(t *testing.T) {
	const region, written = 64 << 10, 256
	f := withRegions(t, region, 512)
	waits := 0
	for off := int64(0); off < written*region; off += region {
		if !f.Ready(off, region, 2) {
			waits++
		}
		if err := f.Write(make([]byte, region), off, 2); err != nil {
			t.Fatal(err)
		}
	}
	if waits > stampsAfter+written/stampsAhead || !f.Ready(0, written*region, 2) || f.Ready((written+stampsAhead)*region, region, 2) {
		t.Errorf("it has waited %d times, or the wrong regions have stamps", waits)
	}
}

// Who writes to the same regions in each generation waits for few syncs. What is no longer written is stamped in
// one more generation, and a stray write takes nothing along.
func TestStampsOfRecentWrites(t *testing.T) {
	const region = 64 << 10
	f := withRegions(t, region, 512)
	for i, c := range []struct{ written, waits, stamped int }{{40, 40, 40}, {40, writtenAgain, 40}, {10, writtenAgain, 40}, {10, writtenAgain, 10}, {1, 1, 1}} {
		generation, waits, stamped := uint64(i+2), 0, 0
		for n := range int64(c.written) {
			off := n * 37 % rowsPerPage * region
			if !f.Ready(off, 4096, generation) {
				waits++
			}
			if err := f.Write(make([]byte, 4096), off, generation); err != nil {
				t.Fatal(err)
			}
		}
		for n := range int64(512) {
			if f.Ready(n*region, region, generation) {
				stamped++
			}
		}
		if waits != c.waits || stamped != c.stamped {
			t.Errorf("generation %d: %d waits, %d stamps; want %+v", generation, waits, stamped, c)
		}
	}
}
