// Package sandbox runs programs that parse untrusted input, such as qemu-img, without privileges.
//
// When the caller is root, the program runs as a user of its own, with an empty environment and
// in new network, PID and IPC namespaces. Its memory is limited. It can use the files it is given
// and world-readable files. When the caller is not root, the program runs as the caller.
package sandbox

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/capability"
)

// firstUser and userCount define the UID range for sandboxes. The range starts directly above the
// guest UIDs (package confine), and containers (package runc) do not use it.
const (
	firstUser = 0x7100_0000
	userCount = 1 << 24
	// serviceUser is reserved for Enter.
	serviceUser = firstUser
)

// limitMemory is a shell script that runs its arguments as a command with a 2 GiB data segment
// limit. The script also makes the command the OOM killer's first choice, because the command would
// otherwise inherit the daemon's OOM protection. A ulimit failure is ignored, because it only means
// that the limit is already lower.
const limitMemory = `ulimit -d 2097152 2>/dev/null; echo 1000 >/proc/self/oom_score_adj; exec "$@"`

// Sandbox is an unprivileged UID under which programs run, together with the files that they may
// access. It is not safe for concurrent use.
type Sandbox struct {
	// id is the user and group ID; 0 if the caller is not root.
	id     uint32
	files  []*os.File
	revoke []func() error
}

// New returns a Sandbox with a random UID, so that programs in concurrent sandboxes cannot ptrace
// each other. The caller must call Close.
func New() *Sandbox {
	if os.Geteuid() != 0 {
		return &Sandbox{}
	}
	return &Sandbox{id: serviceUser + 1 + rand.Uint32N(userCount-1)}
}

// Group returns the sandbox's group ID, or 0 if programs run as the caller.
func (s *Sandbox) Group() uint32 { return s.id }

// Input lets the program read a file until Close, and returns the path that the program must use.
// Input changes the file's group and mode, so the caller must own the file.
func (s *Sandbox) Input(path string) (string, error) { return s.grant(path, os.O_RDONLY, 0o640) }

// Output is like Input, but the program may also write to the file.
func (s *Sandbox) Output(path string) (string, error) { return s.grant(path, os.O_RDWR, 0o660) }

// grant passes the sandboxed program a descriptor for a file, so that the program needs no access
// to the file's directory. The file's own permissions must still allow access, because the kernel
// checks them when the program reopens /dev/fd/N.
func (s *Sandbox) grant(path string, flag int, mode os.FileMode) (string, error) {
	f, err := os.OpenFile(path, flag, 0)
	if err != nil {
		return "", err
	}
	inside := fmt.Sprintf("/dev/fd/%d", s.Pass(f))
	if s.id == 0 {
		return inside, nil
	}
	s.revoke = append(s.revoke, func() error { return errors.Join(f.Chmod(0o600), f.Chown(-1, os.Getegid())) })
	if err := errors.Join(f.Chown(-1, int(s.id)), f.Chmod(mode)); err != nil {
		return "", fmt.Errorf("grant the sandbox access to a file: %w", err)
	}
	return inside, nil
}

// Pass makes the program inherit f, and returns the descriptor number that f will have in the
// program. Close closes f.
func (s *Sandbox) Pass(f *os.File) int {
	s.files = append(s.files, f)
	return 2 + len(s.files)
}

// Command is like exec.CommandContext. The program gets all files that were granted so far.
func (s *Sandbox) Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.ExtraFiles = s.files
	if s.id == 0 {
		return cmd
	}
	if path, err := exec.LookPath(name); err == nil { // otherwise Start reports the missing program
		cmd.Path, cmd.Args = "/bin/sh", slices.Concat([]string{"sh", "-c", limitMemory, "sh"}, noNewPrivs(), []string{path}, args)
	}
	cmd.Env, cmd.Dir = []string{}, "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: s.id, Gid: s.id}}
	if capability.SysAdmin() { // Creating namespaces requires it.
		// The PID namespace also ensures that the program's descendants are killed when it exits.
		cmd.SysProcAttr.Cloneflags = unix.CLONE_NEWNET | unix.CLONE_NEWPID | unix.CLONE_NEWIPC
	}
	return cmd
}

// noNewPrivs returns a command prefix that keeps a program from gaining privileges through setuid
// programs, or nil if util-linux's setpriv is not installed. Package exec cannot set no_new_privs.
func noNewPrivs() []string {
	path, err := exec.LookPath("setpriv")
	if err != nil {
		return nil
	}
	return []string{path, "--no-new-privs"}
}

// Close makes the granted files private again and closes them.
func (s *Sandbox) Close() (err error) {
	for _, revoke := range s.revoke {
		err = errors.Join(err, revoke())
	}
	for _, f := range s.files {
		err = errors.Join(err, f.Close())
	}
	return err
}
