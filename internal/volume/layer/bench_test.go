package layer_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/volume/layer"
)

// BenchmarkFirstWrite measures the first write to each block after a snapshot of a full, uncached
// volume. It issues 4 KiB writes in random order, 32 at a time. A region always has 16 blocks here,
// so the benchmark varies the block size by varying the region size. TMPDIR selects the file
// system.
func BenchmarkFirstWrite(b *testing.B) {
	for _, block := range []int64{64 << 10, 16 << 10} {
		b.Run(fmt.Sprintf("%dKiB", block>>10), func(b *testing.B) { firstWrites(b, block) })
	}
}

func firstWrites(b *testing.B, block int64) {
	dir := path.Join(b.TempDir(), "v", "1")
	must := func(err error) {
		if err != nil {
			b.Fatal(err)
		}
	}
	const blocks, writers = 4096, 32
	sb := testSuperblock()
	sb.RegionSize, sb.Size = uint32(16*block), uint64(block*blocks)
	must(layer.Create(layer.OS{}, dir, sb))
	f, err := layer.Open(layer.OS{}, dir, "b", nil)
	must(err)
	defer f.Close()
	must(f.Update(func(sb *layer.Superblock) { sb.RecordBoot("b") }))
	p := make([]byte, layer.RegionSize)
	for i := range p {
		p[i] = byte(i)
	}
	for off := int64(0); off < block*blocks; off += layer.RegionSize {
		must(f.Write(p, off, 2))
	}
	for id := uint32(1); b.Loop(); id++ {
		b.StopTimer()
		generation := uint64(id) + 2
		must(errors.Join(f.Snapshot(id, generation), f.SyncData()))
		below, err := os.Open(path.Join(dir, fmt.Sprintf("layer-%08d.data", id-1)))
		must(err)
		must(errors.Join(unix.Fadvise(int(below.Fd()), 0, 0, unix.FADV_DONTNEED), below.Close()))
		b.StartTimer()
		var g errgroup.Group
		g.SetLimit(writers)
		for _, n := range rand.Perm(blocks) {
			g.Go(func() error { return f.Write(p[:4096], int64(n)*block, generation) })
		}
		must(errors.Join(g.Wait(), f.SyncData()))
	}
	b.ReportMetric(float64(b.N*blocks)/b.Elapsed().Seconds(), "writes/s")
}
