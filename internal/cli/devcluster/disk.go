package devcluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"unsafe"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"
)

// diskPath returns the file that backs the server's file system. With Options.Disk, each server's
// directory is a separate file system, so that tests can fill it or simulate a power loss.

func (s *Server) diskPath() string { return s.Dir + ".disk" }

// bootPath returns the file that holds the simulated boot ID, which the server's processes see
// instead of the kernel's. The ID changes after a power cut.
func (s *Server) bootPath() string { return s.Dir + ".boot" }

// fillerPath returns the file that Fill uses to consume space.
func (s *Server) fillerPath() string { return filepath.Join(s.Dir, "filler") }

// makeDisk creates and mounts the server's file system.
func (s *Server) makeDisk(ctx context.Context, size int64) error {
	if err := format(ctx, s.diskPath(), s.Dir, size); err != nil {
		return err
	}
	return s.reboot()
}

// format creates a file system in a new file and mounts it.
func format(ctx context.Context, disk, dir string, size int64) error {
	f, err := os.OpenFile(disk, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Truncate(size), f.Close()); err != nil {
		return err
	}
	if err := command(ctx, "mkfs.ext4", "-q", "-F", "-m", "0", disk); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return mount(ctx, disk, dir)
}

// reboot generates a new simulated boot ID for the server.
func (s *Server) reboot() error {
	// Overwrite the boot ID file in place instead of replacing it. The file is bind-mounted in
	// mount namespaces that may still have processes.
	return os.WriteFile(s.bootPath(), []byte(uuid.NewString()+"\n"), 0o600)
}

// eachDisk calls do for the server's own disk and its catalog disk, if it has them.
func (s *Server) eachDisk(do func(disk, dir string) error) error {
	var err error
	if s.cluster.state.Disk > 0 {
		err = do(s.diskPath(), s.Dir)
	}
	if s.cluster.state.CatalogDisk {
		err = errors.Join(err, do(s.catalogDiskPath(), s.catalogMount()))
	}
	return err
}

func (s *Server) mount(ctx context.Context) error {
	return s.eachDisk(func(disk, dir string) error { return mount(ctx, disk, dir) })
}

func (s *Server) unmount(ctx context.Context) error {
	return s.eachDisk(func(disk, dir string) error { return unmount(ctx, disk, dir) })
}

func mount(ctx context.Context, disk, dir string) error {
	return command(ctx, "mount", "-o", "loop", disk, dir)
}

// Unmount unmounts dir. While the file system is busy, it retries until ctx is done.
//
// A file system can be busy briefly after its last user has closed its files: a child process
// that another goroutine has forked holds a copy of every file descriptor until it calls exec.
func Unmount(ctx context.Context, dir string) error {
	err := unix.Unmount(dir, 0)
	for errors.Is(err, unix.EBUSY) && pause(ctx) == nil {
		err = unix.Unmount(dir, 0)
	}
	if err != nil {
		return fmt.Errorf("unmount %s: %w", dir, err)
	}
	// A mount namespace that was created meanwhile, such as a container's in another dev cluster, has
	// a copy of the mount and keeps the device busy. Removing the mount point detaches all such copies.
	if unix.Rmdir(dir) != nil {
		return nil
	}
	return os.Mkdir(dir, 0o700)
}

// unmount unmounts dir and waits until no loop device uses the disk file. Mounting the file again
// any earlier would reuse the kernel's old file system state instead of reading the file.
func unmount(ctx context.Context, disk, dir string) error {
	if !mounted(dir) {
		return nil
	}
	if err := Unmount(ctx, dir); err != nil {
		return err
	}
	for {
		out, err := exec.CommandContext(ctx, "losetup", "-j", disk).Output()
		if err != nil {
			return fmt.Errorf("losetup -j %s: %w", disk, err)
		}
		if len(out) == 0 {
			return nil
		}
		if err := pause(ctx); err != nil {
			return fmt.Errorf("wait for %s to be released: %w", disk, err)
		}
	}
}

// unmountAdded unmounts the devices that the server mounted itself.
func (s *Server) unmountAdded() {
	dirs, _ := filepath.Glob(filepath.Join(s.Dir, "disks", "d*"))
	for _, dir := range dirs {
		_ = unix.Unmount(dir, unix.MNT_DETACH) // It may not be mounted.
	}
}

// mounted reports whether a directory is a mount point.
func mounted(path string) bool {
	var dir, parent unix.Stat_t
	return unix.Stat(path, &dir) == nil && unix.Stat(filepath.Dir(path), &parent) == nil && dir.Dev != parent.Dev
}

// ownDisk is the shell script that starts a server that has its own disk. It runs in a private
// mount namespace, which inherits the mounts of the other servers' disks. The script unmounts those
// disks, because they would otherwise keep their loop devices busy forever.
const ownDisk = `
boot=$1 dir=$2
shift 2
while read -r device at type rest; do
	case $device in
	/dev/loop*) [ "$at" = "$dir" ] || [ "$at" = "$dir.catalog" ] || umount -l "$at" ;;
	esac
done < /proc/self/mounts
mount --bind "$boot" /proc/sys/kernel/random/boot_id && exec "$@"`

// onOwnDisk wraps a command in the ownDisk script.
func (s *Server) onOwnDisk(args []string) []string {
	return append([]string{"sh", "-c", ownDisk, "sh", s.bootPath(), s.Dir}, args...)
}

// PowerCut simulates a power loss on the given servers. It kills all their processes at once and
// discards their unsynced writes. The servers can be started again.
func (c *Cluster) PowerCut(ctx context.Context, servers ...*Server) error {
	if c.state.Disk == 0 {
		return errors.New("dev cluster: cannot simulate a power loss: " +
			"the cluster was started without a separate file system for each server (Options.Disk)")
	}
	// Finish each step on all servers before starting the next step, so that no server sees another
	// server fail.
	for _, step := range []struct {
		what string
		do   func(*Server) error
	}{
		{"pausing processes", func(s *Server) error {
			_, err := freeze(ctx, s.Dir, Parts)
			return err
		}},
		{"dropping unsynced writes", func(s *Server) error {
			return s.eachDisk(func(_, dir string) error { return dropUnsynced(dir) })
		}},
		{"killing processes", func(s *Server) error { return s.Kill(ctx) }},
		{"unmounting", func(s *Server) error { return s.unmount(ctx) }},
		{"mounting", func(s *Server) error { return s.mount(ctx) }},
		{"generating a boot ID", (*Server).reboot},
	} {
		for _, s := range servers {
			if err := step.do(s); err != nil {
				return fmt.Errorf("dev server %s: power cut: %s: %w", s.Name, step.what, err)
			}
		}
	}
	return nil
}

// These constants define the ext4 ioctl that shuts a file system down as a power loss would.
const (
	ext4Shutdown = 0x8004587d // _IOR('X', 125, __u32)
	noLogFlush   = 2
)

// dropUnsynced shuts the file system down and discards all unsynced data, including the unflushed
// journal. The file system cannot be read or written until it is mounted again.
func dropUnsynced(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	how := uint32(noLogFlush)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), ext4Shutdown, uintptr(unsafe.Pointer(&how)))
	if errno != 0 {
		return fmt.Errorf("shut down file system: %w", errno)
	}
	return nil
}

// Fill consumes space on the server's disk until only the given number of bytes is free.
func (s *Server) Fill(leave int64) error {
	if s.cluster.state.Disk == 0 {
		return fmt.Errorf("dev server %s: cannot fill the disk: the server has no separate disk", s.Name)
	}
	var st unix.Statfs_t
	if err := unix.Statfs(s.Dir, &st); err != nil {
		return fmt.Errorf("dev server %s: stat disk: %w", s.Name, err)
	}
	take := int64(st.Bavail)*st.Bsize - leave
	if take <= 0 {
		return nil
	}
	f, err := os.OpenFile(s.fillerPath(), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("dev server %s: fill disk: %w", s.Name, err)
	}
	defer f.Close()
	if err := unix.Fallocate(int(f.Fd()), 0, 0, take); err != nil {
		return fmt.Errorf("dev server %s: fill disk: %w", s.Name, err)
	}
	return nil
}

// Empty undoes Fill.
func (s *Server) Empty() error {
	if err := os.Remove(s.fillerPath()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("dev server %s: remove filler file: %w", s.Name, err)
	}
	return nil
}

// command runs an executable and includes its output in any error.
func command(ctx context.Context, name string, args ...string) error {
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}
