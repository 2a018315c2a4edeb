package qemu

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/host/procstat"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/hypervisor/tpm"
)

// Options configures a Hypervisor.
type Options struct {
	// Binary overrides the QEMU executable for guests of the host's architecture.
	Binary string
	// Runner runs the QEMU processes.
	Runner proc.Runner
	// Files is the fd store of Runner. Without it, no guest is trackable.
	Files FileStore
	// Dir returns a guest's directory.
	Dir func(guestID string) string
	// Credential returns the Unix user and group of the test guest that checks whether KVM works. It
	// should match the credential of real guests. If nil, the test guest runs with the current
	// process's credential.
	Credential func() *syscall.Credential
	// SpoolDir holds guest memory while it is being saved, in unlinked files as large as the
	// guest's memory. It defaults to the system's temporary directory.
	SpoolDir string
	// TPM is the command line that runs tpm.Main. The Runner resolves the path of its executable.
	TPM []string
	// NoOutbound blocks all traffic on user-mode networks except for their published ports. If it
	// is false, QEMU allows outbound connections, including those to the host's loopback addresses.
	NoOutbound bool
	Log        *slog.Logger
}

// Hypervisor implements hypervisor.Hypervisor with QEMU. It is safe for concurrent use.
type Hypervisor struct {
	opts Options
	// ctx is canceled by Close. wg tracks the per-guest goroutines.
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	// probed is the result of the last probe.
	probed atomic.Pointer[hypervisor.Probe]
}

// New returns a Hypervisor.
func New(o Options) *Hypervisor {
	h := &Hypervisor{opts: o}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h
}

// Close disconnects from all guests and leaves them running.
func (h *Hypervisor) Close() {
	h.cancel()
	h.wg.Wait()
}

// probeUser returns the credential of a test guest, or nil for that of this process.
func (h *Hypervisor) probeUser() *syscall.Credential {
	if h.opts.Credential == nil {
		return nil
	}
	return h.opts.Credential()
}

// spawn runs a goroutine that Close cancels and awaits.
func (h *Hypervisor) spawn(run func(context.Context)) { h.wg.Go(func() { run(h.ctx) }) }

// binary returns the path of a board's QEMU executable. It fails if the board's firmware is missing.
func (h *Hypervisor) binary(b *hardware.Board) (string, error) {
	name, advice := b.Emulator, fmt.Sprintf("install QEMU (Debian: %s)", strings.Join(b.Packages, ", "))
	if _, err := os.Stat(b.FirmwareFile); err != nil && b.FirmwareFile != "" {
		return "", fmt.Errorf("%s was not found: %s", b.FirmwareFile, advice)
	}
	if b.Architecture == host.Architecture() {
		name, advice = cmp.Or(h.opts.Binary, name), advice+" or set its path with the daemon's --qemu flag"
	}
	path, err := exec.LookPath(name)
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		return "", fmt.Errorf("%s was not found: %s", name, advice)
	}
	if err != nil {
		return "", fmt.Errorf("find QEMU executable: %w", err)
	}
	return path, nil
}

// Start implements hypervisor.Hypervisor.
func (h *Hypervisor) Start(ctx context.Context, spec hypervisor.Spec) (hypervisor.Guest, error) {
	if err := initVarStore(ctx, spec); err != nil {
		return nil, err
	}
	return h.start(ctx, spec, nil, func(g *guest, ctx context.Context) error { return g.boot(ctx, spec) })
}

// Receive implements hypervisor.Receiver.
func (h *Hypervisor) Receive(ctx context.Context, spec hypervisor.Spec) (hypervisor.Guest, error) {
	receive := func(g *guest, ctx context.Context) error { return g.migrator.receive(ctx, spec.MigrationConnections) }
	return h.start(ctx, spec, nil, receive, incoming...)
}

// start launches QEMU and then calls the callback, which either boots the guest or prepares it for
// an incoming migration.
func (h *Hypervisor) start(
	ctx context.Context, spec hypervisor.Spec, memory *os.File, begin func(*guest, context.Context) error, more ...string,
) (hypervisor.Guest, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout(spec))
	defer cancel()
	g, err := h.launch(ctx, spec, memory, more...)
	if err != nil {
		return nil, err
	}
	if err := begin(g, ctx); err != nil {
		return nil, h.abortStart(ctx, spec, err)
	}
	return g, nil
}

// incoming holds the arguments that start QEMU as a migration target. The source of the stream is
// set later through QMP.
var incoming = []string{"-incoming", "defer"}

// capabilities lists the disk and network kinds that commandLine and device.go support.
var capabilities = hypervisor.Capabilities{
	Kinds: []hypervisor.Kind{hypervisor.KindVM},
	Disks: []hypervisor.DiskKind{hypervisor.NBD}, Networks: []hypervisor.NetworkKind{hypervisor.UserMode, hypervisor.Tap},
}

// Capabilities implements hypervisor.Hypervisor.
func (h *Hypervisor) Capabilities() hypervisor.Capabilities { return capabilities }

// launch starts QEMU, appending the given extra arguments to its command line, and connects to it.
// On error it kills the process. memory is nil unless a trackable guest starts with existing memory.
func (h *Hypervisor) launch(ctx context.Context, spec hypervisor.Spec, memory *os.File, more ...string) (*guest, error) {
	if err := capabilities.Check(spec); err != nil {
		return nil, err
	}
	path, err := h.binary(boardOf(spec).Board)
	if err != nil {
		return nil, err
	}
	args, err := commandLine(spec, h.opts.NoOutbound)
	if err != nil {
		return nil, err
	}
	isIncoming := slices.Contains(more, incoming[0])
	varStore, hasVarStore := diskIn(spec, hypervisor.FirmwareStore)
	if isIncoming && hasVarStore {
		args = blankVarStore(args, varStore)
	}
	command := slices.Concat([]string{path}, args, more)
	if d, has := diskIn(spec, hypervisor.TPMStore); has {
		o := tpm.Options{Self: h.opts.TPM, Socket: d.Socket, Export: d.Export, Dir: spec.Dir, Incoming: isIncoming}
		if command, err = tpm.Wrap(o, command); err != nil {
			return nil, err
		}
	}
	files, started, err := h.lendMemory(ctx, spec, memory)
	if err != nil {
		return nil, err
	}
	pid, err := h.opts.Runner.Start(ctx, proc.Process{
		ID: spec.ID, Path: command[0], Args: command[1:], Dir: spec.Dir, LogPath: qemuLogPath(spec.Dir), Limits: limits(spec),
		Files: files,
	})
	started()
	if err != nil {
		// The start request may have succeeded despite the error, so QEMU may be running and must
		// be killed.
		return nil, h.abortStart(ctx, spec, fmt.Errorf("start QEMU: %w", err))
	}
	if err := prepareProcess(pid, spec); err != nil {
		return nil, h.abortStart(ctx, spec, err)
	}
	g, err := h.attach(ctx, spec.ID, pid)
	if err == nil && spec.Trackable {
		if failed := g.enableTracking(); failed != nil { // The guest runs all the same.
			g.log.Warn("the guest cannot be fault-tolerant", "guest", g.id, "err", failed)
		}
	}
	if err == nil {
		err = g.pinVCPUs(ctx, spec.CPUSet)
	}
	if err == nil {
		err = g.addTaps(ctx, spec)
	}
	if err == nil && isIncoming && hasVarStore {
		err = g.connectVarStore(ctx, varStore)
	}
	if err == nil {
		err = g.setBootIndex(ctx, spec, spec.Model.Boot, bootFirst)
	}
	if err != nil {
		return nil, h.abortStart(ctx, spec, err)
	}
	return g, nil
}

// abortStart kills a guest that failed to start and returns the cause.
func (h *Hypervisor) abortStart(ctx context.Context, spec hypervisor.Spec, cause error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
	defer cancel()
	return errors.Join(withQEMULog(cause, qemuLogPath(spec.Dir)), h.opts.Runner.Kill(ctx, spec.ID))
}

// killTimeout bounds the wait for a failed guest to exit.
const killTimeout = 10 * time.Second

// withQEMULog prefixes err with the last line of QEMU's log, because err often says nothing more
// than that QEMU exited.
func withQEMULog(err error, log string) error {
	data, rerr := readUntrusted(log, maxLogBytes)
	if rerr != nil {
		return err
	}
	lines := bytes.Split(bytes.TrimSpace(data), []byte("\n"))
	last := printable(string(lines[len(lines)-1]), maxLogLineBytes)
	if last == "" || strings.Contains(last, "QEMU waiting for connection") { // See monitorWait.
		return err
	}
	return fmt.Errorf("QEMU reported: %s: %w", last, err)
}

// maxLogLineBytes limits the length of the QEMU log line that is included in an error. A limit is
// needed because the guest can influence the line, and the error is stored in the machine's record.
const maxLogLineBytes = 500

// Adopt implements hypervisor.Hypervisor.
func (h *Hypervisor) Adopt(ctx context.Context, id string) (hypervisor.Guest, error) {
	list, err := h.opts.Runner.List(ctx)
	if err != nil {
		return nil, fmt.Errorf("find guest %s: %w", id, err)
	}
	for _, r := range list {
		if r.ID == id {
			return h.attach(ctx, id, r.PID)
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

// attach connects to a guest that is running or starting.
func (h *Hypervisor) attach(ctx context.Context, id string, pid int) (*guest, error) {
	done := h.opts.Runner.Done(id)
	mon := &monitor{
		id: id, dir: h.opts.Dir(id), pid: pid, done: done, dialling: make(chan struct{}, 1), changed: make(chan struct{}, 1),
		events: rate.NewLimiter(maxEventsPerSecond, maxEventBurst),
	}
	// A QEMU process that was stopped by a signal does not respond, so connecting to its monitor is
	// deferred until the process continues. Until then, the guest's status is Halted.
	if !procstat.Stopped(pid) {
		var err error
		if mon.qmp, err = mon.dial(ctx); err != nil {
			return nil, err
		}
	}
	g := h.newGuest(mon)
	h.spawn(func(ctx context.Context) { g.console.Run(ctx, done) })
	h.spawn(func(ctx context.Context) {
		select {
		case <-done:
		case <-ctx.Done():
		}
		g.release()
	})
	return g, nil
}
