// Package memory makes tests keep their temporary files in memory.
//
// It is for tests of code that syncs every write, such as etcd. On a disk, those syncs can wait for
// seconds behind the writes of other tests. Tests of disk behavior must not use it.
package memory

import (
	"os"

	"golang.org/x/sys/unix"
)

const (
	dir = "/dev/shm"
	// minFreeBytes is the free space required. In containers, /dev/shm often has only 64 MiB.
	minFreeBytes = 4 << 30
)

// Use places all later temporary directories in memory, if there is enough space. Call it from
// TestMain.
func Use() {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) == nil && int64(fs.Bavail)*fs.Bsize >= minFreeBytes && unix.Access(dir, unix.W_OK|unix.X_OK) == nil {
		_ = os.Setenv("TMPDIR", dir)
	}
}
