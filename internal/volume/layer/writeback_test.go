package layer

import (
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// A large write has started writeback when it returns, so the next flush does not wait for all of
// it.
func TestLargeWritesStartWriteback(t *testing.T) {
	dir := t.TempDir()
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil || fs.Type != unix.EXT4_SUPER_MAGIC && fs.Type != unix.XFS_SUPER_MAGIC {
		t.Skip("needs ext4 or XFS")
	}
	f, err := OS{}.Open(filepath.Join(dir, "data"), true)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	const off, n = 8 << 20, 1 << 20
	if _, err := f.WriteAt(make([]byte, n), off); err != nil {
		t.Fatal(err)
	}
	var pages unix.Cachestat_t
	if err := unix.Cachestat(uint(f.(osFile).Fd()), &unix.CachestatRange{Off: off, Len: n}, &pages, 0); err != nil {
		t.Skipf("cachestat is not supported: %v", err)
	}
	// The kernel skips pages that are locked at that moment, so some may still be dirty.
	if pages.Dirty*uint64(unix.Getpagesize()) == n {
		t.Errorf("all pages are still dirty: %+v", pages)
	}
}
