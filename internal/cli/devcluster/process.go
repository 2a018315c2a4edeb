package devcluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/procstat"
)

// markEnv is the environment variable that identifies a server's processes. They all inherit it, so
// they can be found even after they have been reparented.
const markEnv = "ARGON_DEV_SERVER"

// Part is a category of a server's processes.
type Part string

// The parts of a server.
const (
	Supervisor Part = "supervisor"
	Daemon     Part = "daemon"
	Guests     Part = "guests"
	// Helpers are the programs that the daemon runs itself, such as the QEMU that detects hardware
	// acceleration. Guests are started by the supervisor.
	Helpers Part = "helpers"
	// Ceph consists of the Ceph daemons that the supervisor runs.
	Ceph Part = "ceph"
)

// Parts lists all parts.
var Parts = []Part{Supervisor, Daemon, Guests, Helpers, Ceph}

// process is one process of a server.
type process struct {
	pid, parent int
	state       procstat.State
	part        Part
	marked      bool
}

// processesOf returns a server's live processes: those whose markEnv environment variable is set to
// mark, and their descendants.
func processesOf(mark string) ([]process, error) {
	pids, err := allPIDs()
	var all []process
	for _, pid := range pids {
		if p, ok := readProcess(pid, mark); ok {
			all = append(all, p)
		}
	}
	return classifyHelpers(withDescendants(all)), err
}

// allPIDs returns the PIDs of all processes on the host.
func allPIDs() ([]int, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	var pids []int
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids, nil
}

// readProcess reads a process's details. It returns false if the process has exited or is a zombie.
func readProcess(pid int, mark string) (process, bool) {
	dir := filepath.Join("/proc", strconv.Itoa(pid))
	stat, err := procstat.Read(pid)
	if err != nil || stat.State.Exited() {
		return process{}, false
	}
	p := process{pid: pid, state: stat.State, parent: stat.Parent}
	// Ignore the error. The environment of another user's process is unreadable, but such a process
	// is not part of the server.
	environ, _ := os.ReadFile(filepath.Join(dir, "environ"))
	p.marked = slices.Contains(strings.Split(string(environ), "\x00"), markEnv+"="+mark)
	cmdline, _ := os.ReadFile(filepath.Join(dir, "cmdline"))
	p.part = partOf(strings.Split(string(cmdline), "\x00"))
	return p, true
}

func partOf(args []string) Part {
	switch {
	case slices.Contains(args, "--role=daemon"):
		return Daemon
	case slices.Contains([]string{"ceph-mon", "ceph-mgr", "ceph-osd", "ceph-mds"}, args[0]):
		return Ceph
	case slices.Contains(args, "server"):
		return Supervisor
	case slices.Contains(args, "-nodefaults") && !slices.Contains(args, "-name"):
		return Helpers // QEMU without a machine
	}
	return Guests
}

// classifyHelpers marks the daemon's descendants as helpers. Their arguments do not distinguish them
// from the processes of a container.
func classifyHelpers(all []process) []process {
	byPID := make(map[int]*process)
	for i := range all {
		byPID[all[i].pid] = &all[i]
	}
	for changed := true; changed; {
		changed = false
		for _, p := range byPID {
			if parent := byPID[p.parent]; p.part == Guests && parent != nil && (parent.part == Daemon || parent.part == Helpers) {
				p.part, changed = Helpers, true
			}
		}
	}
	return all
}

// withDescendants returns the processes that carry the server's marker in their environment, and
// their descendants.
func withDescendants(all []process) []process {
	in := make(map[int]bool)
	for grown := true; grown; {
		grown = false
		for _, p := range all {
			if !in[p.pid] && (p.marked || in[p.parent]) {
				in[p.pid], grown = true, true
			}
		}
	}
	return slices.DeleteFunc(all, func(p process) bool { return !in[p.pid] })
}

// freeze sends SIGSTOP to the processes of the given server components, including any that they
// start in the meantime, and returns the processes once all have stopped.
//
// A process in uninterruptible sleep (state D) is signaled once and not waited for. It may be
// blocked on a disk that a stopped process serves, and it will stop as soon as it wakes. The same
// applies to a process in a frozen cgroup.
func freeze(ctx context.Context, mark string, parts []Part) ([]process, error) {
	signaled := map[int]bool{}
	for {
		found, err := processesOf(mark)
		if err != nil {
			return nil, err
		}
		found = slices.DeleteFunc(found, func(p process) bool { return !slices.Contains(parts, p.part) })
		allStopped := true
		for _, p := range found {
			if p.state != 'T' && p.state != 't' && (!signaled[p.pid] || p.state != 'D' && !cgroup.Frozen(p.pid)) {
				allStopped, signaled[p.pid] = false, true
				if err := signal(p, mark, unix.SIGSTOP); err != nil {
					return nil, err
				}
			}
		}
		if allStopped {
			return found, nil
		}
		if err := pause(ctx); err != nil {
			return nil, fmt.Errorf("stop processes of %s: %w", mark, err)
		}
	}
}

// kill kills the processes of the given server components simultaneously, like a power cut. It
// sends SIGSTOP to them all first, so that none can observe another's death.
func kill(ctx context.Context, mark string, parts []Part) error {
	frozen, err := freeze(ctx, mark, parts)
	if err != nil {
		return err
	}
	var ends []unix.PollFd
	defer func() {
		for _, e := range ends {
			_ = unix.Close(int(e.Fd))
		}
	}()
	for _, p := range frozen {
		if fd, err := unix.PidfdOpen(p.pid, 0); err == nil { // Otherwise the process is already gone.
			ends = append(ends, unix.PollFd{Fd: int32(fd), Events: unix.POLLIN})
		}
		if err := signal(p, mark, unix.SIGKILL); err != nil {
			return err
		}
	}
	for _, p := range frozen {
		if err := thawV1(p.pid, mark); err != nil {
			return err
		}
	}
	for _, e := range ends {
		if err := waitExited(ctx, e); err != nil {
			return fmt.Errorf("wait for processes of %s to exit: %w", mark, err)
		}
	}
	return nil
}

// thawV1 thaws the server's cgroup v1 freezer groups that contain a killed process. Unlike the v2
// freezer, the v1 freezer delays even SIGKILL.
func thawV1(pid int, mark string) error {
	groups, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid)) // The process may have exited.
	_, group, _ := strings.Cut(string(groups), ":freezer:")
	group, _, _ = strings.Cut(group, "\n")
	for ; strings.Contains(group, cgroup.ServerName(mark)); group = filepath.Dir(group) {
		err := os.WriteFile(filepath.Join("/sys/fs/cgroup/freezer", group, "freezer.state"), []byte("THAWED"), 0)
		if err != nil && !errors.Is(err, os.ErrNotExist) && !errors.Is(err, unix.ENODEV) { // The group may have been removed.
			return fmt.Errorf("thaw process %d: %w", pid, err)
		}
	}
	return nil
}

// waitExited waits on a pidfd until the process has exited. Until then it may still have files
// open, even if /proc no longer shows it.
func waitExited(ctx context.Context, p unix.PollFd) error {
	for {
		if n, err := unix.Poll([]unix.PollFd{p}, 0); n > 0 || err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
		if err := pause(ctx); err != nil {
			return err
		}
	}
}

// supervisorHeadStart is the delay between resuming a paused server's supervisor and resuming its
// other processes.
const supervisorHeadStart = 50 * time.Millisecond

// thaw resumes all processes of a paused server, starting with the supervisor. This mimics a real
// host that wakes from suspension, where the supervisor resumes together with the guests and finds
// its fencing timer expired. Signals can only be sent one at a time, so in any other order a guest
// could run while the supervisor is still stopped.
func thaw(mark string) error {
	found, err := processesOf(mark)
	isSupervisor := func(p process) bool { return p.part == Supervisor }
	for _, first := range []bool{true, false} {
		for _, p := range found {
			if isSupervisor(p) == first {
				err = errors.Join(err, signal(p, mark, unix.SIGCONT))
			}
		}
		if first && slices.ContainsFunc(found, isSupervisor) {
			time.Sleep(supervisorHeadStart)
		}
	}
	return err
}

// signal sends a signal to a process, unless its PID has been reused.
func signal(p process, mark string, s unix.Signal) error {
	handle, err := os.FindProcess(p.pid)
	if err != nil {
		return nil // The process is gone.
	}
	defer func() { _ = handle.Release() }()
	// The process handle now identifies one specific process, so check again that it is the
	// expected process. If the PID is reused later, the handle still refers to the old process, and
	// the signal cannot reach the new one.
	if now, ok := readProcess(p.pid, mark); !ok || now.marked != p.marked {
		return nil
	}
	if err := handle.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("send %v to process %d: %w", s, p.pid, err)
	}
	return nil
}

// processPollInterval is the interval for polling process state.
const processPollInterval = 5 * time.Millisecond

func pause(ctx context.Context) error { return backoff.Sleep(ctx, processPollInterval) }
