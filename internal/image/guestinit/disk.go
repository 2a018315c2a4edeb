package guestinit

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// kernelMounts lists the kernel's pseudo file systems and the tmpfs mounts.
var kernelMounts = []struct {
	kind, at string
	flags    uintptr
	options  string
}{
	{"proc", "proc", unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC, ""},
	{"sysfs", "sys", unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC, ""},
	{"devtmpfs", "dev", unix.MS_NOSUID, "mode=0755"},
	{"devpts", "dev/pts", unix.MS_NOSUID | unix.MS_NOEXEC, "gid=5,mode=0620,ptmxmode=0666"},
	{"tmpfs", "dev/shm", unix.MS_NOSUID | unix.MS_NODEV, "mode=1777"},
	{"tmpfs", "run", unix.MS_NOSUID | unix.MS_NODEV, "mode=0755"},
	{"cgroup2", "sys/fs/cgroup", unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC, ""},
}

// mountKernel mounts kernelMounts under root.
func mountKernel(root string) error {
	for _, m := range kernelMounts {
		at := filepath.Join(root, m.at)
		if err := os.MkdirAll(at, 0o755); err != nil {
			return err
		}
		if err := unix.Mount(m.kind, at, m.kind, m.flags, m.options); err != nil {
			return fmt.Errorf("mount %s: %w", at, err)
		}
	}
	return nil
}

// enterRoot grows a partition and its file system to fill the disk, and switches to it as the root.
func enterRoot(device string) error {
	if err := awaitFile(device); err != nil {
		return err
	}
	if err := growPartition(strings.TrimSuffix(device, "1")); err != nil {
		return fmt.Errorf("grow partition %s: %w", device, err)
	}
	const root = "/root"
	if err := os.MkdirAll(root, 0o755); err != nil {
		return err
	}
	if err := unix.Mount(device, root, "ext4", 0, "discard"); err != nil {
		return fmt.Errorf("mount root file system: %w", err)
	}
	if err := growExt4(device, root); err != nil {
		return fmt.Errorf("grow root file system: %w", err)
	}
	if err := mountKernel(root); err != nil {
		return err
	}
	if err := errors.Join(os.Chdir(root), unix.Mount(".", "/", "", unix.MS_MOVE, ""), unix.Chroot("."), os.Chdir("/")); err != nil {
		return fmt.Errorf("switch root: %w", err)
	}
	for name, to := range map[string]string{"fd": "", "stdin": "/0", "stdout": "/1", "stderr": "/2"} {
		if err := os.Symlink("/proc/self/fd"+to, "/dev/"+name); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}
	return nil
}

// awaitFile waits for a device node, which appears some time after its driver is loaded.
func awaitFile(path string) error {
	const every, timeout = 10 * time.Millisecond, time.Minute
	for range timeout / every {
		if _, err := os.Stat(path); err == nil {
			return nil
		}
		time.Sleep(every)
	}
	return fmt.Errorf("timed out waiting for %s", path)
}

const sector = 512

// growPartition extends a disk's only partition to the end of the disk.
func growPartition(disk string) error {
	f, err := os.OpenFile(disk, os.O_RDWR|os.O_SYNC, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := sizeOf(disk)
	if err != nil {
		return err
	}
	table := make([]byte, sector)
	if _, err := f.ReadAt(table, 0); err != nil {
		return err
	}
	entry, le := table[0x1be:], binary.LittleEndian
	start, has := int64(le.Uint32(entry[8:])), int64(le.Uint32(entry[12:]))
	wants := min(size-start, 1<<32-1) // the MBR limit
	if wants <= has {
		return nil
	}
	le.PutUint32(entry[12:], uint32(wants))
	if _, err := f.WriteAt(table, 0); err != nil {
		return err
	}
	p := unix.BlkpgPartition{Start: start * sector, Length: wants * sector, Pno: 1}
	arg := unix.BlkpgIoctlArg{Op: unix.BLKPG_RESIZE_PARTITION, Datalen: int32(unsafe.Sizeof(p)), Data: (*byte)(unsafe.Pointer(&p))}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), unix.BLKPG, uintptr(unsafe.Pointer(&arg))); errno != 0 {
		return errno
	}
	return nil
}

// sizeOf returns the size of a device in sectors.
func sizeOf(device string) (int64, error) {
	text, err := os.ReadFile(filepath.Join("/sys/class/block", filepath.Base(device), "size"))
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
}

// resizeFS is EXT4_IOC_RESIZE_FS (https://docs.kernel.org/admin-guide/ext4.html). Its argument is
// the new number of blocks.
const resizeFS = 0x40086610

// growXFS grows a mounted XFS to the size of its device, unless the gain is below minXFSGrowth. It
// preserves the maximum inode percentage (sb_imax_pct).
func growXFS(device, at string) error {
	sectors, err := sizeOf(device)
	if err != nil {
		return err
	}
	super := make([]byte, sector)
	f, err := os.Open(device)
	if err == nil {
		_, err = f.ReadAt(super, 0)
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		return err
	}
	be := binary.BigEndian
	want := struct { // xfs_growfs_data
		blocks     uint64
		maxPercent uint32
	}{uint64(sectors) * sector / uint64(be.Uint32(super[4:])), uint32(super[127])}
	if want.blocks < be.Uint64(super[8:])+minXFSGrowth/uint64(be.Uint32(super[4:])) {
		return nil
	}
	root, err := os.Open(at)
	if err != nil {
		return err
	}
	defer root.Close()
	const growData = 0x4010586e // XFS_IOC_FSGROWFSDATA
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, root.Fd(), growData, uintptr(unsafe.Pointer(&want))); errno != 0 {
		return errno
	}
	return nil
}

// minXFSGrowth is the smallest amount by which XFS can grow, in bytes.
const minXFSGrowth = 16 << 20

// growExt4 grows a mounted ext4 to the size of its device.
func growExt4(device, at string) error {
	sectors, err := sizeOf(device)
	if err != nil {
		return err
	}
	var about unix.Statfs_t
	if err := unix.Statfs(at, &about); err != nil {
		return err
	}
	root, err := os.Open(at)
	if err != nil {
		return err
	}
	defer root.Close()
	blocks := uint64(sectors * sector / about.Bsize)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, root.Fd(), resizeFS, uintptr(unsafe.Pointer(&blocks))); errno != 0 {
		return errno
	}
	return nil
}
