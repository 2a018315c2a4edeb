package disk

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/udev"
)

// MountScratch mounts a new, empty file system of the given size in bytes. The "at" argument is the
// mount point. The file system is backed by a sparse, unlinked file in dir. It therefore uses only
// the space that is written, and the kernel frees that space when the last mount is gone. The
// content does not survive a crash.
func MountScratch(dir, at string, size int64) error {
	f, err := os.CreateTemp(dir, udev.Untrusted)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := errors.Join(os.Remove(f.Name()), f.Truncate(size)); err != nil {
		return err
	}
	file := fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd())
	err = run("mkfs.ext4", []string{
		"-q", "-F", "-b", "4096", "-i", "8192", "-m", "0",
		"-O", "^has_journal,^resize_inode,sparse_super2", "-E", "nodiscard,lazy_itable_init=1,num_backup_sb=0", file,
	})
	if err != nil {
		return err
	}
	device, err := attach(file)
	if err != nil {
		return err
	}
	defer device.Close()
	const options = "errors=remount-ro,discard,nobarrier,noinit_itable"
	if err := unix.Mount(device.Name(), at, "ext4", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOATIME, options); err != nil {
		return fmt.Errorf("mount %s: %w", device.Name(), err)
	}
	return nil
}
