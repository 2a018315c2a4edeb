package qemu

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"strings"

	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/serial"
)

// guest implements hypervisor.Guest for one QEMU process. Its fields never change. Mutable state
// lives in the components that the fields point to, and each component has its own lock.
type guest struct {
	log     *slog.Logger
	id, dir string
	pid     int
	runner  proc.Runner
	done    <-chan struct{}
	// noOutbound blocks the guest's outbound network access. It is set from Options.
	noOutbound bool
	// screen is a context-aware mutex that serializes screenshots.
	screen chan struct{}

	monitor *monitor
	run     *runControl
	console *serial.Console
	agent   *guestAgent
	// The embedded components implement hypervisor.Migrator and hypervisor.Saver.
	*migrator
	*saver
}

// newGuest returns a guest for the QEMU process that mon is connected to. The caller must start the
// read loop of the guest's console.
func (h *Hypervisor) newGuest(mon *monitor) *guest {
	o := h.opts
	run := newRunControl(mon)
	mg := &migrator{monitor: mon, run: run, spawn: h.spawn}
	return &guest{
		id: mon.id, dir: mon.dir, pid: mon.pid, done: mon.done,
		log: o.Log, runner: o.Runner, noOutbound: o.NoOutbound, screen: make(chan struct{}, 1),
		monitor: mon, run: run, migrator: mg,
		console: serial.New(mon.dir, func(ctx context.Context, path string) (serial.Port, error) { return dial(ctx, path, mon.pid) }, o.Log),
		agent:   &guestAgent{monitor: mon, busy: make(chan struct{}, 1)},
		saver:   &saver{monitor: mon, run: run, migrator: mg, spoolDir: o.SpoolDir},
	}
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

// release closes the monitor connection and the temporary file for saved memory.
func (g *guest) release() {
	g.monitor.close()
	g.saver.setSpool(nil)
}

// Reset implements hypervisor.Guest.
func (g *guest) Reset(ctx context.Context) error {
	return g.run.withRunState(ctx, 1, func() error { return g.monitor.execute(ctx, "system_reset", nil) })
}

// Kill implements hypervisor.Guest.
func (g *guest) Kill(ctx context.Context) error {
	if g.monitor.crash.Load() != nil {
		g.logOutput()
	}
	if err := g.runner.Kill(ctx, g.id); err != nil {
		return fmt.Errorf("guest %s: %w", g.id, err)
	}
	return nil
}

// Console implements hypervisor.Guest.
func (g *guest) Console(context.Context) (io.ReadWriteCloser, error) { return g.console.Open() }

// Platform implements hypervisor.Guest.
func (g *guest) Platform(ctx context.Context) (hypervisor.Platform, error) {
	var kind string
	var about struct {
		QEMU struct{ Major, Minor, Micro int } `json:"qemu"`
	}
	err := g.monitor.executeWith(ctx, "qom-get", map[string]string{"path": "/machine", "property": "type"}, &kind)
	if err == nil {
		err = g.monitor.execute(ctx, "query-version", &about)
	}
	v := about.QEMU
	return hypervisor.Platform{
		Machine: strings.TrimSuffix(kind, "-machine"), Version: fmt.Sprintf("%d.%d.%d", v.Major, v.Minor, v.Micro),
	}, err
}

// Status implements hypervisor.Guest.
func (g *guest) Status(ctx context.Context) (hypervisor.Status, error) {
	return g.run.Status(ctx)
}

// Pause implements hypervisor.Guest.
func (g *guest) Pause(ctx context.Context) error { return g.run.Pause(ctx) }

// Resume implements hypervisor.Guest.
func (g *guest) Resume(ctx context.Context) error { return g.run.Resume(ctx) }

// logOutput logs the end of QEMU's output, which is deleted with the guest's directory. After an internal error, it
// has KVM's registers.
func (g *guest) logOutput() {
	const maxBytes = 4096
	if output, _ := readUntrusted(qemuLogPath(g.dir), maxLogBytes); len(output) > 0 {
		end := output[max(0, len(output)-maxBytes):]
		g.log.Warn("output of QEMU before the guest crashed", "guest", g.id, "output", string(end))
	}
}
