// Package runc runs processes in a container by invoking runc.
//
// It also determines a process's capabilities and user. Package setup assembles the container's
// file system, and package container manages the lifecycle of its processes.
package runc

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/argon-cluster/argon/internal/app/container/link"
	"github.com/argon-cluster/argon/internal/host/fdpass"
)

// Dir is a directory that exists on every host and that all users may traverse. It is needed
// because a container's users cannot traverse the server's own directories. A tmpfs that only the
// shim can see is mounted over Dir, and holds everything that runc needs. Root is the container's
// root file system inside Dir.
const (
	Dir  = "/dev/shm"
	Root = Dir + "/root"
)

// Runner runs processes in a shim's single container. runc runs once for each operation and then
// exits. The processes that runc starts are then reparented to the shim, which is the init process
// of their PID namespace. The zero value is ready to use.
type Runner struct {
	// Cgroup, if set, is the directory of the cgroup in which processes start. The default is the shim's.
	Cgroup *os.File
	// calls is a counter that gives each temporary file for runc a unique number.
	calls atomic.Uint64
	// execMu is held while Exec starts a process.
	execMu sync.Mutex
}

// Command describes a process to run in a container.
type Command struct {
	Args    []string `json:"args"`
	Env     []string `json:"env,omitempty"`
	WorkDir string   `json:"work_dir,omitempty"`
	// User has the same format and meaning as container.Spec.User.
	User     string `json:"user,omitempty"`
	Terminal bool   `json:"terminal,omitempty"`
	// Window is the initial size of the terminal, or nil.
	Window *specs.Box `json:"window,omitempty"`
}

// containerID is the name by which runc knows the shim's only container.
const containerID = "c"

// errNoRunc indicates that runc is not installed.
var errNoRunc = errors.New("runc was not found: install it (Debian: runc)")

// Create creates the container and returns its main process, which waits for Start. The process
// uses the files in stdio, unless the spec requests a terminal. In that case Create also returns
// the terminal.
func (r *Runner) Create(b *specs.Spec, stdio [3]*os.File) (one *os.Process, terminal *os.File, err error) {
	if err := write(filepath.Join(Dir, "config.json"), b); err != nil {
		return nil, nil, err
	}
	if b.Process.Terminal {
		return r.runTerminal("create", "--bundle", Dir)
	}
	one, err = r.run(stdio, "create", "--bundle", Dir)
	return one, nil, err
}

// Start starts the container's main process.
func (r *Runner) Start() error {
	return r.call(exec.Command("runc"), "start", containerID)
}

// Exec runs an additional process in the container. The process uses the files in stdio, unless p
// requests a terminal. In that case Exec also returns the terminal. The caller must wait for the
// process, and must not start any other child during the call.
func (r *Runner) Exec(p *specs.Process, stdio [3]*os.File) (one *os.Process, terminal *os.File, err error) {
	file := r.file("process")
	defer os.Remove(file)
	if err := write(file, p); err != nil {
		return nil, nil, err
	}
	r.execMu.Lock()
	defer r.execMu.Unlock()
	before, err := processes()
	if err != nil {
		return nil, nil, err
	}
	args := []string{"exec", "--detach", "--process", file}
	if p.Terminal {
		one, terminal, err = r.runTerminal(args...)
	} else {
		one, err = r.run(stdio, args...)
	}
	if err != nil {
		return nil, nil, errors.Join(err, reapStrays(before))
	}
	return one, terminal, nil
}

// runTerminal makes runc start a process with a new terminal. It returns the process and the
// terminal.
func (r *Runner) runTerminal(args ...string) (_ *os.Process, terminal *os.File, err error) {
	path := r.file("console")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, nil, fmt.Errorf("create console socket: %w", err)
	}
	defer l.Close()
	one, err := r.run([3]*os.File{}, append(args, "--console-socket", path)...)
	if err != nil {
		return nil, nil, err
	}
	// runc sent the terminal before it exited.
	conn, err := l.AcceptUnix()
	if err == nil {
		defer conn.Close()
		terminal, err = receiveTerminal(conn)
	}
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("receive terminal from runc: %w", err), one.Kill())
	}
	return one, terminal, nil
}

func receiveTerminal(conn *net.UnixConn) (*os.File, error) {
	name := make([]byte, 4096)
	m, err := fdpass.Receive(conn, name, 2) // accept one more file than expected, to detect extra files
	if err != nil {
		return nil, err
	}
	if len(m.Files) != 1 {
		link.CloseAll(m.Files)
		return nil, fmt.Errorf("received %d file descriptors, want 1", len(m.Files))
	}
	return m.Files[0], nil
}

// write writes v as a JSON file for runc.
func write(path string, v any) error {
	data, err := json.Marshal(v)
	if err == nil {
		err = os.WriteFile(path, data, 0o600)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", filepath.Base(path), err)
	}
	return nil
}

func (r *Runner) file(kind string) string {
	return filepath.Join(Dir, fmt.Sprintf("%s.%d", kind, r.calls.Add(1)))
}

// run makes runc start a process, and returns that process.
func (r *Runner) run(stdio [3]*os.File, args ...string) (*os.Process, error) {
	pidFile := r.file("pid")
	defer os.Remove(pidFile)
	cmd := exec.Command("runc")
	if r.Cgroup != nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(r.Cgroup.Fd())}
	}
	// Check first, because a nil *os.File would become a non-nil io.Reader.
	if stdio[0] != nil {
		cmd.Stdin = stdio[0]
	}
	if stdio[1] != nil {
		cmd.Stdout, cmd.Stderr = stdio[1], stdio[2]
	}
	if err := r.call(cmd, append(args, "--pid-file", pidFile, containerID)...); err != nil {
		return nil, err
	}
	data, err := os.ReadFile(pidFile)
	if err != nil {
		return nil, fmt.Errorf("read runc PID file: %w", err)
	}
	pid, err := strconv.Atoi(string(data))
	if err != nil {
		return nil, fmt.Errorf("parse runc PID file: %w", err)
	}
	return os.FindProcess(pid)
}

// call runs runc. The cgroup file system is read-only, so the processes that runc starts stay in
// runc's own cgroup. The --rootless flag makes runc tolerate the read-only mount.
func (r *Runner) call(cmd *exec.Cmd, args ...string) error {
	log := r.file("log")
	defer os.Remove(log)
	cmd.Args = append([]string{
		"runc", "--root", filepath.Join(Dir, "runc"), "--rootless=true", "--log", log, "--log-format", "json",
	}, args...)
	err := cmd.Run()
	if errors.Is(err, exec.ErrNotFound) {
		return errNoRunc
	}
	if said := lastError(log); err != nil && said != "" {
		return errors.New(said)
	}
	return err
}

// lastError returns the last message in runc's log.
func lastError(path string) string {
	data, err := os.ReadFile(path)
	if err != nil {
		return ""
	}
	lines := bytes.Split(bytes.TrimSpace(data), []byte("\n"))
	var last struct{ Msg string }
	if json.Unmarshal(lines[len(lines)-1], &last) != nil {
		return ""
	}
	// The caller knows the operation, so keep only the cause.
	text := last.Msg
	for _, begin := range []string{"runc create failed: ", "exec failed: ", "unable to start container process: "} {
		text = strings.TrimPrefix(text, begin)
	}
	return text
}
