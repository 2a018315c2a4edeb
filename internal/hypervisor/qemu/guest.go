package qemu

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
)

// guest implements hypervisor.Guest for one QEMU process.
type guest struct {
	id, dir  string
	spoolDir string
	pid      int
	runner   proc.Runner
	done     <-chan struct{}
	console  *console
	// agent, screen and dialling are context-aware mutexes. They serialize use of the guest agent,
	// use of the display, and connecting to the monitor.
	agent, screen, dialling chan struct{}
	// changed is signaled when the migration status changes or a device is removed.
	changed chan struct{}
	// noOutbound blocks the guest's outbound network access. It is set from Options.
	noOutbound bool
	// runState is held in shared mode to query or change the run state. See withoutIothreads.
	runState *semaphore.Weighted

	mu   sync.Mutex
	qmp  *qmp.Client // nil if not connected
	gone bool        // the guest has exited or been released
	// pausedAt is the time of the last Pause.
	pausedAt time.Time
	// spool is the file that memory will be saved to. It is nil until PrepareSave.
	spool *os.File
}

func (g *guest) ID() string            { return g.id }
func (g *guest) PID() int              { return g.pid }
func (g *guest) Done() <-chan struct{} { return g.done }

// ExitReason implements hypervisor.Guest.
func (g *guest) ExitReason() string {
	if exit := g.runner.Exit(g.id); exit != nil {
		return exit.Description
	}
	return ""
}

// release closes the monitor connection and the spool file.
func (g *guest) release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.gone = true
	if g.qmp != nil {
		_ = g.qmp.Close()
		g.qmp = nil
	}
	if g.spool != nil {
		_ = g.spool.Close()
		g.spool = nil
	}
}

// execute runs a QMP command without arguments.
func (g *guest) execute(ctx context.Context, command string, result any) error {
	return g.executeWith(ctx, command, nil, result)
}

// executeWith runs a QMP command with arguments.
func (g *guest) executeWith(ctx context.Context, command string, args, result any) error {
	client, err := g.monitor(ctx)
	if err == nil {
		err = client.Execute(ctx, command, args, result)
	}
	if err != nil {
		return fmt.Errorf("guest %s: %w", g.id, err)
	}
	return nil
}

// passFD sends a file descriptor to QEMU and registers it under name.
func (g *guest) passFD(ctx context.Context, f *os.File, name string) error {
	client, err := g.monitor(ctx)
	if err == nil {
		err = client.ExecuteWith(ctx, f, "getfd", map[string]string{"fdname": name}, nil)
	}
	if err != nil {
		return fmt.Errorf("guest %s: pass file descriptor to QEMU: %w", g.id, err)
	}
	return nil
}

var errGone = errors.New("guest process has exited")

// monitor returns the QMP connection, reconnecting if it broke while the guest is still running. If
// QEMU hangs, reconnecting blocks until ctx is done. Concurrent callers are bounded by their own
// contexts.
func (g *guest) monitor(ctx context.Context) (*qmp.Client, error) {
	if client, err := g.connected(); client != nil || err != nil {
		return client, err
	}
	select {
	case g.dialling <- struct{}{}:
		defer func() { <-g.dialling }()
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for QEMU monitor: %w", ctx.Err())
	}
	if client, err := g.connected(); client != nil || err != nil {
		return client, err // another caller reconnected
	}
	client, err := dialMonitor(ctx, g.dir, g.pid, g.done, notifyOnChange(g.changed))
	if err != nil {
		return nil, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.gone {
		return nil, errors.Join(errGone, client.Close())
	}
	if g.qmp != nil {
		_ = g.qmp.Close()
	}
	g.qmp = client
	return client, nil
}

// connected returns the current QMP connection, or nil if there is none or it broke.
func (g *guest) connected() (*qmp.Client, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.gone:
		return nil, errGone
	case g.qmp == nil:
		return nil, nil
	}
	select {
	case <-g.qmp.Done():
		return nil, nil
	default:
		return g.qmp, nil
	}
}

// statusTimeout bounds a status query.
const statusTimeout = time.Second

// Status implements hypervisor.Guest. If QEMU does not respond in time, Status reports Halted when
// a signal has stopped the process, and otherwise returns the error.
func (g *guest) Status(ctx context.Context) (hypervisor.Status, error) {
	bounded, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	var s hypervisor.Status
	err := g.withRunState(bounded, 1, func() (err error) {
		s, err = g.status(bounded)
		return err
	})
	if err != nil && bounded.Err() != nil && ctx.Err() == nil && isStopped(g.pid) {
		return hypervisor.Status{State: hypervisor.Halted}, nil
	}
	return s, err
}

// isStopped reports whether a signal has stopped all threads of a process (state T in
// proc_pid_stat(5)). Threads stopped by a debugger are in a different state.
func isStopped(pid int) bool {
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	if err != nil || len(threads) == 0 {
		return false
	}
	for _, path := range threads {
		stat, err := os.ReadFile(path)
		if err != nil {
			return false
		}
		// The parenthesized command name before the state can contain any character.
		_, after, _ := strings.Cut(string(stat[strings.LastIndexByte(string(stat), ')')+1:]), " ")
		if !strings.HasPrefix(after, "T ") {
			return false
		}
	}
	return true
}

func (g *guest) status(ctx context.Context) (hypervisor.Status, error) {
	var answer struct {
		Running bool   `json:"running"`
		Status  string `json:"status"`
	}
	if err := g.execute(ctx, "query-status", &answer); err != nil {
		return hypervisor.Status{}, err
	}
	if state, ok := runStates[answer.Status]; ok {
		return hypervisor.Status{State: state}, nil
	}
	reason, ok := pauseReasons[answer.Status]
	if !ok {
		reason = hypervisor.PauseReason(answer.Status)
	}
	return hypervisor.Status{State: hypervisor.Paused, Reason: reason}, nil
}

// runStates and pauseReasons translate QEMU's RunState (qapi/run-state.json). Any state not listed
// also counts as paused.
var (
	runStates = map[string]hypervisor.RunState{
		"running":        hypervisor.Running,
		"suspended":      hypervisor.Running, // the guest suspended itself
		"shutdown":       hypervisor.ShutDown,
		"inmigrate":      hypervisor.Receiving,
		"finish-migrate": hypervisor.Switchover,
		"postmigrate":    hypervisor.Migrated,
	}
	pauseReasons = map[string]hypervisor.PauseReason{
		"paused":    hypervisor.ByRequest,
		"io-error":  hypervisor.ByDisk,
		"prelaunch": hypervisor.NotStarted,
	}
)

// Resume implements hypervisor.Guest. If the guest was paused by an I/O error, the failed request
// is retried.
func (g *guest) Resume(ctx context.Context) error {
	return g.withRunState(ctx, 1, func() error { return g.execute(ctx, "cont", nil) })
}

// Reset implements hypervisor.Guest.
func (g *guest) Reset(ctx context.Context) error { return g.execute(ctx, "system_reset", nil) }

// Kill implements hypervisor.Guest.
func (g *guest) Kill(ctx context.Context) error {
	if err := g.runner.Kill(ctx, g.id); err != nil {
		return fmt.Errorf("guest %s: %w", g.id, err)
	}
	return nil
}

// Console implements hypervisor.Guest.
func (g *guest) Console(context.Context) (io.ReadWriteCloser, error) { return g.console.open() }
