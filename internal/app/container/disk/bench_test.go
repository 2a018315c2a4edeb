package disk_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// BenchmarkDisk measures I/O latency on an in-memory volume, which is the overhead of the layers
// between a process and its volume.
func BenchmarkDisk(b *testing.B) {
	for _, size := range []int{4 << 10, 128 << 10} {
		for _, what := range []struct {
			name string
			call func(f *os.File, p []byte, off int64) (int, error)
		}{{"write", (*os.File).WriteAt}, {"read", (*os.File).ReadAt}} {
			b.Run(fmt.Sprintf("%s=%dKiB", what.name, size>>10), func(b *testing.B) { measure(b, size, what.call) })
		}
	}
}

func measure(b *testing.B, size int, call func(f *os.File, p []byte, off int64) (int, error)) {
	const length = 16 << 20
	v := newVolume(b)
	d, at := v.mount(b)
	path := filepath.Join(at, "a")
	if err := os.WriteFile(path, make([]byte, length), 0o600); err != nil {
		b.Fatal(err)
	}
	f, err := os.OpenFile(path, os.O_RDWR|unix.O_DIRECT|unix.O_SYNC, 0)
	if err != nil {
		b.Fatal(err)
	}
	if err := f.Sync(); err != nil {
		b.Fatal(err)
	}
	p := aligned(size)
	b.SetBytes(int64(size))
	for i := 0; b.Loop(); i++ {
		if _, err := call(f, p, int64(i*size%length)); err != nil {
			b.Fatal(err)
		}
	}
	_ = f.Close()
	if err := d.Close(); err != nil {
		b.Fatal(err)
	}
}

// aligned returns a page-aligned buffer, as O_DIRECT requires.
func aligned(size int) []byte {
	const page = 4096
	p := make([]byte, size+page)
	skip := -int(uintptr(unsafe.Pointer(&p[0]))) & (page - 1)
	return p[skip : skip+size]
}
