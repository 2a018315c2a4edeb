package setup

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/disk"
	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/host/nbddevice"
)

// This file mounts a container's host directories and volumes.

// mounts holds a container's mounts, staged where runc can bind them.
type mounts struct {
	placed []container.Mount
	// shares holds the mounts of shares. They stay mounted until the shim's mount namespace is released.
	shares []container.Mount
	disks  []*disk.Disk
	// rootIsVolume is set if one of the disks is mounted at runc.Root.
	rootIsVolume bool
	// roots maps the source of each disk to the mount point of its file system.
	roots map[string]string
	cephClients
}

// prepareVolumes opens the I/O cgroup and the kernel's NBD driver, if the container has volumes.
// The host's /sys must still be visible.
func (k *creator) prepareVolumes() (err error) {
	if !slices.ContainsFunc(k.spec.Mounts, func(m container.Mount) bool {
		about, err := os.Stat(m.Source)
		return err == nil && about.Mode()&os.ModeSocket != 0
	}) {
		return nil
	}
	if owner := os.Getenv(cgroup.DevicesVariable); owner != "" {
		if k.devices, err = nbddevice.Open(owner); err != nil && !errors.Is(err, os.ErrNotExist) {
			fmt.Fprintln(k.log, "kernel NBD is unavailable:", err)
		}
	}
	k.ioGroup, err = cgroup.OpenIOGroup(os.Getenv(cgroup.IOVariable))
	return err
}

// placeMounts mounts the container's directories and volumes at staging paths from which runc can
// bind them. It blocks until the volumes are being served.
func (k *creator) placeMounts(all *mounts, ns *os.File) error {
	if k.spec.FileServer {
		ns = nil // a share stores the user IDs of its clients, which can exceed the mapped range
	}
	for i, m := range k.spec.Mounts {
		if err := k.place(all, m, filepath.Join(mountsDir, strconv.Itoa(i)), ns); err != nil {
			return fmt.Errorf("prepare mount at %s: %w", m.Target, err)
		}
	}
	return k.placeShares(all)
}

func (k *creator) place(all *mounts, m container.Mount, at string, ns *os.File) error {
	source := m.Source
	about, err := os.Stat(source)
	if err != nil {
		return err
	}
	var flags uint64
	if about.Mode()&(os.ModeSocket|os.ModeDevice) != 0 {
		if k.spec.FileServer { // A file server runs as the host's root user. NFS clients resolve symlinks themselves.
			flags = unix.MOUNT_ATTR_NOSYMFOLLOW
		}
		if source, err = k.mountVolume(all, m, at+".disk"); err != nil {
			return err
		}
		dir, err := k.openVolume(source, m)
		if err != nil {
			return err
		}
		defer dir.Close()
		source = filetree.PathOf(dir)
		if about, err = dir.Stat(); err != nil {
			return err
		}
	}
	if about.Mode().IsRegular() {
		err = os.WriteFile(at, nil, 0o600)
	} else {
		err = os.Mkdir(at, 0o700)
	}
	if err != nil {
		return err
	}
	if m.ReadOnly {
		flags |= unix.MOUNT_ATTR_RDONLY
	}
	if err = bind(source, at, flags, ns); errors.Is(err, errNotMapped) {
		err = bind(source, at, flags, nil)
	}
	all.placed = append(all.placed, container.Mount{Source: at, Target: m.Target})
	return err
}

// mountVolume returns the root of a volume's file system. The first call for a volume mounts the file system
// at the given path, because a second mount through another block device would corrupt it.
func (k *creator) mountVolume(all *mounts, m container.Mount, at string) (root string, err error) {
	if root, ok := all.roots[m.Source]; ok {
		return root, nil
	}
	uses := slices.DeleteFunc(slices.Clone(k.spec.Mounts), func(o container.Mount) bool { return o.Source != m.Source })
	writable := slices.ContainsFunc(uses, func(use container.Mount) bool { return !use.ReadOnly })
	d, err := disk.Mount(disk.Options{
		Source: m.Source, Serve: append([]string{"/proc/self/exe"}, k.serve...), Devices: k.devices, IOGroup: k.ioGroup,
		At: at, ReadOnly: !writable, FileSystem: m.FileSystem, SyncMetadata: k.spec.FileServer, Log: k.log,
		OnFormat: func(dir string) error { return k.initVolume(dir, uses) },
	})
	if err != nil {
		return "", err
	}
	all.disks, all.roots[m.Source] = append(all.disks, d), at
	return at, nil
}

// devices returns the block devices of the volumes, for a file server. Ganesha puts a file system ID
// in every file handle. It uses the file system's UUID if it can read the device, and otherwise the
// device number, which would make all handles stale after a failover.
func (m *mounts) devices() (list []specs.LinuxDevice, err error) {
	for _, d := range m.disks {
		var about unix.Stat_t
		if err := unix.Stat(d.Device(), &about); err != nil {
			return nil, fmt.Errorf("stat device %s: %w", d.Device(), err)
		}
		mode := os.FileMode(0o400)
		list = append(list, specs.LinuxDevice{
			Path: filepath.Join("/dev", filepath.Base(d.Device())), Type: "b", FileMode: &mode,
			Major: int64(unix.Major(about.Rdev)), Minor: int64(unix.Minor(about.Rdev)),
		})
	}
	return list, nil
}

// close flushes and unmounts the volumes. The container must have exited.
func (m *mounts) close(log io.Writer) {
	defer m.closeShares()
	for _, one := range m.placed {
		_ = unix.Unmount(one.Source, unix.MNT_DETACH)
	}
	if m.rootIsVolume {
		_ = unix.Unmount(runc.Root, unix.MNT_DETACH)
	}
	for _, d := range m.disks {
		if err := d.Close(); err != nil {
			fmt.Fprintln(log, err)
		}
	}
}
