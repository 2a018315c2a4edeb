package setup

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/host/filetree"
)

// placeFiles writes the container's injected files to filesDir, from which runc mounts them. It
// returns the mounts, and a writable handle to that directory for the shim. The container can
// write only to system files, because the others are covered by read-only mounts.
func (k *creator) placeFiles() (placed []container.Mount, dir *os.File, err error) {
	// Keep only the directory open, and not its files, because a file that is open for writing
	// cannot be executed.
	fd, err := unix.OpenTree(unix.AT_FDCWD, filesDir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return nil, nil, fmt.Errorf("clone the mount of the files injected into the container: %w", err)
	}
	dir = os.NewFile(uintptr(fd), filesDir)
	for i, f := range k.spec.Files {
		if f.Writable {
			continue
		}
		if f.System && k.spec.System {
			k.storeInRoot(f)
			continue
		}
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
	uid, gid := cmp.Or(f.UID, &k.user.UID), cmp.Or(f.GID, &k.user.GID)
	if err := os.Chown(at, k.users.HostID(*uid), k.users.HostID(*gid)); err != nil {
		return err
	}
	if err := os.Chmod(at, cmp.Or(f.Mode, 0o444)); err != nil {
		return err
	}
	if f.System && !k.spec.ReadOnly {
		return nil
	}
	return bind(at, at, unix.MOUNT_ATTR_RDONLY, nil)
}

// placeInShares mounts the files whose targets are inside a share, and returns the other files.
// runc must not do this, because the share's other clients can plant symlinks at any time.
func placeInShares(shares, files []container.Mount) (rest []container.Mount, err error) {
	for _, f := range files {
		i := slices.IndexFunc(shares, func(s container.Mount) bool { return filetree.Within(f.Target, s.Target) })
		if i < 0 {
			rest = append(rest, f)
		} else if err := bindBeneath(f.Source, shares[i].Source, strings.TrimPrefix(f.Target, shares[i].Target+"/")); err != nil {
			return nil, fmt.Errorf("inject file %s into a share: %w", f.Target, err)
		}
	}
	return rest, nil
}

// bindBeneath mounts a file at the relative path name in dir. The mount cannot end up outside dir,
// even if dir changes concurrently.
func bindBeneath(file, dir, name string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	if err := root.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	target, err := root.OpenFile(name, os.O_CREATE|os.O_RDONLY|unix.O_NONBLOCK, 0o644)
	if err != nil {
		return err
	}
	defer target.Close()
	return unix.Mount(file, filetree.PathOf(target), "", unix.MS_BIND, "")
}
