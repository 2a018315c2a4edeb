package setup

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/disk"
	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/filetree"
)

// This file mounts a container's root file system, and ID-maps host files to the container's users.

const userNamespaceFile = runc.Dir + "/userns"

// openUserNamespace returns a user namespace for ID-mapped mounts, which make host files appear to
// be owned by the container's users. Unless it has the host's IDs, the container also joins that namespace.
func (k *creator) openUserNamespace() (*os.File, error) {
	if !k.ownsNetwork {
		return k.users.NewUserNamespace()
	}
	network, err := os.Open("/proc/self/ns/net")
	if err != nil {
		return nil, err
	}
	defer network.Close()
	fd, err := unix.IoctlRetInt(int(network.Fd()), unix.NS_GET_USERNS)
	if err != nil {
		return nil, fmt.Errorf("get the owner of the network namespace: %w", err)
	}
	return os.NewFile(uintptr(fd), "user namespace"), nil
}

// mountUserNamespace makes a user namespace available to runc at userNamespaceFile. A path in /proc
// would not work: runc 1.1.15 takes any path under /proc/PID for the namespace of that process.
func mountUserNamespace(ns *os.File) error {
	if err := os.WriteFile(userNamespaceFile, nil, 0o600); err != nil {
		return fmt.Errorf("create the mount point of the user namespace: %w", err)
	}
	if err := unix.Mount(filetree.PathOf(ns), userNamespaceFile, "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("mount the user namespace: %w", err)
	}
	return nil
}

// errNotMapped indicates that a file system does not support ID-mapped mounts.
var errNotMapped = errors.New("file system does not support ID-mapped mounts (use Linux 5.19 or later with ext4, XFS or Btrfs)")

// bind bind-mounts a file or directory at target. If ns is not nil, the mount is ID-mapped, so the
// IDs on disk refer to the container's users.
func bind(source, target string, flags uint64, ns *os.File) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return fmt.Errorf("mount %s: %w", source, err)
	}
	defer unix.Close(tree)
	attributes := &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV | flags}
	if ns != nil {
		attributes.Attr_set |= unix.MOUNT_ATTR_IDMAP
		attributes.Userns_fd = uint64(ns.Fd())
	}
	err = moveMount(tree, target, attributes)
	if ns != nil && errors.Is(err, unix.EINVAL) {
		err = errNotMapped
	}
	if err != nil {
		return fmt.Errorf("mount %s: %w", source, err)
	}
	return nil
}

// mountLayer creates the container's empty writable overlay layer, of size bytes, and mounts it at
// layerDir. Its data is stored in dir. The layer is not ID-mapped: its files belong to the host
// user IDs that are reserved for the container.
func mountLayer(u runc.Users, dir string, size int64) error {
	if err := os.Mkdir(layerDir, 0o755); err != nil {
		return err
	}
	if err := disk.MountScratch(dir, layerDir, size); err != nil {
		return err
	}
	return errors.Join(os.Mkdir(upperDir, 0o755), os.Mkdir(workDir, 0o755), os.Chown(upperDir, int(u.First), int(u.First)))
}

// mountImage mounts an overlay of the image and a new writable layer at runc.Root.
func (k *creator) mountImage(dir string, ns *os.File) error {
	if err := mountLayer(k.users, dir, k.spec.LayerBytes); err != nil {
		return fmt.Errorf("create the writable layer: %w", err)
	}
	if err := os.Mkdir(imageDir, 0o755); err != nil {
		return err
	}
	if err := bind(k.spec.Root, imageDir, 0, ns); err != nil {
		return err
	}
	// The layer is discarded with the container, so it need not be synced to disk (volatile). With nfs_export=off, an
	// NFS client cannot forge a file handle for the root file system of a file server's container.
	const options = "volatile,nfs_export=off,lowerdir=" + imageDir + ",upperdir=" + upperDir + ",workdir=" + workDir
	if err := unix.Mount("overlay", runc.Root, "overlay", unix.MS_NODEV, options); err != nil {
		return fmt.Errorf("mount image overlay: %w", err)
	}
	return nil
}
