package container

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/procstat"
)

// This file holds the shim's rules for system containers. See https://systemd.io/CONTAINER_INTERFACE and
// docs/decisions/0125.

// NewRunner returns the runner for a container's processes. Those of a system container start in its cgroup subtree.
// The host's /sys must still be visible.
func (s *Spec) NewRunner(u runc.Users) (r *runc.Runner, err error) {
	r = new(runc.Runner)
	if s.System {
		r.Cgroup, err = cgroup.Delegate(u.HostID(0))
	}
	return r, err
}

// systemdPowerOff is SIGRTMIN+4 as glibc numbers it.
const systemdPowerOff unix.Signal = 38

// powerOffSignal returns the signal that makes an init system shut down. As in LXC, systemd is recognized because it
// blocks its own signal, and every other init system gets SIGPWR.
func powerOffSignal(pid int) unix.Signal {
	if status, err := procstat.StatusOf(pid); err == nil && status.Blocked.Has(systemdPowerOff) {
		return systemdPowerOff
	}
	return unix.SIGPWR
}

// PoweredOff reports whether an init system has halted or powered off its container. See "Behavior inside PID
// namespaces" in reboot(2).
func (e Exit) PoweredOff() bool { return e.Signal == unix.SignalName(unix.SIGINT) }

// Rebooted reports whether an init system has asked for its container to be started again.
func (e Exit) Rebooted() bool { return e.Signal == unix.SignalName(unix.SIGHUP) }

// holdOpen keeps a terminal's output from ending before the main process does. An init system closes its console
// whenever it has nothing to write, which would otherwise hang up the terminal.
func (k *shimState) holdOpen(terminal *os.File) error {
	fd, _, errno := unix.Syscall(unix.SYS_IOCTL, terminal.Fd(), unix.TIOCGPTPEER, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC)
	if errno != 0 {
		return fmt.Errorf("open the container's console: %w", errno)
	}
	k.heldConsole = os.NewFile(fd, "console")
	return nil
}
