package hostmount

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"
)

// A share is not mounted during a boot, a drain or the restart of its client. Its mount point is
// therefore immutable, so that programs get an error instead of writing to the local disk.

// immutableFlag is FS_IMMUTABLE_FL; see ioctl_iflags(2).
const immutableFlag = 0x10

func (t *Table) protected() []string {
	data, _ := os.ReadFile(t.ProtectedFile) // The file is missing until the first mount.
	return strings.Fields(string(data))
}

func (t *Table) setProtected(paths []string) error {
	return renameio.WriteFile(t.ProtectedFile, []byte(strings.Join(paths, "\n")), 0o600)
}

// protect makes the open directory at path immutable until Release is called.
func (t *Table) protect(dir *os.File, path string) error {
	if paths := t.protected(); !slices.Contains(paths, path) {
		if err := t.setProtected(append(paths, path)); err != nil {
			return err
		}
	}
	_ = setImmutable(int(dir.Fd()), true) // Not every file system has this flag.
	return nil
}

// Release makes the mount points that are no longer in use writable again. It calls inUse with the
// table locked, so a concurrent Attach is not undone. After a failure, the next call tries that mount point again.
func (t *Table) Release(inUse func(path string) bool) (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.protected()
	var kept []string
	for _, path := range before {
		if inUse(path) {
			kept = append(kept, path)
		} else if failure := unprotect(path); failure != nil && !nothingToClear(failure) {
			kept = append(kept, path)
			err = errors.Join(err, fmt.Errorf("clear the immutable flag of %s: %w", path, failure))
		}
	}
	if len(kept) == len(before) {
		return err
	}
	return errors.Join(err, t.setProtected(kept))
}

// nothingToClear reports whether an error of unprotect means that the directory is gone, or that its file system has no
// such flag.
func nothingToClear(err error) bool {
	causes := []error{os.ErrNotExist, errSymlink, unix.ENOTDIR, unix.ENOTTY, unix.EOPNOTSUPP}
	return slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) })
}

// unprotect clears the flag of a mount point. It works on a copy of the parent's mount, in which no
// share covers the directory.
func unprotect(path string) error {
	parent, err := openDir(filepath.Dir(path), false)
	if err != nil {
		return err
	}
	defer parent.Close()
	tree, err := unix.OpenTree(int(parent.Fd()), "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(tree)
	dir, err := unix.Openat(tree, filepath.Base(path), unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	return setImmutable(dir, false)
}

func setImmutable(fd int, on bool) error {
	flags, err := unix.IoctlGetUint32(fd, unix.FS_IOC_GETFLAGS)
	if err != nil || on == (flags&immutableFlag != 0) {
		return err
	}
	return unix.IoctlSetPointerInt(fd, unix.FS_IOC_SETFLAGS, int(flags^immutableFlag))
}
