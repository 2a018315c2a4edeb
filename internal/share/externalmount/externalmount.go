// Package externalmount mounts external shares: NFS exports and SMB shares with the kernel's clients, and paths of the
// host. It needs neither mount.nfs nor mount.cifs. See docs/decisions/0123.
//
// Aborting the I/O of a mount whose server is unreachable belongs in share/nfsmount.
package externalmount

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/share"
)

// Mount mounts an external share at the new path target, without setuid programs and devices. An NFS export or an SMB
// share is first mounted as a whole on the directory root, from the given network namespace. Mount changes the host name,
// so the caller must have its own UTS namespace.
//
// ctx bounds only the first connection. If the file server fails later, the kernel waits until the process is killed.
func Mount(ctx context.Context, m share.Mount, root, target string, network *os.File) (err error) {
	e := *m.External
	if e.Protocol == share.HostPath {
		root = e.Source
	} else {
		err = mountRemote(ctx, e, m.ReadOnly, root, network)
	}
	if err == nil {
		err = bindBeneath(root, e.SubPath, target, m.ReadOnly)
	}
	if err != nil {
		return fmt.Errorf("mount external share %s from %s: %w", m.Name, e.Source, err)
	}
	return nil
}

// bindBeneath mounts a path inside root at target, together with the mounts below it.
func bindBeneath(root, subPath, target string, readOnly bool) error {
	source, err := openBeneath(root, subPath, !readOnly)
	if err != nil {
		return err
	}
	defer unix.Close(source)
	tree, err := unix.OpenTree(source, "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH|unix.AT_RECURSIVE)
	if err != nil {
		return os.NewSyscallError("open_tree", err)
	}
	defer unix.Close(tree)
	// A file system that the host mounts later would not have these attributes, so it must not propagate.
	attributes := &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV, Propagation: unix.MS_PRIVATE}
	if readOnly {
		attributes.Attr_set |= unix.MOUNT_ATTR_RDONLY
	}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, attributes); err != nil {
		return os.NewSyscallError("mount_setattr", err)
	}
	return attach(tree, target)
}

// openBeneath opens a path inside root, and optionally creates it as a directory. Apps can plant symlinks at any time,
// also in root itself if it is inside another external share. Root must therefore contain none, and those in subPath must
// stay inside root.
func openBeneath(root, subPath string, create bool) (int, error) {
	parent, err := openPath(unix.AT_FDCWD, root, unix.RESOLVE_NO_SYMLINKS)
	switch {
	case errors.Is(err, unix.ELOOP):
		return 0, errors.New("the path contains a symbolic link: use its target instead")
	case err != nil || subPath == "":
		return parent, err
	}
	defer unix.Close(parent)
	const beneath = unix.RESOLVE_BENEATH | unix.RESOLVE_NO_MAGICLINKS
	fd, err := openPath(parent, subPath, beneath)
	if create && errors.Is(err, unix.ENOENT) {
		if err := mkdirAll(parent, subPath); err != nil {
			return 0, err
		}
		fd, err = openPath(parent, subPath, beneath)
	}
	switch {
	case errors.Is(err, unix.EXDEV):
		return 0, fmt.Errorf("a symbolic link in %s leads out of the share", subPath)
	case err != nil:
		return 0, fmt.Errorf("open %s: %w", subPath, err)
	}
	return fd, nil
}

func mkdirAll(dir int, name string) error {
	root, err := os.OpenRoot(fmt.Sprintf("/proc/self/fd/%d", dir))
	if err != nil {
		return err
	}
	defer root.Close()
	return root.MkdirAll(name, 0o755)
}

// openPath first assumes a directory, because only that triggers an automount.
func openPath(dir int, name string, resolve uint64) (int, error) {
	fd, err := unix.Openat2(dir, name, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC | unix.O_DIRECTORY, Resolve: resolve})
	if errors.Is(err, unix.ENOTDIR) {
		return unix.Openat2(dir, name, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: resolve})
	}
	return fd, err
}

// attach creates a mount point that suits a detached mount, and moves the mount there.
func attach(tree int, target string) error {
	var about unix.Statx_t
	err := unix.Statx(tree, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &about)
	switch {
	case err != nil:
		err = os.NewSyscallError("statx", err)
	case about.Mode&unix.S_IFMT == unix.S_IFDIR:
		err = os.Mkdir(target, 0o700)
	default:
		err = os.WriteFile(target, nil, 0o600)
	}
	if err != nil {
		return err
	}
	return moveMount(tree, target)
}

func moveMount(tree int, target string) error {
	return os.NewSyscallError("move_mount", unix.MoveMount(tree, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH))
}
