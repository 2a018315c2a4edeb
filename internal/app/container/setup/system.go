package setup

import (
	"errors"
	"fmt"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/runc"
)

// This file sets up the shim's private namespaces, in which the container is created. They are
// released when the shim exits for any reason.

// These directories are under runc.Dir.
const (
	sysfsDir  = runc.Dir + "/sys"
	mountsDir = runc.Dir + "/mounts"
	filesDir  = runc.Dir + "/files"
	imageDir  = runc.Dir + "/image"
	layerDir  = runc.Dir + "/layer"
	upperDir  = layerDir + "/upper"
	workDir   = layerDir + "/work"
)

// cgroupDir is the standard cgroup mount point.
const cgroupDir = "/sys/fs/cgroup"

// The first set of mount flags disables devices and setuid programs. The second set also disables
// all execution.
const (
	noSuidDev     = unix.MS_NOSUID | unix.MS_NODEV
	noSuidDevExec = noSuidDev | unix.MS_NOEXEC
)

// setupNamespaces gives the shim its own view of processes, network and mounts.
func setupNamespaces() error {
	// Unmounts on the host must propagate here, or their file systems would stay busy.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("set mount propagation to slave: %w", err)
	}
	groups, err := cloneCgroupMount()
	if err != nil {
		return fmt.Errorf("find cgroup mount: %w", err)
	}
	defer unix.Close(groups)
	for _, m := range []struct {
		kind, at string
		flags    uintptr
	}{
		{"proc", "/proc", noSuidDevExec},
		{"sysfs", "/sys", noSuidDevExec},
		{"tmpfs", runc.Dir, noSuidDev},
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
	return setupNetwork()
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

// setupNetwork configures the shim's network namespace as programs expect: loopback is up, and any
// user may ping and listen on any port.
func setupNetwork() error {
	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(lo)
	}
	if err != nil {
		return fmt.Errorf("bring up loopback: %w", err)
	}
	for name, value := range map[string]string{
		"ip_unprivileged_port_start": "0", "ping_group_range": "0 2147483647",
	} {
		if err := os.WriteFile("/proc/sys/net/ipv4/"+name, []byte(value), 0); err != nil {
			return fmt.Errorf("set network sysctl: %w", err)
		}
	}
	return nil
}
