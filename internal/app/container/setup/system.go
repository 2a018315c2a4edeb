package setup

import (
	"errors"
	"fmt"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/runc"
)

// This file: the keeper's own view of the system, in which the container is made. All of it goes
// with the keeper, however that ends.

// Where things are in runc.Place.
const (
	sysfsDir  = runc.Place + "/sys"
	mountsDir = runc.Place + "/mounts"
	filesDir  = runc.Place + "/files"
	imageDir  = runc.Place + "/image"
	layerDir  = runc.Place + "/layer"
	upperDir  = layerDir + "/upper"
	workDir   = layerDir + "/work"
)

// groupsDir is where every program looks for control groups.
const groupsDir = "/sys/fs/cgroup"

// Flags of what has neither programs nor devices.
const (
	plain = unix.MS_NOSUID | unix.MS_NODEV
	quiet = plain | unix.MS_NOEXEC
)

// ownSystem gives the keeper its own view of processes, network and mounts.
func ownSystem() error {
	// What the host unmounts is unmounted here, too, or it would stay in use.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("keeping mounts apart from the host's: %w", err)
	}
	groups, err := hostGroups()
	if err != nil {
		return fmt.Errorf("finding the control groups: %w", err)
	}
	defer unix.Close(groups)
	for _, m := range []struct {
		kind, at string
		flags    uintptr
	}{
		{"proc", "/proc", quiet},
		{"sysfs", "/sys", quiet},
		{"tmpfs", runc.Place, plain},
		{"tmpfs", runc.Root, plain},
		{"sysfs", sysfsDir, quiet},
		{"tmpfs", mountsDir, plain},
		{"tmpfs", filesDir, plain},
	} {
		if err := mountNew(m.kind, m.at, m.flags); err != nil {
			return err
		}
	}
	if err := moveMount(groups, groupsDir, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}); err != nil {
		return fmt.Errorf("mounting the control groups: %w", err)
	}
	return ownNetwork()
}

// mountNew mounts a new file system of the kernel's, open to all who go through.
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
		return fmt.Errorf("mounting %s: %w", at, err)
	}
	return nil
}

// moveMount puts a mount that is nowhere yet in its place.
func moveMount(tree int, at string, attributes *unix.MountAttr) error {
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, attributes); err != nil {
		return err
	}
	return unix.MoveMount(tree, "", unix.AT_FDCWD, at, unix.MOVE_MOUNT_F_EMPTY_PATH)
}

// hostGroups is the host's mount of control groups, version 2, for nobody to change: runc
// then leaves the container in its keeper's. A new mount would change the host's options.
func hostGroups() (tree int, err error) {
	for _, path := range []string{groupsDir, groupsDir + "/unified"} {
		var about unix.Statfs_t
		if unix.Statfs(path, &about) == nil && about.Type == unix.CGROUP2_SUPER_MAGIC {
			return unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		}
	}
	return -1, fmt.Errorf("there are none of version 2: mount them (cgroup2) at %s/unified", groupsDir)
}

// ownNetwork makes the keeper's network what programs expect: loopback works, and anybody
// may listen on any port and ping.
func ownNetwork() error {
	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(lo)
	}
	if err != nil {
		return fmt.Errorf("setting up loopback: %w", err)
	}
	for name, value := range map[string]string{
		"ip_unprivileged_port_start": "0", "ping_group_range": "0 2147483647",
	} {
		if err := os.WriteFile("/proc/sys/net/ipv4/"+name, []byte(value), 0); err != nil {
			return fmt.Errorf("opening ports to the container: %w", err)
		}
	}
	return nil
}
