// Package hostmount makes a share that a container has mounted visible in the server's own file
// system. It records each such mount in a file, so that the mount can be removed after a crash.
//
// Mounting the share in the container belongs in share/nfsmount and share/cephmount.
package hostmount

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"sync"

	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/nsenter"
)

// Table holds the server's mounts, by container ID. It is safe for concurrent use.
type Table struct {
	// Dir is the directory for the records.
	Dir string
	// ProtectedFile lists the mount points that are immutable. It must survive a reboot.
	ProtectedFile string

	mu sync.Mutex
}

// entry is the record of one mount.
type entry struct {
	Path   string `json:"path"`
	Device string `json:"device"`
}

// mounted reports whether the entry's file system is mounted at its path.
func (e entry) mounted() bool { return mountAt("self", e.Path).device == e.Device }

// Attach mounts the directory source of a process's mount namespace at path, unless it is mounted
// there already. The path must be an empty directory or missing.
func (t *Table) Attach(id string, pid int, source, path string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e, err := t.read(id); err == nil && e.mounted() {
		return nil
	}
	if err := t.attach(id, pid, source, path); err != nil {
		return fmt.Errorf("mount the share at %s on the server: %w", path, err)
	}
	return nil
}

func (t *Table) attach(id string, pid int, source, path string) error {
	if err := CheckTarget(path); err != nil {
		return err
	}
	target, err := openDir(path, true)
	if err != nil {
		return err
	}
	defer target.Close()
	device := mountAt(strconv.Itoa(pid), source).device
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	if err != nil {
		return err
	}
	defer ns.Close()
	if device == "" {
		return errors.New("the container has not mounted the share")
	}
	var tree int
	err = nsenter.Do(ns, func() (err error) {
		tree, err = unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		return err
	})
	if err != nil {
		return err
	}
	defer unix.Close(tree)
	data, err := json.Marshal(entry{Path: path, Device: device})
	if err := errors.Join(err, os.MkdirAll(t.Dir, 0o700), renameio.WriteFile(filepath.Join(t.Dir, id), data, 0o600)); err != nil {
		return err
	}
	if err := t.protect(target, path); err != nil {
		return err
	}
	return unix.MoveMount(tree, "", int(target.Fd()), "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

var errSymlink = errors.New("the path contains a symbolic link")

// openDir opens a directory, and optionally creates it and its parents. It follows no symlinks, with
// which a user who can write to a parent could redirect the mount.
func openDir(path string, create bool) (*os.File, error) {
	fd, err := unix.Openat2(unix.AT_FDCWD, path, &unix.OpenHow{Flags: unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
	switch {
	case err == nil:
		return os.NewFile(uintptr(fd), path), nil
	case errors.Is(err, unix.ELOOP):
		return nil, errSymlink
	case !create || !errors.Is(err, unix.ENOENT):
		return nil, err
	}
	parent, err := openDir(filepath.Dir(path), true)
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	if err := unix.Mkdirat(int(parent.Fd()), filepath.Base(path), 0o755); err != nil {
		return nil, err
	}
	return openDir(path, false)
}

// CheckTarget returns an error if a mount at path would hide anything.
func CheckTarget(path string) error {
	if mountAt("self", path).device != "" {
		return errors.New("another file system is mounted there")
	}
	dir, err := openDir(path, false)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer dir.Close()
	if _, err := dir.Readdirnames(1); !errors.Is(err, io.EOF) {
		return cmp.Or(err, errors.New("the directory is not empty"))
	}
	return nil
}

// UnmountUnlessBusy unmounts the share at path, if there is one. It reports whether open files
// prevented that.
func UnmountUnlessBusy(path string) (busy bool) {
	return mountAt("self", path).isShare() && errors.Is(unix.Unmount(path, unix.UMOUNT_NOFOLLOW), unix.EBUSY)
}

// Detach removes a container's mount, if it has one, and fails the mount's pending requests.
func (t *Table) Detach(id string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e, err := t.read(id); err == nil && e.mounted() {
		// Dropping the last reference to a file system waits for its server. This descriptor moves
		// that wait to a goroutine, which the kernel's timeouts end.
		if tree, err := unix.OpenTree(unix.AT_FDCWD, e.Path, unix.OPEN_TREE_CLOEXEC); err == nil {
			defer func() { go unix.Close(tree) }()
		}
		if err := unix.Unmount(e.Path, unix.MNT_FORCE|unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
			return fmt.Errorf("unmount %s: %w", e.Path, err)
		}
	}
	return os.RemoveAll(filepath.Join(t.Dir, id))
}

// IDs returns the containers that have a recorded mount.
func (t *Table) IDs() (ids []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	entries, _ := os.ReadDir(t.Dir) // the directory is missing until the first mount
	for _, e := range entries {
		ids = append(ids, e.Name())
	}
	return ids
}

func (t *Table) read(id string) (e entry, err error) {
	data, err := os.ReadFile(filepath.Join(t.Dir, id))
	if err == nil {
		err = json.Unmarshal(data, &e)
	}
	return e, err
}
