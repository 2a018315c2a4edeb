package setup

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/runc"
)

// This file prepares a system container, whose root file system is a volume.

// mountRootVolume mounts the first volume at runc.Root, and removes it from the spec's mounts. The volume takes the
// place of the image, so its files seed the other volumes.
func (k *creator) mountRootVolume(all *mounts, ns *os.File) error {
	root, err := k.mountVolume(all, k.spec.Mounts[0], filepath.Join(mountsDir, "root.disk"))
	if err != nil {
		return err
	}
	k.spec.Root, k.spec.Mounts = root, k.spec.Mounts[1:]
	if err := bind(root, runc.Root, 0, ns); err != nil {
		return err
	}
	all.rootIsVolume = true
	// The mount is ID-mapped, so a setuid program can only become one of the container's users.
	if err := unix.MountSetattr(unix.AT_FDCWD, runc.Root, 0, &unix.MountAttr{Attr_clr: unix.MOUNT_ATTR_NOSUID}); err != nil {
		return fmt.Errorf("allow setuid programs in the root volume: %w", err)
	}
	return nil
}

// storeInRoot writes a system file to the root volume. A mounted file could not be replaced by the distribution's tools.
// A failure is only a warning, because a container with a full volume must still start.
func (k *creator) storeInRoot(f container.File) {
	if err := storeFile(k.spec.Root, f); err != nil {
		k.warnings = append(k.warnings, fmt.Sprintf("write %s: %v", f.Target, err))
	}
}

func storeFile(dir string, f container.File) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	name := strings.TrimPrefix(f.Target, "/")
	switch old, err := root.Lstat(name); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case f.Target == "/etc/hosts" && old.Size() > 0: // Administrators edit this file.
		return nil
	case old.Mode().IsRegular() && old.Size() == int64(len(f.Data)):
		if data, err := root.ReadFile(name); err != nil || bytes.Equal(data, f.Data) {
			return err
		}
	}
	next := name + ".argon-new"
	_ = root.Remove(next) // It may be a link or a FIFO.
	file, err := root.OpenFile(next, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(f.Data)
	if err := errors.Join(err, file.Chmod(0o644), file.Close()); err != nil {
		return errors.Join(err, root.Remove(next))
	}
	return root.Rename(next, name)
}

// allowSandboxes lets an init system confine its services. The kernel refuses a new mount of /proc while parts of /proc
// are covered. The user namespace still protects those parts, which the container's root could uncover anyway.
func allowSandboxes(b *specs.Spec) {
	b.Linux.MaskedPaths, b.Linux.ReadonlyPaths = nil, nil
	b.Linux.Seccomp.Syscalls = append(b.Linux.Seccomp.Syscalls, specs.LinuxSyscall{Names: []string{"pivot_root"}, Action: specs.ActAllow})
}
