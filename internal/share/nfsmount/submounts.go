package nfsmount

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/nsenter"
)

// When a process enters another file system of an NFS server, such as a child dataset, the kernel mounts that file system
// in the process's namespace. Such a submount has its own requests. Abort cannot reach it by its path once the server is
// unreachable, because the lookup would block.

// submountPrefix starts the names of the directories that ExposeSubmounts creates.
const submountPrefix = "submount-"

// ExposeSubmounts binds each NFS submount of a process into a directory below dir, where Abort can reach it. It returns
// when the process has exited. The caller must be the process's parent, and have another mount namespace. Failures that
// affect one submount go to warn.
func ExposeSubmounts(pid int, dir string, warn func(error)) error {
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	defer unix.Close(process)
	// Go's poller would consume the table's change events, so os.Open cannot be used.
	fd, err := unix.Open(fmt.Sprintf("/proc/%d/mountinfo", pid), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open the mount table of process %d: %w", pid, err)
	}
	table := os.NewFile(uintptr(fd), "mountinfo")
	defer table.Close()
	for {
		if err := updateSubmounts(pid, table, dir); err != nil {
			warn(err)
		}
		events := []unix.PollFd{{Fd: int32(process), Events: unix.POLLIN}, {Fd: int32(fd), Events: unix.POLLPRI}}
		if _, err := unix.Poll(events, -1); err != nil && !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("poll", err)
		}
		if events[0].Revents != 0 {
			return nil
		}
	}
}

// updateSubmounts binds new submounts, and removes the bindings of expired submounts.
func updateSubmounts(pid int, table *os.File, dir string) error {
	if _, err := table.Seek(0, io.SeekStart); err != nil {
		return err
	}
	theirs, err := mountinfo.GetMountsFromReader(table, skipShared)
	if err != nil {
		return err
	}
	ours, err := mountinfo.GetMounts(skipShared)
	if err != nil {
		return err
	}
	for _, m := range theirs {
		if !containsDevice(ours, m) {
			err = errors.Join(err, bindSubmount(pid, m, dir))
			ours = append(ours, m)
		}
	}
	for _, m := range ours {
		if strings.HasPrefix(m.Mountpoint, filepath.Join(dir, submountPrefix)) && !containsDevice(theirs, m) {
			err = errors.Join(err, unix.Unmount(m.Mountpoint, unix.MNT_DETACH), os.Remove(m.Mountpoint))
		}
	}
	return err
}

// skipShared selects the NFS mounts that have a superblock of their own. Aborting any other mount could fail the host's I/O.
func skipShared(m *mountinfo.Info) (skip, stop bool) {
	return !strings.HasPrefix(m.FSType, "nfs") || !slices.Contains(strings.Split(m.VFSOptions, ","), "nosharecache"), false
}

func containsDevice(mounts []*mountinfo.Info, m *mountinfo.Info) bool {
	return slices.ContainsFunc(mounts, func(other *mountinfo.Info) bool { return other.Major == m.Major && other.Minor == m.Minor })
}

func bindSubmount(pid int, m *mountinfo.Info, dir string) error {
	tree, err := cloneMount(pid, m)
	if err != nil {
		return fmt.Errorf("open the submount at %s: %w", m.Mountpoint, err)
	}
	defer unix.Close(tree)
	target, err := os.MkdirTemp(dir, submountPrefix)
	if err != nil {
		return err
	}
	return os.NewSyscallError("move_mount", unix.MoveMount(tree, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH))
}

// cloneMount returns a detached copy of a mount of a process. That process is hostile, and can change the mount's path.
func cloneMount(pid int, m *mountinfo.Info) (tree int, err error) {
	root, err := unix.Open(fmt.Sprintf("/proc/%d/root", pid), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(root)
	how := &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_SYMLINKS}
	source, err := unix.Openat2(root, m.Mountpoint, how)
	if err != nil {
		return 0, err
	}
	defer unix.Close(source)
	var about unix.Statx_t
	if err := unix.Statx(source, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_MNT_ID, &about); err != nil {
		return 0, err
	}
	if about.Mnt_id != uint64(m.ID) {
		return 0, errors.New("the mount has moved")
	}
	namespace, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	if err != nil {
		return 0, err
	}
	defer namespace.Close()
	err = nsenter.Do(namespace, func() (err error) {
		tree, err = unix.OpenTree(source, "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
		return err
	})
	return tree, err
}
