package proc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/host/nofollow"
)

// The log of a process is compared with maxLogBytes every logCheckInterval.
const maxLogBytes, logCheckInterval = 1 << 20, 2 * time.Second

// Options configures Processes.
type Options struct {
	// Thread is the OS thread that forks the processes. The kernel kills them when that thread
	// exits.
	Thread *Thread
	// Tree provides a cgroup for each process. If it is not usable, process groups are used
	// instead.
	Tree *cgroup.Tree
	// Env is the environment of every process. A process with its own user gets only publicVariables of it.
	Env []string
	// Allowed returns an error if running processes is currently forbidden. It is called before a
	// start and again once the process exists, so that a process is killed if permission was
	// revoked while it was starting.
	Allowed func() error
	// File returns a duplicate of the descriptor named in Process.Files, or nil if there is none.
	File func(name string) *os.File
	// OnExit is called after a process and all its descendants have exited.
	OnExit func(Exit)
	Log    *slog.Logger
}

// Processes manages children of this process. It is safe for concurrent use.
type Processes struct {
	opts Options
	wg   sync.WaitGroup

	mu     sync.Mutex
	closed bool // set by Close; rejects further starts
	byID   map[string]*process
	exits  Exits
}

// process tracks a child and its descendants. Its pid field is 0 in two phases: while the child is
// starting, and after the child has exited but its descendants are still being killed.
type process struct {
	pid    int
	exited chan struct{}
	// group is nil if cgroups are unavailable.
	group *cgroup.Group
	// releasing waits for the goroutine that detaches the process's NBD devices. That goroutine
	// must finish before the ID is reused. It finds the devices by a tag, and the next process with
	// the same ID uses the same tag.
	releasing sync.WaitGroup
	// killRequested is set if Kill was called while the process was starting.
	killRequested bool
}

// New returns an empty Processes.
func New(o Options) *Processes { return &Processes{opts: o, byID: map[string]*process{}} }

// Reserve claims the ID for a new process, provided that starting one is allowed, and returns the
// function that starts the process. A call to Kill for that ID is effective as soon as Reserve
// returns, even before the process has started.
func (s *Processes) Reserve(id string) (start func(Process) (pid int, err error), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case id == "":
		return nil, errors.New("process ID is required")
	case s.byID[id] != nil:
		return nil, ErrExists
	}
	if err := s.allowed(); err != nil {
		return nil, err
	}
	one := &process{exited: make(chan struct{})}
	s.byID[id] = one
	return func(p Process) (int, error) { return s.start(p, one) }, nil
}

// allowed returns an error if running processes is currently forbidden. The caller must hold s.mu.
func (s *Processes) allowed() error {
	if s.closed {
		return errors.New("shutting down; not starting new processes")
	}
	return s.opts.Allowed()
}

// start runs a process under its reserved ID.
func (s *Processes) start(p Process, one *process) (pid int, err error) {
	cmd, err := s.spawn(p, one)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		delete(s.byID, p.ID)
		close(one.exited)
		return 0, fmt.Errorf("start %s: %w", p.ID, err)
	}
	one.pid = cmd.Process.Pid
	s.wg.Go(func() { s.wait(p.ID, one, cmd) })
	err = s.allowed()
	if one.killRequested {
		err = fmt.Errorf("%s was killed while starting", p.ID)
	}
	if err != nil {
		s.signal(p.ID, one)
		return 0, err
	}
	return one.pid, nil
}

// limitLog empties a process's log whenever it exceeds maxLogBytes, and closes it when the process has exited. A guest can make
// its hypervisor print errors at will, and no quota counts them.
func (s *Processes) limitLog(log *os.File, exited <-chan struct{}) {
	defer log.Close()
	for ticks := time.Tick(logCheckInterval); ; {
		select {
		case <-exited:
			return
		case <-ticks:
		}
		info, err := log.Stat()
		if err == nil && info.Size() > maxLogBytes {
			err = log.Truncate(0)
		}
		if err != nil {
			s.opts.Log.Error("failed to limit the log of a process", "err", err)
		}
	}
}

// spawn starts a process in its own cgroup.
func (s *Processes) spawn(p Process, one *process) (_ *exec.Cmd, err error) {
	log, err := nofollow.OpenFile(p.LogPath, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open log file: %w", err)
	}
	s.wg.Go(func() { s.limitLog(log, one.exited) }) // A failed start closes one.exited too.
	cmd := exec.Command(p.Path, p.Args...)
	cmd.Dir, cmd.Env = p.Dir, s.opts.Env
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if p.User != 0 {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: p.User, Gid: p.User, Groups: p.Groups}
		cmd.Env = publicVariables(cmd.Environ())
	}
	if cmd.SysProcAttr.Cloneflags, err = cloneFlags(p.Namespaces); err != nil {
		return nil, err
	}
	for _, name := range p.Files {
		f := s.opts.File(name)
		if f == nil {
			return nil, fmt.Errorf("no stored file descriptor %q", name)
		}
		defer f.Close()
		cmd.ExtraFiles = append(cmd.ExtraFiles, f)
	}
	if one.group, err = s.group(p); err != nil {
		return nil, err
	}
	start := cmd.Start
	if one.group != nil {
		cmd.Env = append(cmd.Environ(), cgroup.DevicesVariable+"="+one.group.Devices(), cgroup.IOVariable+"="+one.group.IODir())
		start = func() error { return one.group.Start(cmd.SysProcAttr, cmd.Start) }
	}
	if err := s.opts.Thread.Do(start); err != nil {
		if one.group != nil {
			err = errors.Join(err, one.group.Destroy())
		}
		return nil, err
	}
	return cmd, nil
}

// publicVariables returns the part of an environment that a process of another user may see. The rest may hold
// credentials, such as those of a proxy.
func publicVariables(env []string) []string {
	public := []string{"PATH", "TZ", "LANG", "TMPDIR", "LD_LIBRARY_PATH", "QEMU_MODULE_DIR"}
	return slices.DeleteFunc(env, func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return !slices.Contains(public, name)
	})
}

// group creates a process's cgroup. It returns nil if cgroups are unavailable.
func (s *Processes) group(p Process) (*cgroup.Group, error) {
	if !s.opts.Tree.Usable() {
		return nil, nil
	}
	group, err := s.opts.Tree.Create(p.ID)
	if err != nil {
		return nil, err
	}
	if err := group.Set(p.Limits); err != nil {
		return nil, errors.Join(err, group.Destroy())
	}
	return group, nil
}

// wait reaps a process and kills its remaining descendants. A PID can be reused as soon as the
// process is reaped, so a concurrent signal could hit an unrelated process. To prevent that, wait
// first waits for the exit without reaping, and then reaps the process while holding s.mu.
func (s *Processes) wait(id string, one *process, cmd *exec.Cmd) {
	for {
		err := unix.Waitid(unix.P_PID, one.pid, nil, unix.WEXITED|unix.WNOWAIT, nil)
		if !errors.Is(err, unix.EINTR) {
			break
		}
	}
	s.mu.Lock()
	pid := one.pid
	one.pid = 0
	_ = cmd.Wait() // The result is also in cmd.ProcessState.
	s.mu.Unlock()
	// The descendants must be gone before the ID can be reused.
	if one.group != nil {
		if err := one.group.Destroy(); err != nil {
			s.opts.Log.Error("failed to kill descendants of process", "id", id, "err", err)
		}
	}
	one.releasing.Wait()
	exit := Exit{ID: id, Code: cmd.ProcessState.ExitCode(), Description: cmd.ProcessState.String()}
	s.mu.Lock()
	delete(s.byID, id)
	s.exits.Add(exit)
	s.mu.Unlock()
	s.opts.Log.Info("process exited", "id", id, "pid", pid, "how", exit.Description)
	close(one.exited)
	s.opts.OnExit(exit)
}

// Signal kills a process without waiting for it, and returns a channel that is closed when the
// process has exited. An unknown ID is not an error.
func (s *Processes) Signal(id string) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch one := s.byID[id]; {
	case one == nil:
	case one.pid == 0:
		one.killRequested = true
	default:
		s.signal(id, one)
	}
	return s.done(id)
}

// Kill kills a process and waits until it has exited. An unknown ID is not an error.
func (s *Processes) Kill(ctx context.Context, id string) error {
	exited := s.Signal(id)
	if chans.IsClosed(exited) {
		return nil
	}
	select {
	case <-exited:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for %s to exit: %w", id, ctx.Err())
	}
}

// KillAll signals all processes without waiting and returns their number. It first kills all
// cgroups at once, so that a thousand processes do not die one after another.
func (s *Processes) KillAll() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.byID) == 0 {
		return 0
	}
	if err := s.opts.Tree.KillAll(); err != nil {
		s.opts.Log.Error("failed to kill cgroups", "err", err)
	}
	for id, one := range s.byID {
		if one.pid != 0 { // If the process is still starting, start rechecks the permission to run and kills it.
			s.signal(id, one)
		}
	}
	return len(s.byID)
}

// signal kills a process and its descendants. It kills the cgroup, and also the process group in
// case there is no cgroup or killing the cgroup fails. The caller must hold s.mu, which prevents
// the PID from being reaped and reused.
func (s *Processes) signal(id string, one *process) {
	if one.group != nil {
		if err := one.group.Kill(); err != nil {
			s.opts.Log.Error("failed to kill cgroup", "id", id, "err", err)
		}
		// Detach the process's NBD devices in the background, because that can be slow and the
		// caller holds s.mu.
		one.releasing.Go(func() {
			if err := one.group.Release(); err != nil {
				s.opts.Log.Error("failed to release devices of killed process", "id", id, "err", err)
			}
		})
	}
	if err := unix.Kill(-one.pid, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
		s.opts.Log.Error("failed to kill process", "id", id, "pid", one.pid, "err", err)
	}
}

// Limit changes the CPU limits of a running process.
func (s *Processes) Limit(id string, l cgroup.Limits) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	one := s.byID[id]
	if one == nil || one.pid == 0 {
		return fmt.Errorf("%s is not running", id)
	}
	if can, _ := s.opts.Tree.Limits(); !can {
		if l == (cgroup.Limits{}) {
			return nil
		}
		return fmt.Errorf("%w (guest isolation: %s)", ErrCannotLimit, s.opts.Tree.Describe())
	}
	return one.group.SetCPU(l)
}

// List returns the running processes.
func (s *Processes) List() []Running {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := []Running{}
	for id, one := range s.byID {
		if one.pid != 0 {
			list = append(list, Running{ID: id, PID: one.pid})
		}
	}
	return list
}

// Done returns a channel that is closed when the process has exited. For an unknown ID, the
// returned channel is already closed.
func (s *Processes) Done(id string) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.done(id)
}

// done is like Done, but the caller must hold s.mu.
func (s *Processes) done(id string) <-chan struct{} {
	if one := s.byID[id]; one != nil {
		return one.exited
	}
	gone := make(chan struct{})
	close(gone)
	return gone
}

// Exits returns the most recent exits.
func (s *Processes) Exits() []Exit {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.exits.All()
}

// Empty reports whether there are no processes and no reservations.
func (s *Processes) Empty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.byID) == 0
}

// Has reports whether a process or a reservation with this ID exists.
func (s *Processes) Has(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byID[id] != nil
}

// Close prevents further starts, kills all processes and waits until they have exited.
func (s *Processes) Close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.KillAll()
	s.wg.Wait()
}
