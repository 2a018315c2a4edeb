package setup

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/nsenter"
	"github.com/argon-cluster/argon/internal/host/runopts"
)

// This file configures the namespaces of a container that has been created but not started. runc
// would do so as the container's root, which many kernels do not permit.

// configure sets the container's sysctls and domain name. On failure, it kills the main process.
func (k *creator) configure(main *os.Process) error {
	if err := errors.Join(k.setSysctls(main.Pid), k.setDomainName(main.Pid), showSomaxconn(main.Pid)); err != nil {
		return errors.Join(err, main.Kill())
	}
	if !k.ownsNetwork && !k.spec.UsesHostIDs() && !k.spec.HostNetwork && k.spec.HasCapability("NET_RAW") {
		k.warnings = append(k.warnings, "raw sockets are unavailable: this server's kernel cannot combine them with net.core sysctls")
	}
	k.linkMtab()
	return nil
}

// inNamespace calls f on a disposable thread in a namespace of a process.
func inNamespace(pid int, kind string, f func() error) error {
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/%s", pid, kind))
	if err != nil {
		return err
	}
	defer ns.Close()
	return nsenter.Do(ns, f)
}

// setSysctls applies the container's sysctls. By default, any user may ping and listen on any port.
func (k *creator) setSysctls(pid int) error {
	values := map[string]string{"net.ipv4.ip_unprivileged_port_start": "0", runopts.PingGroupRange: "0 2147483647"}
	maps.Copy(values, k.spec.Sysctls)
	if k.spec.HostNetwork {
		maps.DeleteFunc(values, func(name, _ string) bool { return runopts.IsNetworkSysctl(name) })
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		err := k.setSysctl(pid, name, values[name])
		if errors.Is(err, fs.ErrNotExist) {
			err = errors.New("the server's kernel has no such parameter in a container")
		}
		if err != nil {
			return fmt.Errorf("set sysctl %s to %q: %w", name, values[name], err)
		}
	}
	return nil
}

func (k *creator) setSysctl(pid int, name, value string) error {
	if name == runopts.PingGroupRange {
		var first, last uint32
		if _, err := fmt.Sscan(value, &first, &last); err != nil {
			return fmt.Errorf("parse two group IDs: %w", err)
		}
		value = fmt.Sprint(k.users.HostID(min(first, runopts.MaxID)), k.users.HostID(min(last, runopts.MaxID)))
	}
	write := func() error { return os.WriteFile(runopts.SysctlPath(name), []byte(value), 0) }
	if runopts.IsNetworkSysctl(name) {
		return write()
	}
	// Older kernels let only the host's root write IPC sysctls, and newer kernels only the container's.
	return inNamespace(pid, "ipc", func() error {
		if err := write(); !errors.Is(err, fs.ErrPermission) {
			return err
		}
		// The raw system call affects only this thread.
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, 0, uintptr(k.users.First), 0); errno != 0 {
			return os.NewSyscallError("setresuid", errno)
		}
		return write()
	})
}

func (k *creator) setDomainName(pid int) error {
	if k.spec.DNS.Domain == "" {
		return nil
	}
	return inNamespace(pid, "uts", func() error {
		return os.NewSyscallError("setdomainname", unix.Setdomainname([]byte(k.spec.DNS.Domain)))
	})
}

// showSomaxconn mounts a file with the default value of net.core.somaxconn if the kernel hides that
// sysctl, as Linux 6.1 does from a container that owns its network. Go programs would otherwise
// listen with a backlog of only 128.
func showSomaxconn(pid int) error {
	const staged, target, name = runc.Dir + "/net.core", "/proc/sys/net/core", "/somaxconn"
	if _, err := os.Stat(target + name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := errors.Join(os.Mkdir(staged, 0o755), os.WriteFile(staged+name, fmt.Appendln(nil, unix.SOMAXCONN), 0o444)); err != nil {
		return err
	}
	tree, err := unix.OpenTree(unix.AT_FDCWD, staged, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err == nil {
		defer unix.Close(tree)
		err = inNamespace(pid, "mnt", func() error { return moveMount(tree, target, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}) })
	}
	if err != nil {
		return fmt.Errorf("mount %s: %w", target, err)
	}
	return nil
}

// linkMtab adds the /etc/mtab symlink that Docker adds to every container. It ignores errors,
// because the image may have its own file, or no usable /etc.
func (k *creator) linkMtab() {
	root, err := os.OpenRoot(runc.Root)
	if err != nil {
		return
	}
	defer root.Close()
	if root.Symlink("/proc/mounts", "etc/mtab") == nil {
		_ = root.Lchown("etc/mtab", k.users.HostID(0), k.users.HostID(0))
	}
}
