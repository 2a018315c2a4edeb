package sandbox

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/capability"
)

// This file confines helpers: processes of this executable that need nothing but the files that they inherit.

// CanIsolate reports whether Isolate does more than limit memory, which needs root with CAP_SYS_ADMIN.
func CanIsolate() bool { return os.Geteuid() == 0 && capability.SysAdmin() }

// Helper returns a command that runs this executable with one argument and without the caller's environment.
// The process must call Isolate before it reads any input.
func Helper(ctx context.Context, command string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/proc/self/exe", command)
	cmd.Args[0], cmd.Env = "argon", []string{"HOME=/home"}
	cmd.SysProcAttr = &syscall.SysProcAttr{}
	if CanIsolate() {
		cmd.SysProcAttr.Unshareflags = unix.CLONE_NEWNS | unix.CLONE_NEWNET
	}
	return cmd
}

// Isolate limits the memory of a process that Helper has started, as LimitMemory does. If CanIsolate is true, the process also
// gets a user of its own, an empty file system, and no network but its own loopback device.
func Isolate(memoryBytes uint64) error {
	if err := LimitMemory(memoryBytes); err != nil || !CanIsolate() {
		return err
	}
	own, _ := os.Readlink("/proc/self/ns/mnt")
	if parent, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/mnt", os.Getppid())); own == parent {
		return errors.New("isolate the process: it was not started in a new mount namespace")
	}
	user := int(New().id)
	for _, step := range []func() error{
		func() error { return netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}) },
		func() error { return unix.Mount("tmpfs", "/proc", "tmpfs", unix.MS_NOEXEC, "size=16m") }, // any directory would do
		func() error { return unix.Chroot("/proc") },
		func() error { return os.Chdir("/") },
		func() error { return syscall.Setgroups(nil) },
		func() error { return syscall.Setgid(user) },
		func() error { return syscall.Setuid(user) },
	} {
		if err := step(); err != nil {
			return fmt.Errorf("isolate the process: %w", err)
		}
	}
	return nil
}
