package container

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/nsenter"
	"github.com/argon-cluster/argon/internal/host/runopts"
)

// CAP_NET_RAW and CAP_NET_ADMIN work only in a network namespace that is owned by the container's
// user namespace. The shim must be in the same network namespace, but in the host's user namespace,
// and clone(2) cannot produce that combination. The shim therefore creates the two namespaces, enters
// the network namespace on one thread, and executes itself from that thread. See docs/decisions/0099.

const (
	// ownNetworkArg follows the directory in the arguments of a shim that must replace its network
	// namespace. Spec.LargeIDs follows, as JSON. The remaining arguments name sysctls
	// without which the shim keeps its namespace.
	ownNetworkArg = "own-network"
	// usersVariable tells the re-executed shim the container's runc.Users, as JSON, and the file
	// descriptor that reserves the range.
	usersVariable = "ARGON_CONTAINER_USERS"
)

// networkArgs returns the shim's arguments after the directory. A container with shares never owns
// its network, because it could then forge the replies that the host kernel's NFS client receives.
func (s *Spec) networkArgs() []string {
	large, _ := json.Marshal(s.LargeIDs) // numbers always encode
	switch {
	case s.UsesHostIDs(), s.HostNetwork:
		return nil
	case s.HasCapability("NET_ADMIN"):
		return []string{ownNetworkArg, string(large)}
	case !s.HasCapability("NET_RAW"):
		return nil
	}
	// Linux 6.1 hides net.core in a container's own namespace. An explicit sysctl takes precedence over
	// a default capability.
	return append([]string{ownNetworkArg, string(large)}, slices.Sorted(maps.Keys(s.Sysctls))...)
}

// reexecInOwnNetwork restarts the shim in a network namespace that the container owns. args starts
// with ownNetworkArg. It returns nil only if that namespace would lack a required sysctl.
func reexecInOwnNetwork(dir string, args []string) error {
	var large []uint32
	if len(args) < 2 || json.Unmarshal([]byte(args[1]), &large) != nil {
		return fmt.Errorf("invalid shim arguments %q", args)
	}
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find own executable: %w", err)
	}
	users, lock, err := allocateUsers(dir, large)
	if err != nil {
		return err
	}
	defer lock.Close()
	ns, err := newNetworkNamespace(users)
	if err != nil {
		return err
	}
	defer ns.Close()
	return nsenter.Do(ns, func() error {
		if slices.ContainsFunc(args[2:], isMissingSysctl) {
			return nil
		}
		// The shim must die with the supervisor, and only its first thread has that setting.
		if err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0); err != nil {
			return fmt.Errorf("set parent death signal: %w", err)
		}
		if _, err := unix.FcntlInt(lock.Fd(), unix.F_SETFD, 0); err != nil {
			return fmt.Errorf("keep the user ID reservation open: %w", err)
		}
		encoded, _ := json.Marshal(users) // numbers always encode
		env := append(os.Environ(), fmt.Sprintf("%s=%s %d", usersVariable, encoded, lock.Fd()))
		return fmt.Errorf("re-execute shim: %w", unix.Exec(self, os.Args[:len(os.Args)-len(args)], env))
	})
}

func isMissingSysctl(name string) bool {
	_, err := os.Stat(runopts.SysctlPath(name))
	return err != nil
}

// newNetworkNamespace creates the container's namespaces. It mounts the shim's own /proc only
// temporarily, because the setup helper still needs the host's.
func newNetworkNamespace(users runc.Users) (*os.File, error) {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return nil, fmt.Errorf("set mount propagation to slave: %w", err)
	}
	if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return nil, fmt.Errorf("mount /proc: %w", err)
	}
	ns, err := users.NewNetworkNamespace()
	return ns, errors.Join(err, os.NewSyscallError("unmount /proc", unix.Unmount("/proc", unix.MNT_DETACH)))
}

func allocateUsers(dir string, large []uint32) (runc.Users, *os.File, error) {
	return runc.AllocateUsers(filepath.Join(filepath.Dir(dir), usersFile), filepath.Base(dir), large...)
}

// reserveUsers allocates the container's host user IDs, or takes over the allocation of
// reexecInOwnNetwork. The reservation lasts until the returned file is closed.
func (k *shimState) reserveUsers(dir string) (lock *os.File, err error) {
	inherited := os.Getenv(usersVariable)
	if k.ownsNetwork = inherited != ""; !k.ownsNetwork {
		k.users, lock, err = allocateUsers(dir, k.spec.LargeIDs)
		return lock, err
	}
	var fd int
	var encoded []byte
	_, err = fmt.Sscan(inherited, &encoded, &fd)
	if err = cmp.Or(err, json.Unmarshal(encoded, &k.users)); err != nil {
		return nil, fmt.Errorf("parse %s: %w", usersVariable, err)
	}
	unix.CloseOnExec(fd)
	return os.NewFile(uintptr(fd), usersFile), nil
}

// connectNetwork calls connect once the shim listens, because its network namespace is final by then.
func (c *Container) connectNetwork(ctx context.Context, connect func(pid int) error) error {
	_, disconnect, err := c.connect(ctx)
	if err != nil {
		return err
	}
	disconnect()
	return connect(c.pid)
}
