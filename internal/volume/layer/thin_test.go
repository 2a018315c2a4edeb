package layer_test

import (
	"bytes"
	"path"
	"path/filepath"
	"testing"

	"github.com/argon-cluster/argon/internal/volume/layer"
)

// scattered returns n bytes with one page of data in every 64 KiB.
func scattered(n int) []byte {
	p := make([]byte, n)
	for at := 8192; at < n; at += 64 << 10 {
		copy(p[at:], bytes.Repeat([]byte{byte(at >> 16), 1}, 2048))
	}
	return p
}

// WriteThin allocates only the non-zero pages of its data and frees the previous data. The range
// reads back correctly, whatever the lower layers or the base contain.
func TestThinWrite(t *testing.T) {
	const size = 4 << 20
	must := orFatal(t)
	base := filepath.Join(t.TempDir(), "base")
	file, err := layer.OS{}.Open(base, true)
	must(err)
	_, err = file.WriteAt(bytes.Repeat([]byte("base"), size/4), 0)
	must(err)
	must(file.Close())
	for name, before := range map[string]func(*layer.Files) error{
		"nothing":    func(*layer.Files) error { return nil },
		"data":       func(f *layer.Files) error { return f.Write(bytes.Repeat([]byte("old"), size/3), 0, 2) },
		"a snapshot": func(f *layer.Files) error { return f.Snapshot(1, 2) },
	} {
		for _, based := range []bool{false, true} {
			dir := path.Join(t.TempDir(), "v", "1")
			sb := testSuperblock()
			if sb.Size = size; based {
				sb.Base, sb.BaseSize = layer.BaseRef{Image: "image"}, size
			}
			must(layer.Create(layer.OS{}, dir, sb))
			f, err := layer.Open(layer.OS{}, dir, "b", func(layer.BaseRef) (layer.Base, error) { return layer.OpenImage(layer.OS{}, base, func() {}) })
			must(err)
			must(before(f))
			p := scattered(size)
			must(f.WriteThin(p, 0, 3))
			must(f.SyncData())
			read := make([]byte, size)
			must(f.ReadAt(read, 0))
			if !bytes.Equal(read, p) {
				t.Errorf("over %s, based=%v: content differs", name, based)
			}
			used, _, err := f.Usage()
			must(err)
			if limit := uint64(layer.DataBytes(p, 0)) + 256<<10; used > limit { // allow for tables and the superblock
				t.Errorf("over %s, based=%v: uses %d bytes, want at most %d", name, based, used, limit)
			}
			must(f.Close())
		}
	}
}

// When WriteThin writes only part of a page, it checks only that part for zeros.
func TestThinWriteWipageSizes(t *testing.T) {
	f := openNew(t, layer.OS{}, 1<<20)
	must := orFatal(t)
	want := bytes.Repeat([]byte("x"), 16<<10)
	must(f.Write(want, 0, 2))
	p := make([]byte, 9<<10)
	p[len(p)-1] = 1
	must(f.WriteThin(p, 512, 2))
	copy(want[512:], p)
	read := make([]byte, len(want))
	must(f.ReadAt(read, 0))
	if !bytes.Equal(read, want) {
		t.Error("content differs")
	}
	if got := layer.DataBytes(p, 512); got != 512+9<<10-8192 {
		t.Errorf("unexpected DataBytes %d", got)
	}
}
