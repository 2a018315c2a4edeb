// Package confine isolates guests from the host and from each other.
//
// It assigns a user to each guest's processes, sets up the file permissions that they need, and
// blocks their access to the host's loopback addresses. The sandbox inside the hypervisor process
// belongs to package hypervisor, and cgroups to package cgroup.
package confine

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"path/filepath"
	"syscall"

	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/cgroup/loopback"
	"github.com/argon-cluster/argon/internal/host/nofollow"
	"github.com/argon-cluster/argon/internal/host/proc"
)

// Users assigns each machine its own Unix user. A guest that escapes its hypervisor therefore
// cannot reach the disks and control sockets of other guests, or any of the server's files. With
// the zero value, guests run as the daemon's user.
type Users struct {
	enabled bool
	// reason is a one-line explanation of why guests cannot run as separate Unix users.
	reason string
	// kvmDevice is the path of the KVM device, whose group the users must join. The group is looked up for each
	// process, because udev may create the device or set its owner after the daemon has started.
	kvmDevice string
}

const (
	// FirstUser and UserBits define the UID range, which is above the ranges that systemd and
	// container runtimes allocate (see systemd's UIDS-GIDS.md). The users need no entry in
	// /etc/passwd.
	FirstUser = 0x7000_0000
	UserBits  = 24
)

// Find determines whether guests can run as separate Unix users. It lets those users traverse, but
// not list, the given parent directories. The first argument is nil if the process that starts the
// guests can switch users, and otherwise explains why it cannot. runDir contains the guests'
// directories.
func Find(unable error, runDir string, parents ...string) (Users, error) {
	switch {
	case os.Geteuid() != 0:
		return Users{reason: "guests run as the daemon's user: argon is not running as root"}, nil
	case unable != nil:
		return Users{reason: "guests run as root: " + unable.Error()}, nil
	}
	for _, dir := range parents {
		if err := os.Chmod(dir, 0o711); err != nil {
			return Users{}, fmt.Errorf("make guest directories traversable: %w", err)
		}
	}
	if dir := firstInaccessible(runDir); dir != "" {
		return Users{
			reason: fmt.Sprintf("guests run as root: %s is not accessible to other users; choose another directory with --run-dir", dir),
		}, nil
	}
	return Users{enabled: true, kvmDevice: "/dev/kvm"}, nil
}

// firstInaccessible walks up from path and returns the first directory that other users cannot
// traverse, or "" if there is none.
func firstInaccessible(path string) string {
	for dir := path; ; dir = filepath.Dir(dir) {
		st, err := os.Stat(dir)
		if err != nil || st.Mode().Perm()&0o001 == 0 {
			return dir
		}
		if dir == filepath.Dir(dir) {
			return ""
		}
	}
}

// groupsOf returns the group required to use a device, if any.
func groupsOf(device string) []uint32 {
	st, err := os.Stat(device)
	if err != nil || st.Mode().Perm()&0o060 != 0o060 || st.Mode().Perm()&0o006 == 0o006 {
		return nil
	}
	sys, ok := st.Sys().(*syscall.Stat_t)
	if !ok || sys.Gid == 0 {
		return nil
	}
	return []uint32{sys.Gid}
}

// Describe returns a one-line description of the user that guests run as.
func (u Users) Describe() string {
	if !u.enabled {
		return u.reason
	}
	return "each machine runs as its own user in a seccomp sandbox"
}

// Of returns a machine's UID, or 0 for the daemon's user. The UID depends only on the machine ID,
// so it is stable across restarts. The chance that two given machines share a UID is one in
// millions.
func (u Users) Of(machineID string) uint32 {
	if !u.enabled || machineID == "" {
		return 0
	}
	h := fnv.New32a()
	_, _ = h.Write([]byte(machineID)) // Hash writes never fail.
	return FirstUser + h.Sum32()&(1<<UserBits-1)
}

// Credential returns the credentials for the process that tests whether hardware acceleration
// works. That process runs as a separate Unix user with the same privileges as a machine's user.
// Credential returns nil if guests do not run as separate users.
func (u Users) Credential() *syscall.Credential {
	if !u.enabled {
		return nil
	}
	id := u.Of("probe")
	return &syscall.Credential{Uid: id, Gid: id, Groups: groupsOf(u.kvmDevice)}
}

// chownDir gives the UID ownership of a guest's directory and of the regular files in it. It skips
// all other entries, because an earlier guest may have left links or subdirectories there.
func (u Users) chownDir(dir string, user uint32) error {
	if user == 0 {
		return nil
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("list guest directory: %w", err)
	}
	for _, e := range entries {
		err := nofollow.Chown(filepath.Join(dir, e.Name()), int(user), int(user))
		if err != nil && !errors.Is(err, nofollow.ErrUnsafe) {
			return fmt.Errorf("change owner of guest file: %w", err)
		}
	}
	if err := os.Lchown(dir, int(user), int(user)); err != nil {
		return fmt.Errorf("change owner of guest directory: %w", err)
	}
	return nil
}

// Runner wraps r so that each process runs as its machine's Unix user. machineOf maps a
// proc.Process ID, which is not a PID, to the ID of its machine.
func (u Users) Runner(r proc.Runner, machineOf func(id string) string) proc.Runner {
	return runner{r, u, machineOf}
}

type runner struct {
	proc.Runner
	users     Users
	machineOf func(id string) string
}

// Start implements proc.Runner.
func (r runner) Start(ctx context.Context, p proc.Process) (int, error) {
	p.User, p.Groups = r.users.Of(r.machineOf(p.ID)), groupsOf(r.users.kvmDevice)
	if err := r.users.chownDir(p.Dir, p.User); err != nil {
		return 0, err
	}
	return r.Runner.Start(ctx, p)
}

// BlockLoopback blocks guest access to the host's loopback addresses and to the given ports on all
// servers. It returns "" on success and otherwise a one-line reason. After a failure, the caller
// must deny guests all outbound network access.
func BlockLoopback(groups cgroup.Dirs, servers loopback.Ports) string {
	if os.Geteuid() != 0 {
		return "argon is not running as root"
	}
	if err := loopback.Block(groups, servers); err != nil {
		return err.Error()
	}
	return ""
}
