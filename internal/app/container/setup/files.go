package setup

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
)

// placeFiles puts the container's files where runc finds them. dir is their directory as the keeper
// can write to it: the container can't, and what is mounted there hides them.
func (k *maker) placeFiles() (placed []container.Mount, dir *os.File, err error) {
	// Nothing in it is open, or it could not be run.
	fd, err := unix.OpenTree(unix.AT_FDCWD, filesDir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return nil, nil, fmt.Errorf("making place for files: %w", err)
	}
	dir = os.NewFile(uintptr(fd), filesDir)
	for i, f := range k.spec.Files {
		at := filepath.Join(filesDir, container.FileName(i))
		if err := k.placeFile(f, at); err != nil {
			_ = dir.Close()
			return nil, nil, fmt.Errorf("putting %s in its place: %w", f.Target, err)
		}
		placed = append(placed, container.Mount{Source: at, Target: f.Target})
	}
	return placed, dir, nil
}

func (k *maker) placeFile(f container.File, at string) error {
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
