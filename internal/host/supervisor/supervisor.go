package supervisor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/fdpass"
	"github.com/argon-cluster/argon/internal/host/proc"
)

// Options configures a supervisor.
type Options struct {
	// Daemon is the daemon's executable and arguments.
	Daemon []string
	// Groups configures the guests' cgroups.
	Groups cgroup.Options
	// Watchdog is the path of the watchdog device, which resets the host unless it is fed. Empty
	// disables the watchdog.
	Watchdog string
	// OnFence, if set, is called after every change to the fence, with the CLOCK_BOOTTIME until which
	// each guest may execute. It is for guests that a cgroup cannot freeze, such as Xen domains. The
	// function owns the map, and must not call back into the supervisor.
	OnFence func(until map[string]time.Duration)
	// Restart receives requests to replace the running daemon, for example after an upgrade. Guests
	// keep running.
	Restart <-chan os.Signal
	// FatalExitCode is the exit code with which the daemon reports a permanent failure. The daemon
	// is then not restarted.
	FatalExitCode int
	// StopTimeout is how long a stopping daemon may spend migrating or shutting down its machines
	// before it detaches its volumes.
	StopTimeout time.Duration
	// Output receives the daemon's output. If nil, the daemon inherits the supervisor's stdout and
	// stderr.
	Output io.Writer
	Log    *slog.Logger
}

// ExitError reports that the daemon failed to start or failed permanently. The daemon has already
// printed everything that the user needs to see.
type ExitError struct{ Code int }

func (e *ExitError) Error() string { return fmt.Sprintf("daemon exited with code %d", e.Code) }

const (
	// fdEnv is the environment variable that tells the daemon which file descriptor is its end of
	// the connection to the supervisor. childFD is the number of that descriptor.
	fdEnv   = "ARGON_GUARD_FD"
	childFD = 3
	// featuresEnv is the environment variable in which the supervisor lists its optional features.
	// These are the features that were added after the first release of the supervisor. The daemon
	// needs the list because an upgrade replaces the daemon but leaves the old supervisor running.
	featuresEnv       = "ARGON_GUARD_KNOWS"
	supportedFeatures = "about,limit,user,keep,lower,status,exit,parts,freeze,services,groups"
	// storedFilesEnv is the environment variable that lists the names of the files in the fd store,
	// as a JSON array. The daemon inherits those files as consecutive descriptors after childFD.
	storedFilesEnv = "ARGON_GUARD_KEPT"

	// stopTimeout is how long a daemon may take to detach its volumes.
	stopTimeout = 10 * time.Second
	// stableRunTime is how long a daemon must run for the restart backoff to reset.
	stableRunTime = time.Minute
)

// Run runs the daemon and its guests, restarting the daemon whenever it exits. When ctx is done,
// Run stops the daemon and kills the guests. It returns an *ExitError if the daemon exits before it
// has ever become ready, or exits with the fatal exit code.
func Run(ctx context.Context, o Options) error {
	groups, err := cgroup.Open(o.Groups)
	if err != nil {
		return err
	}
	defer groups.Close()
	timer, err := newAlarm()
	if err != nil {
		return err
	}
	t := proc.NewThread()
	defer t.Close()
	g := &supervisor{opts: o, thread: t, manager: serviceManager{o.Log}}
	defer context.AfterFunc(ctx, g.manager.stopping)()
	g.guests = newGuests(boottime.Now, timer, proc.Options{Thread: t, Tree: groups, File: g.fdStore.get, OnExit: g.exited, Log: o.Log})
	g.guests.onFence = o.OnFence
	g.services = proc.NewServices(t, guestEnv(os.Environ()), o.Log)
	o.Log.Info("guest process control: " + groups.Describe())
	var watching sync.WaitGroup
	watching.Go(func() {
		for timer.wait() == nil {
			g.enforce()
		}
	})
	err = g.runWithWatchdog(ctx)
	g.guests.Close()
	g.services.Close() // Services stop last, because the daemon and the guests may depend on them.
	g.fdStore.close()
	timer.close()
	watching.Wait()
	return err
}

// runWithWatchdog supervises the daemon while feeding the watchdog, if one is configured.
func (g *supervisor) runWithWatchdog(ctx context.Context) error {
	if g.opts.Watchdog == "" {
		return g.superviseDaemon(ctx)
	}
	dog, err := openWatchdog(g.opts.Watchdog)
	if err != nil {
		return err
	}
	ended := make(chan struct{})
	var feeding sync.WaitGroup
	feeding.Go(func() { dog.run(ended, g.guests.fenced, g.opts.Log) })
	err = g.superviseDaemon(ctx)
	g.guests.Close()
	close(ended)
	feeding.Wait()
	return err
}

// supervisor holds the state of a running supervisor.
type supervisor struct {
	opts     Options
	thread   *proc.Thread
	guests   *guests
	services *proc.Services
	fdStore  fdStore
	manager  serviceManager

	mu      sync.Mutex
	current *conn
	started bool // a daemon has become ready at least once
}

// exited notifies the daemon that a guest has exited.
func (g *supervisor) exited(how proc.Exit) {
	g.mu.Lock()
	c := g.current
	g.mu.Unlock()
	if c != nil {
		c.send(response{Exited: how.ID, Exit: &how})
	}
}

func (g *supervisor) ready() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.started = true
}

func (g *supervisor) everStarted() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.started
}

// restartBackoff is the delay between restarts of a daemon that keeps exiting.
var restartBackoff = backoff.Exponential{Initial: 100 * time.Millisecond, Max: 5 * time.Second}

// superviseDaemon runs the daemon and restarts it when it exits.
func (g *supervisor) superviseDaemon(ctx context.Context) error {
	failures := 0
	for {
		began := time.Now()
		restartRequested, err := g.runDaemonUntilRestart(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if restartRequested {
			g.opts.Log.Info("restarting daemon on request")
			continue
		}
		exit := (*exec.ExitError)(nil)
		ended := errors.As(err, &exit) && exit.Exited()
		started := g.everStarted()
		switch {
		case ended && (!started || exit.ExitCode() == g.opts.FatalExitCode):
			return &ExitError{Code: exit.ExitCode()}
		case err != nil && exit == nil && !started:
			return err
		}
		if failures++; time.Since(began) > stableRunTime {
			failures = 1
		}
		pause := restartBackoff.After(failures)
		g.manager.status(false, "daemon exited; restarting")
		g.opts.Log.Error("daemon exited; restarting", "err", err, "pause", pause)
		if backoff.Sleep(ctx, pause) != nil {
			return nil
		}
	}
}

// errRestartRequested is the cancellation cause for a requested daemon restart.
var errRestartRequested = errors.New("daemon restart requested")

// runDaemonUntilRestart runs a daemon until it exits, a restart is requested or ctx is done.
func (g *supervisor) runDaemonUntilRestart(ctx context.Context) (restartRequested bool, err error) {
	ctx, stop := context.WithCancelCause(ctx)
	var waiting sync.WaitGroup
	waiting.Go(func() {
		select {
		case <-g.opts.Restart:
			g.manager.reloading()
			stop(errRestartRequested)
		case <-ctx.Done():
		}
	})
	err = g.runDaemon(ctx)
	stop(nil)
	waiting.Wait()
	return errors.Is(context.Cause(ctx), errRestartRequested), err
}

// runDaemon runs a daemon until it exits or ctx is done.
func (g *supervisor) runDaemon(ctx context.Context) error {
	ours, theirs, err := fdpass.Pair(unix.SOCK_STREAM)
	if err != nil {
		return err
	}
	cmd := exec.Command(g.opts.Daemon[0], g.opts.Daemon[1:]...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if g.opts.Output != nil {
		cmd.Stdout, cmd.Stderr = g.opts.Output, g.opts.Output
		// Limit the wait for the daemon's output, because the daemon's children may outlive it and
		// keep the output pipe open.
		cmd.WaitDelay = time.Second
	}
	names, files := g.fdStore.all()
	cmd.ExtraFiles = append([]*os.File{theirs}, files...) // These become childFD and the following descriptors.
	cmd.Env = append(guestEnv(os.Environ()), fdEnv+"="+strconv.Itoa(childFD), featuresEnv+"="+supportedFeatures, storedFilesEnv+"="+names)
	// Use a separate process group so that Ctrl-C in a terminal reaches only the supervisor, which
	// then stops the daemon gracefully.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	err = g.thread.Do(cmd.Start)
	_ = theirs.Close()
	if err != nil {
		return errors.Join(fmt.Errorf("start daemon: %w", err), ours.Close())
	}

	c := &conn{nc: ours, guests: g.guests, services: g.services, fdStore: &g.fdStore, ready: g.ready, manager: g.manager}
	g.mu.Lock()
	g.current = c
	g.mu.Unlock()
	ended := make(chan struct{})
	var serving sync.WaitGroup
	serving.Go(func() {
		err := c.serve(context.WithoutCancel(ctx))
		select {
		case <-ended: // The connection closed because the daemon exited.
			return
		default:
		}
		if err != nil {
			// The daemon can no longer be controlled, so replace it.
			g.opts.Log.Error("daemon sent an invalid request or stopped reading responses; killing it", "err", err)
			_ = cmd.Process.Kill()
		}
	})
	serving.Go(func() { stopWhenDone(ctx, cmd.Process, g.opts.StopTimeout, ended) })
	err = cmd.Wait()
	close(ended)
	_ = ours.Close()
	defer serving.Wait()
	// The daemon's backstop may have frozen all guests, and can no longer undo that. A pending start
	// request cannot finish before the thaw.
	g.enforce()
	if err := g.guests.opts.Tree.Thaw(); err != nil {
		g.opts.Log.Error("failed to thaw the guests' parent cgroup", "err", err)
	}
	return err
}

// enforce freezes the guests that may no longer execute.
func (g *supervisor) enforce() {
	if err := g.guests.enforce(); err != nil {
		g.opts.Log.Error("failed to schedule the next fencing check", "err", err)
	}
}

// stopWhenDone signals the daemon to stop when ctx is done, and kills it after a timeout. For a
// restart the signal is SIGHUP, which tells the daemon to leave its guests running for the next
// daemon.
func stopWhenDone(ctx context.Context, p *os.Process, machines time.Duration, ended <-chan struct{}) {
	select {
	case <-ctx.Done():
	case <-ended:
		return
	}
	how := unix.SIGTERM
	if errors.Is(context.Cause(ctx), errRestartRequested) {
		how, machines = unix.SIGHUP, 0
	}
	_ = p.Signal(how) // The daemon may already have exited.
	select {
	case <-time.After(machines + stopTimeout):
		_ = p.Kill()
	case <-ended:
	}
}
