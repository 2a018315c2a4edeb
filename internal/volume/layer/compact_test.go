package layer_test

import (
	"bytes"
	"math/rand/v2"
	"path"
	"runtime"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/layer/simfs"
)

// Among the layers created since the newest snapshot, the lowest layer records the stamps for
// writes to all of them. The lowest layer can therefore have stamps for regions in which it holds
// no blocks. Compacting that layer must preserve those stamps.
func TestCompactionKeepsStamps(t *testing.T) {
	m, err := newModel(simfs.New(rand.New(rand.NewPCG(1, 1))), 0, layer.Hooks{})
	must := orFatal(t)
	must(err)
	const inRegion2 = 2 * modelRegion / volume.SectorSize
	must(m.snapshot())
	must(m.change(0, 1, false))
	must(m.snapshot())
	must(m.change(inRegion2, 1, false))
	must(m.forget(2))
	m.generation++
	must(m.change(inRegion2, 1, false))
	must(m.forget(1))
	for m.files.Compactable() {
		must(m.compact())
	}
	if n := len(m.files.Superblock().Layers); n != 1 {
		t.Fatalf("%d layers remain, want 1", n)
	}
	must(m.files.Close())
	must(m.reopen())
	must(m.check())
}

// hookFS calls hooks for operations on data files.
type hookFS struct {
	layer.OS
	// The "before" hook is called ahead of each read and each call to NextData, and may block that
	// call. The "after" hook is called once a hole has been punched.
	before, after func(file string, off int64)
}

func (w hookFS) Open(name string, create bool) (layer.File, error) {
	f, err := w.OS.Open(name, create)
	if err != nil || !strings.HasSuffix(name, ".data") {
		return f, err
	}
	return hookFile{f, w, path.Base(name)}, nil
}

type hookFile struct {
	layer.File
	w    hookFS
	name string
}

func (f hookFile) ReadAt(p []byte, off int64) (int, error) {
	f.w.before(f.name, off)
	return f.File.ReadAt(p, off)
}

func (f hookFile) NextData(off int64) (start, end int64, ok bool, err error) {
	f.w.before(f.name, off)
	return f.File.NextData(off)
}

func (f hookFile) Punch(off, n int64) error {
	err := f.File.Punch(off, n)
	f.w.after(f.name, off)
	return err
}

// awaitStack waits until some goroutine's stack contains both functions.
func awaitStack(inner, outer string) {
	buf := make([]byte, 1<<20)
	for {
		for stack := range strings.SplitSeq(string(buf[:runtime.Stack(buf, true)]), "\n\n") {
			if strings.Contains(stack, inner) && strings.Contains(stack, outer) {
				return
			}
		}
		runtime.Gosched()
	}
}

// A write may have to copy a block from an older layer to the writable layer. If compaction moves
// that block just before the copy, the block is copied from its new location.
func TestCompactionBeforeCopyUp(t *testing.T) {
	t.Run("first copy-up in a layer", func(t *testing.T) { compactBeforeCopyUp(t, 0, "(*batch).copyUp(") })
	t.Run("later copy-up", func(t *testing.T) { compactBeforeCopyUp(t, 512, "(*Files).fetch(") })
}

// compactBeforeCopyUp runs compaction concurrently with a write that must copy a block from an
// older layer to the writable layer. The integer argument is the number of bytes to write to an
// unrelated block first. The string argument names the function that is expected to read the block
// for that copy.
func compactBeforeCopyUp(t *testing.T, before int, reader string) {
	const elsewhere = 4 << 20
	var held, release, punched chan struct{} // the hooks do not block while these are nil
	w := hookFS{
		before: func(file string, off int64) {
			switch {
			case held == nil:
			case off == elsewhere && file == "layer-00000000.data":
				close(held)
				<-release
			case file == "layer-00000002.data" && chans.IsClosed(release):
				<-punched
			}
		},
		after: func(file string, off int64) {
			if file == "layer-00000002.data" && punched != nil {
				close(punched)
			}
		},
	}
	must := orFatal(t)
	f := openNew(t, w, 8<<20)
	block := bytes.Repeat([]byte{'x'}, 64<<10)
	for id := range uint32(3) {
		if id == 2 {
			must(f.Write(block, 0, uint64(id)+2)) // in the layer that is compacted
		}
		must(f.Snapshot(id+1, uint64(id)+3))
	}
	must(f.DeleteSnapshot(2))
	must(f.Write(block[:before], 2<<20, 9))

	held, release, punched = make(chan struct{}), make(chan struct{}), make(chan struct{})
	read, compacted, wrote := make(chan error), make(chan error), make(chan error)
	go func() { read <- f.ReadAt(make([]byte, 512), elsewhere) }()
	<-held
	go func() {
		_, err := f.MoveDown()
		compacted <- err
	}()
	awaitStack("sync.(*RWMutex).Lock(", "(*Files).moved(") // compaction has copied the block and is waiting for the read
	go func() { wrote <- f.Write(block[:512], 512, 9) }()
	awaitStack("sync.(*RWMutex).RLock(", reader)
	close(release)
	must(<-read)
	must(<-compacted)
	must(<-wrote)
	got := make([]byte, len(block))
	must(f.ReadAt(got, 0))
	if !bytes.Equal(got, block) {
		t.Error("part of the block was lost")
	}
}

// Scanning a large volume for holes with Extents does not block a snapshot until the scan ends.
func TestExtentsDoesNotBlockSnapshot(t *testing.T) {
	var held, release chan struct{}
	var f *layer.Files
	var seen error
	w := hookFS{
		before: func(_ string, off int64) {
			switch {
			case held == nil:
			case !chans.IsClosed(held):
				close(held)
				<-release
			case off > 512<<20:
				_, seen = f.View(2)
				held = nil
			}
		},
		after: func(string, int64) {},
	}
	must := orFatal(t)
	f = openNew(t, w, 1<<30)
	block := bytes.Repeat([]byte{'x'}, 64<<10)
	must(f.Write(block, 0, 2))
	must(f.Write(block, 640<<20, 2))
	must(f.Snapshot(1, 3))
	must(f.Write(block, 512<<20, 3))
	held, release = make(chan struct{}), make(chan struct{})
	looked, taken := make(chan error), make(chan error)
	var data int64
	go func() {
		looked <- f.Extents(0, 1<<30, func(n int64, hole bool) bool {
			if !hole {
				data += n
			}
			return true
		})
	}()
	<-held
	go func() { taken <- f.Snapshot(2, 4) }()
	awaitStack("sync.(*RWMutex).Lock(", "(*Files).replace(")
	close(release)
	must(<-looked)
	must(<-taken)
	must(seen)
	if want := int64(3 * len(block)); data != want {
		t.Errorf("%d bytes of data, want %d", data, want)
	}
}

// A call to Files.Usage must not delay the taking of a snapshot, because all writes wait while a
// snapshot is being taken.
func TestUsageDoesNotBlockSnapshot(t *testing.T) {
	var held, release chan struct{}
	w := hookFS{
		before: func(string, int64) {
			if held != nil && !chans.IsClosed(held) {
				close(held)
				<-release
			}
		},
		after: func(string, int64) {},
	}
	dir := path.Join(t.TempDir(), "v", "1")
	must := orFatal(t)
	must(layer.Create(layer.OS{}, dir, testSuperblock()))
	f, err := layer.Open(w, dir, "b", nil)
	must(err)
	defer f.Close()
	block := bytes.Repeat([]byte{'x'}, 64<<10)
	must(f.Write(block, 0, 2))
	must(f.Snapshot(1, 3))
	must(f.Write(block, 0, 3))
	held, release = make(chan struct{}), make(chan struct{})
	usage := make(chan uint64)
	go func() {
		_, snapshots, err := f.Usage()
		if err != nil {
			t.Error(err)
		}
		usage <- snapshots
	}()
	<-held
	must(f.Snapshot(2, 4))
	close(release)
	if got := <-usage; got != uint64(len(block)) {
		t.Errorf("unexpected snapshot usage of %d bytes", got)
	}
}
