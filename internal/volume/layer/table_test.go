package layer_test

import (
	"errors"
	"math/rand/v2"
	"path"
	"syscall"
	"testing"

	"pgregory.net/rapid"

	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/layer/simfs"
)

// testRegions is enough regions for three table pages.
const (
	testRegion  = 512
	testRegions = 1200
	tableFile   = "/v/1/layer-00000000.table"
)

func newTableFiles(t interface{ Fatal(...any) }, fs layer.FS) *layer.Files {
	sb := testSuperblock()
	sb.RegionSize, sb.Size = testRegion, testRegions*testRegion
	if err := layer.Create(fs, "/v/1", sb); err != nil {
		t.Fatal(err)
	}
	return reopenFiles(t, fs)
}

func reopenFiles(t interface{ Fatal(...any) }, fs layer.FS) *layer.Files {
	f, err := layer.Open(fs, "/v/1", "b", nil)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// changed returns, for each region, whether it was written since a generation.
func changed(f *layer.Files, since uint64) []bool {
	bits := make([]byte, testRegions/8)
	f.Changed(since, 0, testRegions*testRegion, testRegion, bits)
	is := make([]bool, testRegions)
	for i := range is {
		is[i] = bits[i/8]&(1<<(i%8)) != 0
	}
	return is
}

// TestStampsSurvive stamps regions, cuts power and fills the disk, in random order. Every completed
// stamp must persist. Any other region must appear unstamped, unless power failed while that
// region's table page was being written.
func TestStampsSurvive(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		fs := simfs.New(rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 1)))
		f := newTableFiles(t, fs)
		sure := make([]uint64, testRegions)  // required stamp
		maybe := make([]uint64, testRegions) // possible stamp, from a failed attempt
		generation := uint64(2)
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			switch rapid.IntRange(0, 9).Draw(t, "step") {
			case 0:
				fs.Crash()
				f = reopenFiles(t, fs)
			case 1:
				fs.Full = !fs.Full
			case 2:
				generation++
			default:
				first := rapid.IntRange(0, testRegions-1).Draw(t, "first")
				n := min(rapid.SampledFrom([]int{1, 2, 600}).Draw(t, "n"), testRegions-first)
				err := f.Zero(int64(first)*testRegion, int64(n)*testRegion, generation)
				for r := first; r < first+n; r++ {
					if err == nil {
						sure[r] = generation
					}
					maybe[r] = generation
				}
			}
			for since := range generation + 2 {
				for r, is := range changed(f, since) {
					if must := max(sure[r], 1) >= since; must && !is {
						t.Fatalf("region %d was stamped in generation %d but is reported unchanged since %d", r, sure[r], since)
					}
					if may := max(maybe[r], 1) >= since; !may && is && f.DamagedSectors() == 0 {
						t.Fatalf("region %d was last stamped in generation %d at most but is reported changed since %d", r, maybe[r], since)
					}
				}
			}
		}
	})
}

// If a sector of a layer's table is unreadable, the regions that it describes count as changed.
// Other regions are unaffected, and stamps that are written later persist.
func TestDamagedTable(t *testing.T) {
	fs := simfs.New(rand.New(rand.NewPCG(1, 1)))
	f := newTableFiles(t, fs)
	for range 2 { // both copies of both pages
		for _, r := range []int64{7, 700} {
			if err := f.Zero(r*testRegion, testRegion, f.Superblock().Generation+5); err != nil {
				t.Fatal(err)
			}
		}
	}
	file, err := fs.Open(path.Clean(tableFile), false)
	if err != nil {
		t.Fatal(err)
	}
	for slot := range int64(2) {
		if _, err := file.WriteAt([]byte{1}, slot*layer.BlockSize+100); err != nil {
			t.Fatal(err)
		}
	}
	f = reopenFiles(t, fs)
	if f.DamagedSectors() != 1 {
		t.Errorf("%d damaged sectors, want 1", f.DamagedSectors())
	}
	const inSector = 50
	for r, is := range changed(f, 100) {
		if is != (r < inSector) {
			t.Fatalf("region %d: unexpected changed=%v", r, is)
		}
	}
	if is := changed(f, 6); !is[700] || is[701] {
		t.Error("an undamaged page was misread")
	}
	if err := f.Zero(800*testRegion, testRegion, 200); err != nil {
		t.Fatal(err)
	}
	if !changed(reopenFiles(t, fs), 200)[800] {
		t.Error("a stamp after the damage was lost")
	}
}

// Concurrent writers in one generation share syncs, and no write returns before its region is
// stamped.
func TestConcurrentStamps(t *testing.T) {
	dir := t.TempDir()
	sb := testSuperblock()
	sb.RegionSize, sb.Size = testRegion, testRegions*testRegion
	if err := layer.Create(layer.OS{}, path.Join(dir, "v", "1"), sb); err != nil {
		t.Fatal(err)
	}
	f, err := layer.Open(layer.OS{}, path.Join(dir, "v", "1"), "b", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	errs := make(chan error, 32)
	for w := range 32 {
		go func() {
			var err error
			for r := w; r < testRegions && err == nil; r += 32 {
				if err = f.Zero(int64(r)*testRegion, testRegion, 9); err == nil {
					bits := make([]byte, 1)
					if f.Changed(9, int64(r)*testRegion, testRegion, testRegion, bits); bits[0] != 1 {
						t.Errorf("region %d is not stamped", r)
					}
				}
			}
			errs <- err
		}()
	}
	for range 32 {
		if err := <-errs; err != nil {
			t.Fatal(err)
		}
	}
}

// partialWriteFS is a file system on which table writes are cut short by a full disk.
type partialWriteFS struct {
	layer.FS
	full *bool
}

type partialWriteFile struct {
	layer.File
	full *bool
}

func (c partialWriteFS) Open(name string, create bool) (layer.File, error) {
	f, err := c.FS.Open(name, create)
	if err == nil && path.Ext(name) == ".table" {
		return partialWriteFile{f, c.full}, nil
	}
	return f, err
}

func (f partialWriteFile) WriteAt(p []byte, off int64) (int, error) {
	if !*f.full {
		return f.File.WriteAt(p, off)
	}
	n, err := f.File.WriteAt(p[:layer.BlockSize/4], off)
	return n, errors.Join(err, syscall.ENOSPC)
}

// If a table page is partly written and the write cannot be rolled back, the error is permanent.
// The page's state stays unknown even after disk space is freed.
func TestPartialPageWrite(t *testing.T) {
	full := false
	f := newTableFiles(t, partialWriteFS{simfs.New(rand.New(rand.NewPCG(1, 1))), &full})
	full = true
	if err := f.Zero(0, testRegion, 5); err == nil || layer.IsFull(err) {
		t.Errorf("half a page: %v", err)
	}
	full = false
	if err := f.Zero(0, testRegion, 5); err == nil || layer.IsFull(err) {
		t.Errorf("after half a page: %v", err)
	}
}
