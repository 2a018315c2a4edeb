package layer_test

import (
	"bytes"
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// mounted returns the root of a freshly created and mounted file system.
func mounted(t *testing.T, mkfs string) string {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("needs root to mount a file system")
	}
	if _, err := exec.LookPath(mkfs); err != nil {
		t.Skipf("needs %s", mkfs)
	}
	dir := t.TempDir()
	image, at := filepath.Join(dir, "image"), filepath.Join(dir, "mounted")
	if err := os.WriteFile(image, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(image, 1<<30); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(mkfs, image).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", mkfs, err, out)
	}
	if err := os.Mkdir(at, 0o700); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("mount", "-o", "loop", image, at).CombinedOutput(); err != nil {
		t.Skipf("the kernel cannot mount this file system: %v: %s", err, out)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(at, 0); err != nil {
			t.Errorf("unmount %s: %v", at, err)
		}
	})
	return at
}

// On a file system with reflinks, copying a block from a snapshot's layer to the writable layer
// uses no extra space. The volume and the snapshot both read correctly, even after later writes to
// a shared block.
func TestReflinkCopyUp(t *testing.T) {
	for _, mkfs := range []string{"mkfs.xfs", "mkfs.btrfs"} {
		t.Run(mkfs, func(t *testing.T) {
			const size, region = 32 << 20, layer.RegionSize
			fs, dir := layer.OS{}, filepath.Join(mounted(t, mkfs), "volume")
			must := orFatal(t)
			must(layer.Create(fs, dir, layer.Superblock{Sequence: 1, RegionSize: region, Size: size, Generation: 1, Health: wire.Good}))
			f, err := layer.Open(fs, dir, "b", nil)
			must(err)
			defer func() { must(f.Close()) }()
			before := make([]byte, size)
			_, _ = rand.Read(before[:size-5*region]) // the rest is a hole
			must(f.Write(before[:size-5*region], 0, 1))
			must(f.SyncData())
			must(f.Snapshot(1, 2))
			freeBefore, err := f.Free()
			must(err)

			// The second write to a region copies the rest of that region from the snapshot's layer
			// to the writable layer.
			after := bytes.Clone(before)
			for off := int64(512); off < size; off += region {
				for _, at := range []int64{off, off + 300<<10, off + 300<<10 + 4096} {
					p := bytes.Repeat([]byte{byte(at >> 12)}, 512)
					must(f.Write(p, at, 2))
					copy(after[at:], p)
				}
			}
			must(f.Zero(7*region, 64<<10, 2))
			clear(after[7*region : 7*region+64<<10])
			must(f.SyncData())
			left, err := f.Free()
			must(err)
			if took := int64(freeBefore) - int64(left); took > size/4 {
				t.Errorf("used %d KiB for %d KiB of writes: blocks were copied", took>>10, size/region*3/2)
			}
			got := make([]byte, size)
			must(f.ReadAt(got, 0))
			if !bytes.Equal(got, after) {
				t.Error("volume content differs from what was written")
			}
			v, err := f.View(1)
			must(err)
			must(v.ReadAt(got, 0))
			if !bytes.Equal(got, before) {
				t.Error("snapshot content changed")
			}
		})
	}
}
