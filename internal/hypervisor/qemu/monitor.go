package qemu

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
)

// monitor is the QMP connection to one QEMU process. It reconnects on demand and is safe for
// concurrent use. Commands run through the methods in this file; typed queries, such as nodes, are
// defined next to the code that needs them.
type monitor struct {
	id, dir string
	pid     int
	done    <-chan struct{} // closed when the process exits
	// dialling is a context-aware mutex that serializes connection attempts.
	dialling chan struct{}
	// changed is signaled when the migration status changes or a device is removed.
	changed chan struct{}
	// events limits the rate of QEMU's events.
	events *rate.Limiter
	// crash is set once the guest is known to have crashed. QEMU's run state is not enough, because a
	// checkpoint that resumes the guest would reset it, and a watchdog expires only once.
	crash atomic.Pointer[hypervisor.PauseReason]
	// poweredOff is set once the guest has powered itself off. QEMU keeps its run state if the guest was being paused just then.
	poweredOff atomic.Bool

	mu   sync.Mutex
	qmp  *qmp.Client // nil if not connected
	gone bool        // the guest has exited or been released
}

// close closes the connection and prevents reconnecting.
func (mon *monitor) close() {
	mon.mu.Lock()
	defer mon.mu.Unlock()
	mon.gone = true
	if mon.qmp != nil {
		_ = mon.qmp.Close()
		mon.qmp = nil
	}
}

// execute runs a QMP command without arguments.
func (mon *monitor) execute(ctx context.Context, command string, result any) error {
	return mon.executeWith(ctx, command, nil, result)
}

// executeWith runs a QMP command with arguments.
func (mon *monitor) executeWith(ctx context.Context, command string, args, result any) error {
	client, err := mon.client(ctx)
	if err == nil {
		err = client.Execute(ctx, command, args, result)
	}
	if err != nil {
		return fmt.Errorf("guest %s: %w", mon.id, err)
	}
	return nil
}

// executeHMP runs a human monitor (HMP) command and returns its output.
func (mon *monitor) executeHMP(ctx context.Context, command string) (string, error) {
	var output string
	err := mon.executeWith(ctx, "human-monitor-command", map[string]string{"command-line": command}, &output)
	return output, err
}

// passFD sends a file descriptor to QEMU and registers it under name.
func (mon *monitor) passFD(ctx context.Context, f *os.File, name string) error {
	client, err := mon.client(ctx)
	if err == nil {
		err = client.ExecuteWith(ctx, f, "getfd", map[string]string{"fdname": name}, nil)
	}
	if err != nil {
		return fmt.Errorf("guest %s: pass file descriptor to QEMU: %w", mon.id, err)
	}
	return nil
}

var errGone = errors.New("guest process has exited")

// client returns the QMP connection, reconnecting if it broke while the guest is still running. If
// QEMU hangs, reconnecting blocks until ctx is done. Each concurrent caller waits only until its
// own context is done.
func (mon *monitor) client(ctx context.Context) (*qmp.Client, error) {
	if client, err := mon.connected(); client != nil || err != nil {
		return client, err
	}
	select {
	case mon.dialling <- struct{}{}:
		defer func() { <-mon.dialling }()
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for QEMU monitor: %w", ctx.Err())
	}
	if client, err := mon.connected(); client != nil || err != nil {
		return client, err // another caller reconnected
	}
	client, err := mon.dial(ctx)
	if err != nil {
		return nil, err
	}
	mon.mu.Lock()
	defer mon.mu.Unlock()
	if mon.gone {
		return nil, errors.Join(errGone, client.Close())
	}
	if mon.qmp != nil {
		_ = mon.qmp.Close()
	}
	mon.qmp = client
	return client, nil
}

// connected returns the current QMP connection, or nil if there is none or it broke.
func (mon *monitor) connected() (*qmp.Client, error) {
	mon.mu.Lock()
	defer mon.mu.Unlock()
	switch {
	case mon.gone:
		return nil, errGone
	case mon.qmp == nil || chans.IsClosed(mon.qmp.Done()):
		return nil, nil
	}
	return mon.qmp, nil
}

// dialInterval is the retry interval for connecting to a socket that QEMU has yet to create.
const dialInterval = 10 * time.Millisecond

// dial connects to the QMP socket, retrying until QEMU is listening.
func (mon *monitor) dial(ctx context.Context) (*qmp.Client, error) {
	for {
		conn, err := dial(ctx, monitorSocket(mon.dir), mon.pid)
		if err == nil {
			var client *qmp.Client
			if client, err = qmp.New(ctx, conn, mon.onEvent); err == nil {
				return client, nil
			}
		}
		select {
		case <-mon.done:
			return nil, errors.New("guest process exited")
		case <-ctx.Done():
			return nil, fmt.Errorf("wait for QEMU monitor: %w", err)
		case <-time.After(dialInterval):
		}
	}
}

// wait polls cond until it returns true or an error.
func (mon *monitor) wait(ctx context.Context, cond func(context.Context) (bool, error)) error {
	tick := time.NewTicker(savePollInterval)
	defer tick.Stop()
	for {
		if ok, err := cond(ctx); ok || err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		case <-mon.done:
			return errors.New("guest process exited")
		}
	}
}

// awaitChange waits until QEMU reports a migration status change or a device removal, for at most
// migrationPollInterval.
func (mon *monitor) awaitChange(ctx context.Context) error {
	timer := time.NewTimer(migrationPollInterval)
	defer timer.Stop()
	select {
	case <-mon.changed:
	case <-timer.C:
	case <-mon.done:
		return errors.New("guest process exited")
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

// A guest can cause some events at will, and QEMU does not throttle all of them. Each costs the daemon CPU time, so a
// guest that exceeds these limits counts as crashed.
const maxEventsPerSecond, maxEventBurst = 200, 10_000

// onEvent handles an event from QEMU.
func (mon *monitor) onEvent(e qmp.Event) {
	if reason := crashReason(e); reason != "" {
		mon.crash.CompareAndSwap(nil, &reason)
	} else if !isHostEvent(e) && !mon.events.Allow() {
		mon.crash.CompareAndSwap(nil, new(hypervisor.PauseReason("flood of device events")))
	}
	if isPowerOff(e) {
		mon.poweredOff.Store(true)
	}
	if !isChangeEvent(e) {
		return
	}
	select {
	case mon.changed <- struct{}{}:
	default:
	}
}

// isPowerOff reports whether e says that the guest, and not a signal, has shut QEMU down.
func isPowerOff(e qmp.Event) bool {
	var data struct{ Guest bool }
	return e.Name == "SHUTDOWN" && json.Unmarshal(e.Data, &data) == nil && data.Guest
}

// isHostEvent reports whether the host can cause floods of events like e, which are then not the guest's fault.
func isHostEvent(e qmp.Event) bool { return e.Name == "BLOCK_IO_ERROR" || e.Name == "MIGRATION_PASS" }

var crashEvents = map[string]hypervisor.PauseReason{"WATCHDOG": hypervisor.ByWatchdog, "GUEST_PANICKED": hypervisor.ByPanic}

// crashReason returns the reason if e reports that QEMU has paused a crashed guest, and otherwise "".
func crashReason(e qmp.Event) hypervisor.PauseReason {
	reason := crashEvents[e.Name]
	var data struct{ Action string }
	if reason == "" || json.Unmarshal(e.Data, &data) != nil || data.Action != "pause" {
		return ""
	}
	return reason
}

// isChangeEvent reports whether e is an event that migration or hotplug code waits for.
func isChangeEvent(e qmp.Event) bool {
	return slices.Contains([]string{
		"MIGRATION", "DEVICE_DELETED", "DEVICE_UNPLUG_GUEST_ERROR", "DEVICE_TRAY_MOVED", "MEMORY_DEVICE_SIZE_CHANGE",
	}, e.Name)
}
