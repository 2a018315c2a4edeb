// Package runc runs programs in a container, by the program runc.
//
// What lives here: calling it, which rights a program has, and as whom it runs. What must not: what a
// container is made of (maker/), and what becomes of its programs (container/).
package runc

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/link"
	"github.com/argon-cluster/argon/internal/host/fdpass"
)

// Place is a directory that every host has and that anybody may go through. A keeper has it hidden
// behind one of its own, for all that runc needs: a container's users could not go through the
// server's directories. Root is where the container's files are then.
const (
	Place = "/dev/shm"
	Root  = Place + "/root"
)

// Runner runs programs in the one container of a keeper's. runc has a program for each step and none
// that stays: what it has started becomes the child of the first process of the namespace, which is
// the keeper. The zero value is one.
type Runner struct {
	// calls numbers the files that it is given.
	calls atomic.Uint64
	// beside is held while a program is started beside the container's own.
	beside sync.Mutex
}

// App is one that is run in a container.
type App struct {
	Args    []string `json:"args"`
	Env     []string `json:"env,omitempty"`
	WorkDir string   `json:"work_dir,omitempty"`
	// User is as in container.Spec.
	User     string `json:"user,omitempty"`
	Terminal bool   `json:"terminal,omitempty"`
}

// containerID is the container's name to runc: there is one only.
const containerID = "c"

// errNoRunc says how to get it.
var errNoRunc = errors.New("runc was not found: install it (Debian: runc)")

// Create makes the container. Its program waits to be started. It has this input and output, or a
// terminal, which is returned.
func (r *Runner) Create(b *specs.Spec, stdio [3]*os.File) (one *os.Process, terminal *os.File, err error) {
	if err := write(filepath.Join(Place, "config.json"), b); err != nil {
		return nil, nil, err
	}
	if b.Process.Terminal {
		return r.runTerminal("create", "--bundle", Place)
	}
	one, err = r.run(stdio, "create", "--bundle", Place)
	return one, nil, err
}

// Start has its program begin.
func (r *Runner) Start() error {
	return r.call(exec.Command("runc"), "start", containerID)
}

// Exec runs another program in it. That has this input and output, or a terminal, which is returned. The caller
// must wait for it, and start no other child during the call.
func (r *Runner) Exec(p *specs.Process, stdio [3]*os.File) (one *os.Process, terminal *os.File, err error) {
	file := r.file("process")
	defer os.Remove(file)
	if err := write(file, p); err != nil {
		return nil, nil, err
	}
	r.beside.Lock()
	defer r.beside.Unlock()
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

// runTerminal has runc start a program with a terminal of its own, and returns both.
func (r *Runner) runTerminal(args ...string) (_ *os.Process, terminal *os.File, err error) {
	path := r.file("console")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, nil, fmt.Errorf("making a terminal: %w", err)
	}
	defer l.Close()
	one, err := r.run([3]*os.File{}, append(args, "--console-socket", path)...)
	if err != nil {
		return nil, nil, err
	}
	// runc has sent it before it returned.
	conn, err := l.AcceptUnix()
	if err == nil {
		defer conn.Close()
		terminal, err = receiveTerminal(conn)
	}
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("taking up a terminal: %w", err), one.Kill())
	}
	return one, terminal, nil
}

func receiveTerminal(conn *net.UnixConn) (*os.File, error) {
	name := make([]byte, 4096)
	m, err := fdpass.Receive(conn, name, 2) // one more than expected, to notice a surplus
	if err != nil {
		return nil, err
	}
	if len(m.Files) != 1 {
		link.CloseAll(m.Files)
		return nil, fmt.Errorf("%d files came", len(m.Files))
	}
	return m.Files[0], nil
}

// write writes what runc reads.
func write(path string, v any) error {
	data, err := json.Marshal(v)
	if err == nil {
		err = os.WriteFile(path, data, 0o600)
	}
	if err != nil {
		return fmt.Errorf("writing %s: %w", filepath.Base(path), err)
	}
	return nil
}

func (r *Runner) file(kind string) string {
	return filepath.Join(Place, fmt.Sprintf("%s.%d", kind, r.calls.Add(1)))
}

// run has runc start a program, and returns that.
func (r *Runner) run(stdio [3]*os.File, args ...string) (*os.Process, error) {
	pidFile := r.file("pid")
	defer os.Remove(pidFile)
	cmd := exec.Command("runc")
	// A nil file is no nil reader.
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
		return nil, fmt.Errorf("runc does not say what it has started: %w", err)
	}
	pid, err := strconv.Atoi(string(data))
	if err != nil {
		return nil, fmt.Errorf("runc does not say what it has started: %w", err)
	}
	return os.FindProcess(pid)
}

// maxOpen is the soft limit on a program's open files.
const maxOpen = 65536

// Rlimits returns the resource limits for a program whose user may have the given number of
// processes and threads. No limit exceeds the server's own.
func Rlimits(processes uint32) ([]specs.POSIXRlimit, error) {
	var list []specs.POSIXRlimit
	for _, l := range []struct {
		name       string
		which      int
		soft, hard uint64
	}{{"RLIMIT_NPROC", unix.RLIMIT_NPROC, uint64(processes), uint64(processes)}, {"RLIMIT_NOFILE", unix.RLIMIT_NOFILE, maxOpen, math.MaxUint64}} {
		var own unix.Rlimit
		if err := unix.Getrlimit(l.which, &own); err != nil {
			return nil, fmt.Errorf("finding out about limits: %w", err)
		}
		list = append(list, specs.POSIXRlimit{Type: l.name, Soft: min(l.soft, own.Max), Hard: min(l.hard, own.Max)})
	}
	return list, nil
}

// call runs runc. The control groups are read-only to it, which --rootless has it take: what
// it starts stays in the keeper's.
func (r *Runner) call(cmd *exec.Cmd, args ...string) error {
	log := r.file("log")
	defer os.Remove(log)
	cmd.Args = append([]string{"runc", "--root", filepath.Join(Place, "runc"), "--rootless=true", "--log", log, "--log-format", "json"}, args...)
	err := cmd.Run()
	if errors.Is(err, exec.ErrNotFound) {
		return errNoRunc
	}
	if said := lastError(log); err != nil && said != "" {
		return errors.New(said)
	}
	return err
}

// lastError is what runc has said last.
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
	// What it did is known; why it failed matters.
	text := last.Msg
	for _, begin := range []string{"runc create failed: ", "exec failed: ", "unable to start container process: "} {
		text = strings.TrimPrefix(text, begin)
	}
	return text
}
