package guestinit

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strconv"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/image/guestinit/emptyfs"
	"github.com/argon-cluster/argon/internal/image/guestinit/initconfig"
)

// mountVolumes mounts, in order, the disks that follow the boot disk. It reads drivers and file
// system templates from initramfs. If the image lacks a mount point, mountVolumes creates it with
// runAs as its owner.
func mountVolumes(mounts []initconfig.Mount, runAs *user.ExecUser, initramfs *os.Root) error {
	for i, m := range mounts {
		if err := ensureDir(m.Path, runAs); err != nil {
			return err
		}
		if err := mountVolume(fmt.Sprintf("/dev/vd%c", 'b'+i), m, initramfs); err != nil {
			return fmt.Errorf("mount volume at %s: %w", m.Path, err)
		}
	}
	return nil
}

// ensureDir creates dir, owned by runAs, if it does not exist.
func ensureDir(dir string, runAs *user.ExecUser) error {
	if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return errors.Join(os.MkdirAll(dir, 0o755), os.Chown(dir, runAs.Uid, runAs.Gid))
}

func mountVolume(device string, m initconfig.Mount, initramfs *os.Root) error {
	if err := awaitFile(device); err != nil {
		return err
	}
	kind, blank, err := fileSystemOn(device)
	if err != nil {
		return err
	}
	if blank {
		kind = cmp.Or(m.FileSystem, "ext4")
		if err := formatDisk(device, kind, initramfs); err != nil {
			return fmt.Errorf("create file system: %w", err)
		}
	}
	flags, options := uintptr(0), "discard"
	if m.ReadOnly {
		flags = unix.MS_RDONLY
	}
	if kind == "xfs" {
		if err := loadDrivers(initramfs, initconfig.XFSDrivers); err != nil {
			return err
		}
		options = "discard,nouuid" // clones share a UUID
	}
	hidden, err := os.OpenRoot(m.Path)
	if err != nil {
		return err
	}
	defer hidden.Close()
	if err := unix.Mount(device, m.Path, kind, flags, options); err != nil {
		return fmt.Errorf("mount as %s: %w", kind, err)
	}
	v := filetree.Volume{Dir: m.Path, SubPath: m.SubPath, NoCopy: m.NoCopy, Image: hidden}
	prepare := prepareVolume
	if m.ReadOnly {
		prepare = prepareReadOnlyVolume
	}
	if err := prepare(device, kind, v); err != nil || m.SubPath == "" {
		return err
	}
	return mountSubPath(v)
}

// prepareVolume grows a volume's file system, and seeds it if it is empty.
func prepareVolume(device, kind string, v filetree.Volume) error {
	grow := growExt4
	if kind == "xfs" {
		grow = growXFS
	}
	if err := grow(device, v.Dir); err != nil {
		return err
	}
	return v.Prepare()
}

// prepareReadOnlyVolume makes a new volume writable while it is being prepared.
func prepareReadOnlyVolume(device, kind string, v filetree.Volume) error {
	if isNew, err := v.IsNew(); err != nil || !isNew {
		return err
	}
	if err := unix.Mount("", v.Dir, "", unix.MS_REMOUNT, ""); err != nil {
		return fmt.Errorf("remount read-write: %w", err)
	}
	return errors.Join(prepareVolume(device, kind, v), unix.Mount("", v.Dir, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
}

// mountSubPath replaces the mount of a volume's root with a mount of its sub-path.
func mountSubPath(v filetree.Volume) error {
	dir, err := v.Open()
	if err != nil {
		return err
	}
	defer dir.Close()
	tree, err := unix.OpenTree(int(dir.Fd()), "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
	if err == nil {
		defer unix.Close(tree)
		err = unix.Unmount(v.Dir, unix.MNT_DETACH)
	}
	if err == nil {
		err = unix.MoveMount(tree, "", unix.AT_FDCWD, v.Dir, unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_SYMLINKS)
	}
	if err != nil {
		return fmt.Errorf("mount sub-path %s: %w", v.SubPath, err)
	}
	return nil
}

// fileSystemOn returns the file system type of a disk, or reports that the disk is blank.
func fileSystemOn(device string) (kind string, blank bool, err error) {
	f, err := os.Open(device)
	if err != nil {
		return "", false, err
	}
	defer f.Close()
	if blank, err = emptyfs.Blank(f); blank || err != nil {
		return "", blank, err
	}
	magic := make([]byte, 4)
	if _, err := f.ReadAt(magic, 0); err != nil {
		return "", false, err
	}
	if string(magic) == "XFSB" {
		return "xfs", false, nil
	}
	return "ext4", false, nil
}

// formatDisk formats a blank disk by writing a file system template to it. It uses the largest
// template that fits on the disk.
func formatDisk(device, kind string, initramfs *os.Root) error {
	sectors, err := sizeOf(device)
	if err != nil {
		return err
	}
	dir := path.Join(initconfig.EmptyFilesystems, kind)
	packs, err := fs.ReadDir(initramfs.FS(), dir)
	if err != nil {
		return fmt.Errorf("cannot format the volume: the server that built this machine's image had no mkfs.%s: %w", kind, err)
	}
	best, name := int64(0), ""
	for _, p := range packs {
		if size, err := strconv.ParseInt(p.Name(), 10, 64); err == nil && size > best && size <= sectors*sector {
			best, name = size, p.Name()
		}
	}
	if name == "" {
		return fmt.Errorf("the volume is too small for %s", kind)
	}
	pack, err := fs.ReadFile(initramfs.FS(), path.Join(dir, name))
	if err != nil {
		return err
	}
	f, err := os.OpenFile(device, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(emptyfs.Unpack(pack, f), f.Close())
}

// memoryFilesDir is the tmpfs directory for files that must not be written to disk.
const memoryFilesDir = "/run/argon-files"

// mountFiles bind-mounts files at the paths where the app expects them. They are kept in memory.
func mountFiles(files []initconfig.File, runAs *user.ExecUser) error {
	if err := os.MkdirAll(memoryFilesDir, 0o700); err != nil {
		return err
	}
	for i, f := range files {
		at := filepath.Join(memoryFilesDir, strconv.Itoa(i))
		uid, gid := cmp.Or(f.UID, new(uint32(runAs.Uid))), cmp.Or(f.GID, new(uint32(runAs.Gid)))
		if err := errors.Join(os.WriteFile(at, f.Data, 0o400), os.Chown(at, int(*uid), int(*gid)),
			os.Chmod(at, cmp.Or(f.Mode, 0o400))); err != nil {
			return err
		}
		target, err := openMountTarget(f.Path)
		if err == nil {
			err = errors.Join(target.Close(), unix.Mount(at, f.Path, "", unix.MS_BIND, ""))
		}
		if err != nil {
			return fmt.Errorf("mount file %s: %w", f.Path, err)
		}
	}
	return nil
}

// openMountTarget opens the target of a file bind mount, creating it if necessary.
func openMountTarget(path string) (*os.File, error) {
	if f, err := os.Open(path); !errors.Is(err, os.ErrNotExist) {
		return f, err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}
	return os.OpenFile(path, os.O_CREATE|os.O_RDONLY, 0o600)
}
