package setup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/filetool"
	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/host/runopts"
)

// This file applies the runtime options that precede the container's creation.

// placeTmpfs mounts the container's tmpfs file systems at staging paths. runc could create them, but
// release 1.1.5 ignores their mode if the image has the directory.
func (k *creator) placeTmpfs() (placed []container.Mount, err error) {
	for i, t := range k.spec.Tmpfs {
		at := filepath.Join(tmpfsDir, strconv.Itoa(i))
		if err := k.mountTmpfs(t, at); err != nil {
			return nil, fmt.Errorf("mount tmpfs at %s: %w", t.Path, err)
		}
		placed = append(placed, container.Mount{Source: at, Target: t.Path})
	}
	return placed, nil
}

func (k *creator) mountTmpfs(t runopts.Tmpfs, at string) error {
	mode, err := tmpfsMode(runc.Root, t)
	if err != nil {
		return err
	}
	data := fmt.Sprintf("mode=%o,uid=%d,gid=%d", mode, k.users.HostID(t.UID), k.users.HostID(t.GID))
	if t.Bytes != 0 {
		data += fmt.Sprintf(",size=%d", t.Bytes)
	}
	var flags uintptr = noSuidDevExec
	if t.Exec {
		flags = noSuidDev
	}
	if err := os.MkdirAll(at, 0o755); err != nil {
		return err
	}
	return unix.Mount("tmpfs", at, "tmpfs", flags, data)
}

// tmpfsMode returns the permissions of a tmpfs in the image at root.
func tmpfsMode(root string, t runopts.Tmpfs) (uint32, error) {
	if t.Mode != "" {
		return runopts.ParseMode(t.Mode, 0o7777)
	}
	target, err := (&mountTable{root: root}).resolve(t.Path)
	if err != nil {
		return 0, err
	}
	var about unix.Stat_t
	if filetree.Within(target, "/dev") || reserved(target) || unix.Lstat(filepath.Join(root, target), &about) != nil {
		return 0o1777, nil
	}
	return about.Mode & 0o7777, nil
}

// addInit makes the host's catatonit, a static executable, the container's first process.
func (k *creator) addInit(b *specs.Spec) error {
	if !k.spec.Init {
		return nil
	}
	program, err := exec.LookPath("catatonit")
	if err != nil {
		return errors.New("the init option needs catatonit, which was not found on the server: install it (Debian: catatonit)")
	}
	const target = "/dev/init"
	b.Process.Args = append([]string{target, "--"}, b.Process.Args...)
	return addProgram(b, program, target)
}

// addFileTool gives the container this executable. A file server does not get it, because its capabilities would open
// every file on the executable's file system.
func (k *creator) addFileTool(b *specs.Spec) error {
	self, err := os.Executable()
	if err != nil || k.spec.FileServer {
		return err
	}
	return addProgram(b, self, filetool.Path)
}

// addProgram mounts a static executable of the host read-only in the container.
func addProgram(b *specs.Spec, program, target string) error {
	staged := filepath.Join(runc.Dir, filepath.Base(target))
	if err := os.WriteFile(staged, nil, 0o600); err != nil {
		return err
	}
	b.Mounts = append(b.Mounts, mount(target, "bind", staged, "bind"))
	return bind(program, staged, unix.MOUNT_ATTR_RDONLY, nil)
}

func (k *creator) addRlimits(b *specs.Spec) error {
	limits, warnings, err := runc.Rlimits(k.spec.PidsLimit, &k.spec.Options)
	b.Process.Rlimits, k.warnings = limits, append(k.warnings, warnings...)
	return err
}

// addDevices gives the container its own copies of the host's device nodes. The originals belong to
// users that do not exist in the container, so even its root could not open them.
func (k *creator) addDevices(b *specs.Spec) error {
	if len(k.spec.Devices) == 0 {
		return nil
	}
	if err := mountNew("tmpfs", devicesDir, unix.MS_NOSUID|unix.MS_NOEXEC); err != nil {
		return err
	}
	for _, d := range k.spec.Devices {
		nodes, err := deviceNodes(d)
		if err != nil {
			return fmt.Errorf("find device %s on the server: %w", d.HostPath, err)
		}
		for _, node := range nodes {
			at := filepath.Join(devicesDir, strconv.Itoa(len(b.Mounts)))
			if err := k.copyDevice(node, at); err != nil {
				return fmt.Errorf("create device %s: %w", node.Path, err)
			}
			b.Mounts = append(b.Mounts, mount(node.Path, "bind", at, "bind"))
		}
	}
	return nil
}

// deviceNodes expands a device that may be a symlink or a directory.
func deviceNodes(d runopts.Device) (nodes []runopts.Device, err error) {
	top, err := filepath.EvalSymlinks(d.HostPath)
	if err != nil {
		return nil, err
	}
	err = filepath.WalkDir(top, func(name string, e fs.DirEntry, err error) error {
		if err == nil && e.Type()&fs.ModeDevice != 0 {
			nodes = append(nodes, runopts.Device{
				HostPath: name, Path: filepath.Join(d.Path, strings.TrimPrefix(name, top)), ReadOnly: d.ReadOnly,
			})
		}
		return err
	})
	if err == nil && len(nodes) == 0 {
		err = errors.New("not a device node or a directory of device nodes")
	}
	return nodes, err
}

// copyDevice creates a node with the original's mode and numeric owner. A read-only node instead
// belongs to the host's root, so that the container can neither change nor override its mode.
func (k *creator) copyDevice(d runopts.Device, at string) error {
	var about unix.Stat_t
	if err := unix.Stat(d.HostPath, &about); err != nil {
		return err
	}
	if err := unix.Mknod(at, about.Mode&unix.S_IFMT, int(about.Rdev)); err != nil {
		return err
	}
	if d.ReadOnly {
		return unix.Chmod(at, 0o444)
	}
	return errors.Join(unix.Chown(at, k.users.HostID(about.Uid), k.users.HostID(about.Gid)), unix.Chmod(at, about.Mode&0o777))
}
