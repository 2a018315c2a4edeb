package proc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/nofollow"
)

// Options are what Processes are made with.
type Options struct {
	// Thread is what they are started from: they end with it.
	Thread *Thread
	// Tree has a control group for each; where it is not usable, there are process
	// groups.
	Tree *cgroup.Tree
	// Env is their environment.
	Env []string
	// Allowed returns why nothing may run now. It is asked before a start, and again
	// once the process is there: none may outlive it.
	Allowed func() error
	// File returns a copy of what Process.Files names; nil if there is none.
	File func(name string) *os.File
	// Ended is told of each that has ended, with all that it had started.
	Ended func(Exit)
	Log   *slog.Logger
}

// Processes are children of this process. Safe for concurrent use.
type Processes struct {
	opts Options
	wg   sync.WaitGroup

	mu     sync.Mutex
	closed bool // no more starts
	byID   map[string]*process
	exits  Exits
}

// process is one with what it has started; without a pid it is being started, or
// has ended and the rest is being ended.
type process struct {
	pid  int
	gone chan struct{}
	// group is nil where there are no control groups.
	group *cgroup.Group
	// releasing is under way while its devices are taken away: the next one of this id has
	// the same.
	releasing sync.WaitGroup
	// doomed: it was to be killed while it was being started.
	doomed bool
}

// New makes Processes, none yet.
func New(o Options) *Processes { return &Processes{opts: o, byID: map[string]*process{}} }

// Reserve makes a place for a process, if it may be started: start does so. From then
// on it can be killed.
func (s *Processes) Reserve(id string) (start func(Process) (pid int, err error), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case id == "":
		return nil, errors.New("a process needs an id")
	case s.byID[id] != nil:
		return nil, ErrExists
	}
	if err := s.allowed(); err != nil {
		return nil, err
	}
	one := &process{gone: make(chan struct{})}
	s.byID[id] = one
	return func(p Process) (int, error) { return s.start(p, one) }, nil
}

// allowed returns why nothing may run now. The caller holds mu.
func (s *Processes) allowed() error {
	if s.closed {
		return errors.New("no more processes are started")
	}
	return s.opts.Allowed()
}

// start runs a process in the place that was reserved for it.
func (s *Processes) start(p Process, one *process) (pid int, err error) {
	cmd, err := s.spawn(p, one)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		delete(s.byID, p.ID)
		close(one.gone)
		return 0, fmt.Errorf("starting %s: %w", p.ID, err)
	}
	one.pid = cmd.Process.Pid
	s.wg.Go(func() { s.wait(p.ID, one, cmd) })
	err = s.allowed()
	if one.doomed {
		err = fmt.Errorf("%s was killed while it was being started", p.ID)
	}
	if err != nil {
		s.signal(p.ID, one)
		return 0, err
	}
	return one.pid, nil
}

// spawn starts a process in a control group of its own.
func (s *Processes) spawn(p Process, one *process) (_ *exec.Cmd, err error) {
	log, err := nofollow.OpenFile(p.LogPath, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, fmt.Errorf("opening its log: %w", err)
	}
	defer log.Close()
	cmd := exec.Command(p.Path, p.Args...)
	cmd.Dir, cmd.Env = p.Dir, s.opts.Env
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if p.User != 0 {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: p.User, Gid: p.User, Groups: p.Groups}
	}
	if cmd.SysProcAttr.Cloneflags, err = cloneFlags(p.Namespaces); err != nil {
		return nil, err
	}
	for _, name := range p.Files {
		f := s.opts.File(name)
		if f == nil {
			return nil, fmt.Errorf("nothing is kept as %q", name)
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
			err = errors.Join(err, one.group.End())
		}
		return nil, err
	}
	return cmd, nil
}

// group makes a process's control group; nil where there are none.
func (s *Processes) group(p Process) (*cgroup.Group, error) {
	if !s.opts.Tree.Usable() {
		return nil, nil
	}
	group, err := s.opts.Tree.Make(p.ID)
	if err != nil {
		return nil, err
	}
	if err := group.Set(p.Limits); err != nil {
		return nil, errors.Join(err, group.End())
	}
	return group, nil
}

// wait reaps a process and ends what it left. Its pid may be another's once Wait has
// returned, so that must not overlap with a signal: first it is only seen to have
// ended.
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
	_ = cmd.Wait() // what it says is in the state, too
	s.mu.Unlock()
	// What it has started ends with it: only then may it run again.
	if one.group != nil {
		if err := one.group.End(); err != nil {
			s.opts.Log.Error("what a process has started can't be ended", "id", id, "err", err)
		}
	}
	one.releasing.Wait()
	exit := Exit{ID: id, Code: cmd.ProcessState.ExitCode(), How: cmd.ProcessState.String()}
	s.mu.Lock()
	delete(s.byID, id)
	s.exits.Add(exit)
	s.mu.Unlock()
	s.opts.Log.Info("a process has ended", "id", id, "pid", pid, "how", exit.How)
	close(one.gone)
	s.opts.Ended(exit)
}

// Kill ends a process and returns when it is gone. One that is not there is gone.
func (s *Processes) Kill(ctx context.Context, id string) error {
	s.mu.Lock()
	one := s.byID[id]
	switch {
	case one == nil:
	case one.pid == 0:
		one.doomed = true
	default:
		s.signal(id, one)
	}
	s.mu.Unlock()
	if one == nil {
		return nil
	}
	select {
	case <-one.gone:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("waiting for the end of %s: %w", id, ctx.Err())
	}
}

// KillAll begins to end all, and says how many there were. All groups are killed at
// once first: a thousand processes must not end one after the other.
func (s *Processes) KillAll() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.byID) == 0 {
		return 0
	}
	if err := s.opts.Tree.KillAll(); err != nil {
		s.opts.Log.Error("the control groups can't be killed", "err", err)
	}
	for id, one := range s.byID {
		if one.pid != 0 { // else start finds out itself
			s.signal(id, one)
		}
	}
	return len(s.byID)
}

// signal kills a process and what it has started: all of its control group, and,
// where there is none or it fails, its process group. Its pid is its own until it
// was waited for, which the caller excludes by holding mu.
func (s *Processes) signal(id string, one *process) {
	if one.group != nil {
		if err := one.group.Kill(); err != nil {
			s.opts.Log.Error("a control group can't be killed", "id", id, "err", err)
		}
		// The caller holds mu, and the kernel may take its time.
		one.releasing.Go(func() {
			if err := one.group.Release(); err != nil {
				s.opts.Log.Error("a killed process's devices can't be taken away", "id", id, "err", err)
			}
		})
	}
	if err := unix.Kill(-one.pid, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
		s.opts.Log.Error("a process can't be killed", "id", id, "pid", one.pid, "err", err)
	}
}

// Limit changes the limits of processors of a process that runs.
func (s *Processes) Limit(id string, l cgroup.Limits) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	one := s.byID[id]
	if one == nil || one.pid == 0 {
		return fmt.Errorf("%s does not run", id)
	}
	if can, _ := s.opts.Tree.Limits(); !can {
		if l == (cgroup.Limits{}) {
			return nil
		}
		return fmt.Errorf("%w: it has %s", ErrCannotLimit, s.opts.Tree.Describe())
	}
	return one.group.SetProcessors(l)
}

// List names those that run.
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

// Done is closed when one is gone, or is not there.
func (s *Processes) Done(id string) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if one := s.byID[id]; one != nil {
		return one.gone
	}
	gone := make(chan struct{})
	close(gone)
	return gone
}

// Exits are how the last ones have ended.
func (s *Processes) Exits() []Exit {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.exits.All()
}

// Empty reports whether nothing is there, not even what is about to start.
func (s *Processes) Empty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.byID) == 0
}

// Close ends all for good and waits until they are gone.
func (s *Processes) Close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.KillAll()
	s.wg.Wait()
}
