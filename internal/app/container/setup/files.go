package setup

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
)

// placeFiles writes the container's injected files to filesDir, from which runc mounts them. It
// returns the mounts, and a writable handle to that directory for the shim. The container cannot
// write to the files, because each is covered by a read-only mount.
func (k *creator) placeFiles() (placed []container.Mount, dir *os.File, err error) {
	// Keep only the directory open, and not its files, because a file that is open for writing
	// cannot be executed.
	fd, err := unix.OpenTree(unix.AT_FDCWD, filesDir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return nil, nil, fmt.Errorf("clone the mount of the files injected into the container: %w", err)
	}
	dir = os.NewFile(uintptr(fd), filesDir)
	for i, f := range k.spec.Files {
		at := filepath.Join(filesDir, container.FileName(i))
		if err := k.placeFile(f, at); err != nil {
			_ = dir.Close()
			return nil, nil, fmt.Errorf("inject file %s: %w", f.Target, err)
		}
		placed = append(placed, container.Mount{Source: at, Target: f.Target})
	}
	return placed, dir, nil
}

func (k *creator) placeFile(f container.File, at string) error {
	if err := os.WriteFile(at, f.Data, 0o600); err != nil {
		return err
	}
	if err := os.Chown(at, int(k.users.First+k.user.UID), int(k.users.First+k.user.GID)); err != nil {
		return err
	}
	if err := os.Chmod(at, cmp.Or(f.Mode, 0o444)); err != nil {
		return err
	}
	return bind(at, at, unix.MOUNT_ATTR_RDONLY, nil)
}
