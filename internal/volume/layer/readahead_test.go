package layer

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Sequential reads prefetch each byte once and within the window. Random reads prefetch nothing.
func TestReadAhead(t *testing.T) {
	var r readAhead
	for i := range int64(100) {
		if s := r.next(i*7919%100<<20, 4096); s.len() > 0 {
			t.Fatalf("random read prefetched %v", s)
		}
	}
	const n = 64 << 10
	prefetched := int64(0)
	for off := int64(0); off < 64<<20; off += n {
		if off > 1<<20 && prefetched < off+n {
			t.Fatalf("offset %d was not prefetched", off)
		}
		if r.recordIfNoPrefetch(off, n) {
			continue
		}
		s := r.next(off, n)
		if s.from < prefetched || s.to > off+n+maxReadAhead {
			t.Fatalf("at offset %d with %d already prefetched: unexpected range %v", off, prefetched, s)
		}
		prefetched = s.to
	}
}

// withRegions creates a replica in generation 1 with the given region size and count.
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

// A long sequential write rarely waits for a stamp to be synced, and only a few regions beyond its
// end are marked as changed.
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
		t.Errorf("too many waits (%d), or the wrong regions are stamped", waits)
	}
}

// A workload that writes the same regions in every generation rarely has to wait for a sync. If the
// workload stops writing to a region, that region is still stamped in advance for one more
// generation. An isolated write stamps no other regions.
func TestStampsOfRecentWrites(t *testing.T) {
	const region = 64 << 10
	f := withRegions(t, region, 512)
	for i, c := range []struct{ written, waits, stamped int }{{40, 40, 40}, {40, rewriteThreshold, 40}, {10, rewriteThreshold, 40}, {10, rewriteThreshold, 10}, {1, 1, 1}} {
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

// Stamps in advance would make an incremental backup read regions that were written only before the
// previous backup's snapshot.
func TestNoAdvanceStampsAcrossSnapshot(t *testing.T) {
	const region = 64 << 10
	f := withRegions(t, region, 512)
	offset := func(n int64) int64 { return n * 37 % rowsPerPage * region }
	write := func(regions int64, generation uint64) {
		for n := range regions {
			if err := f.Write(make([]byte, 4096), offset(n), generation); err != nil {
				t.Fatal(err)
			}
		}
	}
	write(40, 2)
	if err := errors.Join(f.Snapshot(1, 3), f.DeleteSnapshot(1)); err != nil {
		t.Fatal(err)
	}
	for f.Compactable() { // Only regions that are written in place are stamped in advance.
		drained, err := f.MoveDown()
		if err == nil && drained {
			err = f.DropLayer()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	write(10, 3)
	if f.Ready(offset(39), 4096, 3) {
		t.Error("a region was stamped although it has not been written since the snapshot")
	}
}
