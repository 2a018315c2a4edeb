package runc

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/capability"
	"github.com/argon-cluster/argon/internal/host/nsenter"
)

// NewUserNamespace creates a user namespace that maps the container's user IDs to u.
func (u Users) NewUserNamespace() (*os.File, error) { return u.newNamespace("user", 0) }

// NewNetworkNamespace creates a network namespace that is owned by a new user namespace for u.
func (u Users) NewNetworkNamespace() (*os.File, error) {
	return u.newNamespace("net", unix.CLONE_NEWNET)
}

// owner returns the user that owns the user namespaces for u. The kernel charges inotify instances, pending signals and
// namespaces to that user. If it is root, one container can exhaust them for the host and for all other containers. Without
// CAP_SYS_RESOURCE it has to be root nevertheless, because runc could not set the container's limits.
func (u Users) owner() uint32 {
	if capability.SysResource() {
		return u.First
	}
	return 0
}

// newNamespace starts a process in new namespaces and opens one of them, which then lives for as
// long as the file is open. /proc must belong to the caller's PID namespace.
func (u Users) newNamespace(kind string, flags uintptr) (*os.File, error) {
	cmd := exec.Command("cat") // any program that waits for its input will do
	var ids []syscall.SysProcIDMap
	for _, m := range u.Mappings() {
		ids = append(ids, syscall.SysProcIDMap{ContainerID: int(m.ContainerID), HostID: int(m.HostID), Size: int(m.Size)})
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWUSER | flags, UidMappings: ids, GidMappings: ids, GidMappingsEnableSetgroups: true,
	}
	in, err := cmd.StdinPipe()
	if err == nil {
		err = nsenter.DoAsUser(u.owner(), cmd.Start)
	}
	if err != nil {
		return nil, fmt.Errorf("create %s namespace: %w", kind, err)
	}
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/%s", cmd.Process.Pid, kind))
	if err = errors.Join(err, in.Close(), cmd.Wait()); err != nil {
		return nil, fmt.Errorf("create %s namespace: %w", kind, err)
	}
	return ns, nil
}
