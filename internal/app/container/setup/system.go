package setup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/cgroup"
)

// This file sets up the shim's private namespaces, in which the container is created. They are
// released when the shim exits for any reason.

// These directories are under runc.Dir.
const (
	sysfsDir      = runc.Dir + "/sys"
	mountsDir     = runc.Dir + "/mounts"
	filesDir      = runc.Dir + "/files"
	ownCgroupsDir = runc.Dir + "/cgroups"
	devicesDir    = runc.Dir + "/devices"
	tmpfsDir      = runc.Dir + "/tmpfs"
	imageDir      = runc.Dir + "/image"
	layerDir      = runc.Dir + "/layer"
	upperDir      = layerDir + "/upper"
	workDir       = layerDir + "/work"
)

// cgroupDir is the standard cgroup mount point.
const cgroupDir = "/sys/fs/cgroup"

// The first set of mount flags disables devices and setuid programs. The second set also disables
// all execution.
const (
	noSuidDev     = unix.MS_NOSUID | unix.MS_NODEV
	noSuidDevExec = noSuidDev | unix.MS_NOEXEC
)

// setupNamespaces gives the shim its own view of processes, network and mounts. delegated is the cgroup subtree of a
// system container, or nil.
func setupNamespaces(delegated *os.File) error {
	// Unmounts on the host must propagate here, or their file systems would stay busy.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("set mount propagation to slave: %w", err)
	}
	groups, err := cloneCgroupMount()
	if err != nil {
		return fmt.Errorf("find cgroup mount: %w", err)
	}
	defer unix.Close(groups)
	if err := mountNew("tmpfs", runc.Dir, noSuidDev); err != nil {
		return err
	}
	if err := placeOwnCgroups(delegated); err != nil {
		return fmt.Errorf("mount the container's cgroups: %w", err)
	}
	for _, m := range []struct {
		kind, at string
		flags    uintptr
	}{
		{"proc", "/proc", noSuidDevExec},
		{"sysfs", "/sys", noSuidDevExec},
		{"tmpfs", runc.Root, noSuidDev},
		{"sysfs", sysfsDir, noSuidDevExec},
		{"tmpfs", mountsDir, noSuidDev},
		{"tmpfs", filesDir, noSuidDev},
	} {
		if err := mountNew(m.kind, m.at, m.flags); err != nil {
			return err
		}
	}
	if err := moveMount(groups, cgroupDir, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}); err != nil {
		return fmt.Errorf("mount cgroups: %w", err)
	}
	return setupLoopback()
}

// mountNew mounts a new kernel file system that all users may traverse.
func mountNew(kind, at string, flags uintptr) error {
	data := ""
	if kind == "tmpfs" {
		data = "mode=755"
	}
	err := os.Mkdir(at, 0o755)
	if err == nil || errors.Is(err, os.ErrExist) {
		err = unix.Mount(kind, at, kind, flags, data)
	}
	if err != nil {
		return fmt.Errorf("mount %s: %w", at, err)
	}
	return nil
}

// moveMount applies attributes to a detached mount and attaches it at a path.
func moveMount(tree int, at string, attributes *unix.MountAttr) error {
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, attributes); err != nil {
		return err
	}
	return unix.MoveMount(tree, "", unix.AT_FDCWD, at, unix.MOVE_MOUNT_F_EMPTY_PATH)
}

// cloneCgroupMount returns a detached clone of the host's cgroup v2 mount. It clones the mount
// because mounting cgroup v2 again would change the host's mount options. The caller attaches the
// clone read-only, so that runc leaves the container in the shim's cgroup.
func cloneCgroupMount() (tree int, err error) {
	for _, path := range []string{cgroupDir, cgroupDir + "/unified"} {
		var about unix.Statfs_t
		if unix.Statfs(path, &about) == nil && about.Type == unix.CGROUP2_SUPER_MAGIC {
			return unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		}
	}
	return -1, fmt.Errorf("cgroup v2 is not mounted; mount cgroup2 at %s/unified", cgroupDir)
}

// placeOwnCgroups stages the container's /sys/fs/cgroup, where language runtimes look up their
// memory and CPU limits. The host's /sys must still be visible.
func placeOwnCgroups(delegated *os.File) error {
	if delegated != nil {
		if err := os.Mkdir(ownCgroupsDir, 0o755); err != nil {
			return err
		}
		return bind(delegated.Name(), ownCgroupsDir, unix.MOUNT_ATTR_NOEXEC, nil)
	}
	const flags = unix.MOUNT_ATTR_RDONLY | unix.MOUNT_ATTR_NOEXEC
	dirs, err := cgroup.OwnView()
	if err != nil {
		return err
	}
	for name, source := range dirs {
		at := filepath.Join(ownCgroupsDir, name)
		if err := os.MkdirAll(at, 0o755); err != nil {
			return err
		}
		if err := bind(source, at, flags, nil); err != nil {
			return err
		}
	}
	if err := unix.Mount(ownCgroupsDir, ownCgroupsDir, "", unix.MS_BIND|unix.MS_REC, ""); err != nil {
		return err
	}
	return unix.MountSetattr(unix.AT_FDCWD, ownCgroupsDir, 0, &unix.MountAttr{Attr_set: flags})
}

// setupLoopback brings up the loopback interface.
func setupLoopback() error {
	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(lo)
	}
	if err != nil {
		return fmt.Errorf("bring up loopback: %w", err)
	}
	return nil
}
