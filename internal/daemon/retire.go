package daemon

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/luks"
	"github.com/argon-cluster/argon/internal/share/hostmount"
	"github.com/argon-cluster/argon/internal/volume/disks"
)

// CheckDeletable returns an error if a directory contains files, but no server has used it, or if its
// encrypted volume is locked.
func CheckDeletable(dir string) error {
	if err := luks.CheckMounted(dir); err != nil {
		return err
	}
	if !(paths{dir: dir}).used() && containsFiles(dir) {
		return fmt.Errorf("%s is not the data directory of a server", dir)
	}
	return nil
}

// Retire undoes the lasting changes that the stopped server with the given data directory has made to the host. If
// deleteData is set, it also deletes the directory. It fails if the server is running, and leaves alone a directory
// that no server has used.
func Retire(dir string, deleteData bool) error {
	p := paths{dir: dir}
	if !p.used() {
		return nil
	}
	lock, err := p.lock()
	if err != nil {
		return err
	}
	defer lock.Close()
	mounts := hostmount.Table{ProtectedFile: p.mountPoints()}
	if err := mounts.Release(func(string) bool { return false }); err != nil || !deleteData {
		return err
	}
	return p.deleteAll()
}

// markers returns the paths that together identify a server's directory. Many other programs have a lock file too.
func (p paths) markers() []string { return []string{p.leftovers(), p.lockFile()} }

// used reports whether a server has started in the directory.
func (p paths) used() bool {
	return !slices.ContainsFunc(p.markers(), func(path string) bool {
		_, err := os.Stat(path)
		return err != nil
	})
}

// deleteAll empties the directory, and removes it unless it is or contains a mount point. The markers go last,
// because a repeated Retire needs them.
func (p paths) deleteAll() error {
	if err := p.unmountDisks(); err != nil {
		return err
	}
	entries, err := os.ReadDir(p.dir)
	if err != nil {
		return err
	}
	var data []string
	for _, entry := range entries {
		if path := filepath.Join(p.dir, entry.Name()); !slices.Contains(p.markers(), path) {
			data = append(data, path)
		}
	}
	for _, path := range append(data, p.markers()...) {
		err := os.RemoveAll(path)
		if emptyMountPoint := errors.Is(err, unix.EBUSY) && !containsFiles(path); err != nil && !emptyMountPoint {
			return err
		}
	}
	_ = unix.Rmdir(p.dir)
	return nil
}

// unmountDisks detaches the additional disks, whose data is not the directory's.
func (p paths) unmountDisks() error {
	dir := disks.MountDir(p.volumes())
	entries, _ := os.ReadDir(dir) // Most servers have no such disk.
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		err := unix.Unmount(path, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
		if err != nil && !errors.Is(err, unix.EINVAL) { // EINVAL: The path is not a mount point.
			return fmt.Errorf("unmount disk %s: %w", path, err)
		}
	}
	return nil
}

// containsFiles reports whether the tree at a path may contain anything but directories.
func containsFiles(root string) (found bool) {
	_ = filepath.WalkDir(root, func(_ string, entry fs.DirEntry, err error) error {
		if found = !errors.Is(err, fs.ErrNotExist) && (err != nil || !entry.IsDir()); found {
			return fs.SkipAll
		}
		return nil
	})
	return found
}
