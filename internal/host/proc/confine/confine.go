// Package confine keeps guests apart from the host and from each other.
//
// What lives here: the users that guests' processes run as, what is opened and given to
// them, and the host's loopback addresses, which are closed to them. What must not: the
// sandbox inside a hypervisor's process (hypervisor/), and control groups (cgroup/).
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

// Users says whom guests run as: each machine's as a user of its own, so that one that
// breaks out of its hypervisor finds neither the others' disks and control sockets nor
// anything of the server's. The zero value has them run as the daemon's user.
type Users struct {
	on bool
	// why says in one line why they don't.
	why string
	// groups are those that may use /dev/kvm.
	groups []uint32
}

const (
	// firstUser and userBits are the range of the users: above what systemd and
	// container runtimes give away (systemd's UIDS-GIDS.md). They need no entry
	// in /etc/passwd.
	firstUser = 0x7000_0000
	userBits  = 24
)

// Find finds out whether guests can be confined, and opens the way to their directories
// to their users: to go through, not to list. unable is why the parent process can't run
// them as other users; nil: it can. runDir is where their directories lie, and ways are
// those to be opened.
func Find(unable error, runDir string, ways ...string) (Users, error) {
	switch {
	case os.Geteuid() != 0:
		return Users{why: "guests run as the user that runs argon: it is not root"}, nil
	case unable != nil:
		return Users{why: "guests run as root: " + unable.Error()}, nil
	}
	for _, dir := range ways {
		if err := os.Chmod(dir, 0o711); err != nil {
			return Users{}, fmt.Errorf("open the way to guests' directories: %w", err)
		}
	}
	if dir := closedTo(runDir); dir != "" {
		return Users{why: fmt.Sprintf("guests run as root: %s is closed to other users; choose another directory with --run-dir", dir)}, nil
	}
	return Users{on: true, groups: groupsOf(kvmDevice)}, nil
}

// kvmDevice is what guests' users need the group of.
const kvmDevice = "/dev/kvm"

// closedTo is the first directory on the way that others can't go through; empty
// if there is none.
func closedTo(path string) string {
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

// groupsOf is the group that may use a device, if it takes one.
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

// Describe says in one line what guests run as.
func (u Users) Describe() string {
	if !u.on {
		return u.why
	}
	return "each machine's guest runs as a user of its own, in a seccomp sandbox"
}

// Of is a machine's own user; 0: the daemon's. It depends on the machine alone, so
// that it is the same after a restart; two machines of one server have the same
// once in millions.
func (u Users) Of(machineID string) uint32 {
	if !u.on || machineID == "" {
		return 0
	}
	h := fnv.New32a()
	_, _ = h.Write([]byte(machineID)) // never fails
	return firstUser + h.Sum32()&(1<<userBits-1)
}

// Credential is what the probe runs with: the rights of a machine's user.
func (u Users) Credential() *syscall.Credential {
	if !u.on {
		return nil
	}
	id := u.Of("probe")
	return &syscall.Credential{Uid: id, Gid: id, Groups: u.groups}
}

// give makes user the owner of a guest's directory and of the regular files in it. An earlier
// guest may have left links or subdirectories there, so give skips everything else.
func (u Users) give(dir string, user uint32) error {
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

// Runner has processes run as their machines' users. machineOf is the machine that a
// process of that id is for.
func (u Users) Runner(r proc.Runner, machineOf func(id string) string) proc.Runner {
	return runner{r, u, machineOf}
}

type runner struct {
	proc.Runner
	users     Users
	machineOf func(id string) string
}

// Start implements runtime.Runner.
func (r runner) Start(ctx context.Context, p proc.Process) (int, error) {
	p.User, p.Groups = r.users.Of(r.machineOf(p.ID)), r.users.groups
	if err := r.users.give(p.Dir, p.User); err != nil {
		return 0, err
	}
	return r.Runner.Start(ctx, p)
}

// CloseLoopback closes what listens on this host's loopback addresses, and these ports of all
// servers, to guests. If that can't be, it says why in one line: their networks must lead
// nowhere then.
func CloseLoopback(groups cgroup.Dirs, servers loopback.Ports) string {
	if os.Geteuid() != 0 {
		return "argon is not root"
	}
	if err := loopback.Close(groups, servers); err != nil {
		return err.Error()
	}
	return ""
}
