package qemu

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
	"github.com/argon-cluster/argon/internal/hypervisor/tpm"
)

// DefaultBinary is QEMU's program for guests of this kind.
const DefaultBinary = "qemu-system-x86_64"

// Options are what a Hypervisor needs.
type Options struct {
	// Binary is QEMU; empty: DefaultBinary.
	Binary string
	// Runner runs QEMU.
	Runner proc.Runner
	// Dir is the directory of a guest.
	Dir func(guestID string) string
	// Credential is what the probe runs guests with; nil: this process's. It
	// should be what real ones have.
	Credential *syscall.Credential
	// SpoolDir is where the memory of guests is kept while it is saved, in files
	// without names: as large as the guest's. Empty: the system's.
	SpoolDir string
	// TPM is what runs tpm.Main, as Runner finds it.
	TPM []string
	// NoWayOut: guests' networks lead nowhere but to their published ports. QEMU
	// would lead them to this host's loopback addresses, too.
	NoWayOut bool
	Log      *slog.Logger
}

// Hypervisor runs guests with QEMU; see hypervisor.Hypervisor. Safe for concurrent
// use.
type Hypervisor struct {
	opts Options
	// ctx ends with Close; wg has what runs on behalf of guests.
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// New makes a Hypervisor.
func New(o Options) *Hypervisor {
	if o.Binary == "" {
		o.Binary = DefaultBinary
	}
	h := &Hypervisor{opts: o}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h
}

// Close lets go of all guests; they run on.
func (h *Hypervisor) Close() {
	h.cancel()
	h.wg.Wait()
}

// binary finds QEMU.
func (h *Hypervisor) binary() (string, error) {
	path, err := exec.LookPath(h.opts.Binary)
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		return "", fmt.Errorf("%s was not found: install QEMU (Debian: qemu-system-x86), or name it with `argon server --qemu`", h.opts.Binary)
	}
	if err != nil {
		return "", fmt.Errorf("looking for QEMU: %w", err)
	}
	return path, nil
}

// Start implements hypervisor.Hypervisor.
func (h *Hypervisor) Start(ctx context.Context, spec hypervisor.Spec) (hypervisor.Guest, error) {
	if err := fillFirmware(ctx, spec); err != nil {
		return nil, err
	}
	return h.start(ctx, spec, func(g *guest, ctx context.Context) error { return g.boot(ctx, spec) })
}

// Receive implements hypervisor.Receiver.
func (h *Hypervisor) Receive(ctx context.Context, spec hypervisor.Spec) (hypervisor.Guest, error) {
	return h.start(ctx, spec, (*guest).receive, incoming...)
}

// start makes a guest and brings it where it should be.
func (h *Hypervisor) start(ctx context.Context, spec hypervisor.Spec, begin func(*guest, context.Context) error, more ...string) (hypervisor.Guest, error) {
	ctx, cancel := context.WithTimeout(ctx, hypervisor.StartTimeout)
	defer cancel()
	g, err := h.launch(ctx, spec, more...)
	if err != nil {
		return nil, err
	}
	if err := begin(g, ctx); err != nil {
		return nil, h.giveUp(ctx, spec, err)
	}
	return g, nil
}

// incoming are the arguments of a QEMU that is told later where its guest's state
// comes from.
var incoming = []string{"-incoming", "defer"}

// capabilities are what commandLine and device.go can make.
var capabilities = hypervisor.Capabilities{
	Kinds: []hypervisor.Kind{hypervisor.KindVM},
	Disks: []hypervisor.DiskKind{hypervisor.NBD}, Networks: []hypervisor.NetworkKind{hypervisor.UserMode, hypervisor.Tap},
}

// Capabilities implements hypervisor.Hypervisor.
func (h *Hypervisor) Capabilities() hypervisor.Capabilities { return capabilities }

// launch starts QEMU, with arguments beyond those of every guest, and connects
// to it. Nothing is left behind on an error.
func (h *Hypervisor) launch(ctx context.Context, spec hypervisor.Spec, more ...string) (*guest, error) {
	if err := capabilities.Check(spec); err != nil {
		return nil, err
	}
	path, err := h.binary()
	if err != nil {
		return nil, err
	}
	args, err := commandLine(spec, h.opts.NoWayOut)
	if err != nil {
		return nil, err
	}
	comes := slices.Contains(more, incoming[0])
	settings, remembers := diskIn(spec, hypervisor.FirmwareStore)
	if comes && remembers {
		args = blankSettings(args, settings)
	}
	command := slices.Concat([]string{path}, args, more)
	if d, has := diskIn(spec, hypervisor.TPMStore); has {
		o := tpm.Options{Self: h.opts.TPM, Socket: d.Socket, Export: d.Export, Dir: spec.Dir, Incoming: comes}
		if command, err = tpm.Wrap(o, command); err != nil {
			return nil, err
		}
	}
	pid, err := h.opts.Runner.Start(ctx, proc.Process{
		ID: spec.ID, Path: command[0], Args: command[1:], Dir: spec.Dir, LogPath: ownLog(spec.Dir), Limits: limits(spec),
	})
	if err != nil {
		// It may run all the same: nobody has heard how that went.
		return nil, h.giveUp(ctx, spec, fmt.Errorf("starting QEMU: %w", err))
	}
	g, err := h.takeUp(ctx, spec.ID, pid)
	if err == nil {
		err = g.addTaps(ctx, spec.Networks)
	}
	if err == nil && comes && remembers {
		err = g.connectSettings(ctx, settings)
	}
	if err == nil {
		err = g.setBootIndex(ctx, spec, spec.Model.Boot, bootFirst)
	}
	if err != nil {
		return nil, h.giveUp(ctx, spec, err)
	}
	return g, nil
}

// giveUp ends a guest that can't be used, and returns why.
func (h *Hypervisor) giveUp(ctx context.Context, spec hypervisor.Spec, why error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
	defer cancel()
	return errors.Join(explain(why, ownLog(spec.Dir)), h.opts.Runner.Kill(ctx, spec.ID))
}

// killTimeout bounds how long the end of a guest that can't be used is waited for.
const killTimeout = 10 * time.Second

// explain puts QEMU's own last words before an error that only says that it is
// gone.
func explain(err error, log string) error {
	data, rerr := readOwn(log)
	if rerr != nil {
		return err
	}
	lines := bytes.Split(bytes.TrimSpace(data), []byte("\n"))
	last := printable(string(lines[len(lines)-1]), mostSaid)
	if last == "" {
		return err
	}
	return fmt.Errorf("QEMU says: %s: %w", last, err)
}

// mostSaid bounds what is told of QEMU's last words, in bytes: they become a part of
// the machine's record, and a guest may have had a hand in them.
const mostSaid = 500

// Adopt implements hypervisor.Hypervisor.
func (h *Hypervisor) Adopt(ctx context.Context, id string) (hypervisor.Guest, error) {
	list, err := h.opts.Runner.List(ctx)
	if err != nil {
		return nil, fmt.Errorf("looking for guest %s: %w", id, err)
	}
	for _, r := range list {
		if r.ID == id {
			return h.takeUp(ctx, id, r.PID)
		}
	}
	return nil, fmt.Errorf("guest %s: %w", id, os.ErrNotExist)
}

// List implements hypervisor.Hypervisor.
func (h *Hypervisor) List(ctx context.Context) ([]string, error) {
	list, err := h.opts.Runner.List(ctx)
	if err != nil {
		return nil, err
	}
	ids := make([]string, len(list))
	for i, r := range list {
		ids[i] = r.ID
	}
	return ids, nil
}

// lookEvery is how often a socket is looked for that QEMU is about to make.
const lookEvery = 10 * time.Millisecond

// takeUp connects to a guest that runs or is about to.
func (h *Hypervisor) takeUp(ctx context.Context, id string, pid int) (*guest, error) {
	dir := h.opts.Dir(id)
	done := h.opts.Runner.Done(id)
	news := make(chan struct{}, 1)
	var client *qmp.Client
	// One that a signal has stopped says nothing. It is connected to when it goes on;
	// until then its status is that it is halted.
	if !isStopped(pid) {
		var err error
		if client, err = dialMonitor(ctx, dir, pid, done, heard(news)); err != nil {
			return nil, err
		}
	}
	g := &guest{
		runState: semaphore.NewWeighted(alone), id: id, pid: pid, dir: dir, spoolDir: h.opts.SpoolDir, runner: h.opts.Runner, done: done, qmp: client, console: newConsole(dir, pid, h.opts.Log),
		agent: make(chan struct{}, 1), screen: make(chan struct{}, 1), dialling: make(chan struct{}, 1), news: news, noWayOut: h.opts.NoWayOut,
	}
	h.wg.Go(func() { g.console.run(h.ctx, done) })
	h.wg.Go(func() {
		select {
		case <-done:
		case <-h.ctx.Done():
		}
		g.letGo()
	})
	return g, nil
}

// dialMonitor connects as soon as QEMU listens.
func dialMonitor(ctx context.Context, dir string, pid int, done <-chan struct{}, onEvent func(qmp.Event)) (*qmp.Client, error) {
	for {
		conn, err := dial(ctx, monitorSocket(dir), pid)
		if err == nil {
			var client *qmp.Client
			if client, err = qmp.New(ctx, conn, onEvent); err == nil {
				return client, nil
			}
		}
		select {
		case <-done:
			return nil, errors.New("it has ended")
		case <-ctx.Done():
			return nil, fmt.Errorf("waiting for QEMU's monitor: %w", err)
		case <-time.After(lookEvery):
		}
	}
}
