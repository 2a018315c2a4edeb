// Package xen runs guests as Xen domains, on a server that was booted as dom0 (docs/decisions/0091).
//
// This package is the part of the driver that runs in the daemon. It starts one process per guest
// (package shim), and forwards the guest's operations to it. Package fence runs in the supervisor.
// Package hardware decides which machines can run on Xen.
package xen

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/host/nofollow"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/hypervisor/serial"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/fence"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/hypercall"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/shim"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xl"
)

// ProcessPrefix distinguishes the shims from the supervisor's other processes.
const ProcessPrefix = "xen-"

const (
	// startTimeout bounds the creation of a domain. Xen may have to scrub all of its memory first.
	startTimeout = 5 * time.Minute
	// killTimeout bounds the wait for a domain to be destroyed.
	killTimeout  = time.Minute
	pollInterval = 50 * time.Millisecond
)

// Options configures a Hypervisor.
type Options struct {
	// Runner runs the shims as root. It must add ProcessPrefix to their IDs.
	Runner proc.Runner
	// RunnerPID is the PID of the shims' parent, which must have called fence.Start.
	RunnerPID int
	// Shim is the command line that runs shim.Main. The guest's directory is appended to it.
	Shim []string
	// Dir returns a guest's directory.
	Dir func(guestID string) string
	// SpoolDir holds guest memory while it is being saved.
	SpoolDir string
	// HelperDir is a directory in which the driver can create an executable.
	HelperDir string
	Log       *slog.Logger
}

// Hypervisor implements hypervisor.Hypervisor with Xen. It is safe for concurrent use.
type Hypervisor struct {
	opts Options
	xen  *hypercall.Client
	info xl.Info
	// usableBytes is the host's memory, without what Xen needs for itself.
	usableBytes uint64
	// ctx is canceled by Close. wg tracks the per-guest goroutines.
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// New returns a Hypervisor, or an error that explains why this dom0 cannot run domains.
func New(ctx context.Context, o Options) (_ *Hypervisor, err error) {
	if fence.Owner() != o.RunnerPID {
		return nil, errors.New("the supervisor does not fence Xen domains: see its log, and fully restart the server")
	}
	h := &Hypervisor{opts: o}
	if h.info, err = xl.ReadInfo(ctx); err != nil {
		return nil, err
	}
	if err := prepareHost(ctx, h.info); err != nil {
		return nil, err
	}
	if err := h.writeDeviceModel(); err != nil {
		return nil, err
	}
	if h.xen, err = hypercall.Open(); err != nil {
		return nil, err
	}
	own, others, err := h.domainMemory()
	if err != nil {
		return nil, errors.Join(err, h.xen.Close())
	}
	h.usableBytes = h.info.FreeBytes + own + others
	h.ctx, h.cancel = context.WithCancel(context.WithoutCancel(ctx))
	return h, nil
}

// Close disconnects from all guests and leaves them running.
func (h *Hypervisor) Close() {
	h.cancel()
	h.wg.Wait()
	_ = h.xen.Close()
}

var capabilities = hypervisor.Capabilities{
	Kinds: []hypervisor.Kind{hypervisor.KindXenDomain},
	Disks: []hypervisor.DiskKind{hypervisor.NBD}, Networks: []hypervisor.NetworkKind{hypervisor.Veth},
}

// Capabilities implements hypervisor.Hypervisor.
func (h *Hypervisor) Capabilities() hypervisor.Capabilities { return capabilities }

// Probe implements hypervisor.Hypervisor.
func (h *Hypervisor) Probe(context.Context) (hypervisor.Probe, error) {
	return hypervisor.Probe{Acceleration: hypervisor.Xen, Version: h.info.Version}, nil
}

// Start implements hypervisor.Hypervisor.
func (h *Hypervisor) Start(ctx context.Context, spec hypervisor.Spec) (hypervisor.Guest, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	return h.launch(ctx, spec, func(g *guest) error { return g.do(ctx, shim.Request{Op: shim.Boot}) })
}

// Receive implements hypervisor.Receiver.
func (h *Hypervisor) Receive(ctx context.Context, spec hypervisor.Spec) (hypervisor.Guest, error) {
	return h.launch(ctx, spec, func(g *guest) error { return g.do(ctx, shim.Request{Op: shim.Receive}) })
}

// Restore implements hypervisor.Restorer.
func (h *Hypervisor) Restore(ctx context.Context, spec hypervisor.Spec, memory io.Reader) (hypervisor.Guest, error) {
	return h.launch(ctx, spec, func(g *guest) error { return g.restore(ctx, memory) })
}

// check returns an error that matches hypervisor.ErrUnsupported if a guest cannot run here.
func (h *Hypervisor) check(spec hypervisor.Spec) error {
	if !h.Supports(spec.Model.XenMode) {
		return fmt.Errorf("mode %s: %w", record.FormatEnum(spec.Model.XenMode), hypervisor.ErrUnsupported)
	}
	err := capabilities.Check(spec)
	for _, d := range spec.Disks {
		err = cmp.Or(err, checkDisk(d))
	}
	for _, n := range spec.Networks {
		err = cmp.Or(err, checkNetwork(n))
	}
	return err
}

func checkDisk(d hypervisor.Disk) error {
	if d.Bus != hypervisor.VirtIO && d.Bus != hypervisor.CDDrive && d.Bus != hypervisor.Idle {
		return fmt.Errorf("%s drive in a Xen domain: %w", d.Bus, hypervisor.ErrUnsupported)
	}
	if d.Slot < 0 || d.Slot >= hypervisor.MaxDisks {
		return fmt.Errorf("invalid disk slot %d", d.Slot)
	}
	return capabilities.CheckDisk(d)
}

// checkNetwork also validates the MAC address, which becomes part of a list of options for xl.
func checkNetwork(n hypervisor.Network) error {
	_, err := hypervisor.ParseMAC(n.MAC)
	return cmp.Or(capabilities.CheckNetwork(n), err)
}

// launch starts a guest's shim, and calls begin once the shim accepts requests.
func (h *Hypervisor) launch(ctx context.Context, spec hypervisor.Spec, begin func(*guest) error) (hypervisor.Guest, error) {
	if err := h.check(spec); err != nil {
		return nil, err
	}
	g, err := h.startShim(ctx, spec)
	if err == nil {
		err = begin(g)
	}
	if err != nil {
		return nil, errors.Join(err, h.kill(ctx, spec.ID))
	}
	return h.expose(g), nil
}

func (h *Hypervisor) startShim(ctx context.Context, spec hypervisor.Spec) (*guest, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	// The fence would mistake the domain of an earlier attempt for that of the new shim.
	if err := h.awaitDestroyed(ctx, spec.ID); err != nil {
		return nil, err
	}
	config := shim.Config{
		Spec: spec, UUID: uuidOf(spec.ID), Scheduler: h.info.Scheduler, DeviceModel: h.deviceModelPath(),
		StopAndCopy: spec.Model.XenMode == hardware.XenPV && !h.info.Shadow,
	}
	if err := shim.WriteConfig(config); err != nil {
		return nil, fmt.Errorf("write the domain's configuration: %w", err)
	}
	pid, err := h.opts.Runner.Start(ctx, proc.Process{
		ID: spec.ID, Path: h.opts.Shim[0], Args: slices.Concat(h.opts.Shim[1:], []string{spec.Dir}),
		Dir: spec.Dir, LogPath: filepath.Join(spec.Dir, "shim.log"), Namespaces: []proc.Namespace{"net"},
		Limits: cgroup.Limits{MemoryBytes: shimMemory(spec)},
	})
	if err != nil {
		return nil, fmt.Errorf("start the domain's shim: %w", err)
	}
	g := h.newGuest(spec, pid)
	for {
		_, err := shim.Call(ctx, g.dir, shim.Request{Op: shim.Describe})
		if err == nil {
			return g, nil
		}
		if chans.IsClosed(g.exited) || backoff.Sleep(ctx, pollInterval) != nil {
			return nil, fmt.Errorf("start the domain's shim: %s", cmp.Or(shim.Failure(g.dir), err.Error()))
		}
	}
}

// shimMemory returns the memory limit of a shim and its children, in bytes. xl decompresses an
// untrusted kernel, which must not exhaust dom0. A migration needs tables for all of the guest's pages.
func shimMemory(spec hypervisor.Spec) uint64 { return 512<<20 + uint64(spec.MemoryBytes)/128 }

func uuidOf(guestID string) hypercall.UUID { return fence.UUID(ProcessPrefix + guestID) }

// kill kills a guest's shim, and waits until the fence has destroyed the domain. It cannot be
// canceled, because the domain would stay paused.
func (h *Hypervisor) kill(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
	defer cancel()
	// The disks disappear with the shim. The guest must not see that, and report errors to its clients.
	if d, err := h.xen.Find(uuidOf(id)); err == nil {
		_ = h.xen.Pause(d.ID) // The fence pauses the domain too, a moment later.
	}
	if err := h.opts.Runner.Kill(ctx, id); err != nil {
		return fmt.Errorf("guest %s: %w", id, err)
	}
	return h.awaitDestroyed(ctx, id)
}

func (h *Hypervisor) awaitDestroyed(ctx context.Context, id string) error {
	for {
		if _, err := h.xen.Find(uuidOf(id)); errors.Is(err, os.ErrNotExist) {
			return nil
		}
		if err := backoff.Sleep(ctx, pollInterval); err != nil {
			return fmt.Errorf("guest %s: wait for its domain to be destroyed: %w", id, err)
		}
	}
}

// Adopt implements hypervisor.Hypervisor.
func (h *Hypervisor) Adopt(ctx context.Context, id string) (hypervisor.Guest, error) {
	list, err := h.opts.Runner.List(ctx)
	if err != nil {
		return nil, fmt.Errorf("find guest %s: %w", id, err)
	}
	i := slices.IndexFunc(list, func(r proc.Running) bool { return r.ID == id })
	if i < 0 {
		return nil, fmt.Errorf("guest %s: %w", id, os.ErrNotExist)
	}
	config, err := shim.ReadConfig(h.opts.Dir(id))
	if err == nil {
		_, err = shim.Call(ctx, config.Spec.Dir, shim.Request{Op: shim.Describe})
	}
	if err != nil {
		return nil, fmt.Errorf("connect to guest %s: %v", id, err) // A missing file must not match os.ErrNotExist.
	}
	return h.expose(h.newGuest(config.Spec, list[i].PID)), nil
}

// List implements hypervisor.Hypervisor.
func (h *Hypervisor) List(ctx context.Context) (ids []string, err error) {
	list, err := h.opts.Runner.List(ctx)
	for _, r := range list {
		ids = append(ids, r.ID)
	}
	return ids, err
}

func (h *Hypervisor) newGuest(spec hypervisor.Spec, pid int) *guest {
	return &guest{
		driver: h, id: spec.ID, dir: spec.Dir, pid: pid, mode: spec.Model.XenMode, exited: h.opts.Runner.Done(spec.ID),
		done: make(chan struct{}),
	}
}

// expose starts to follow a guest's console and exit, and returns the guest with the optional
// interfaces of its mode.
func (h *Hypervisor) expose(g *guest) hypervisor.Guest {
	g.console = serial.New(g.dir, func(ctx context.Context, path string) (serial.Port, error) { return nofollow.Dial(ctx, path) }, h.opts.Log)
	h.wg.Go(func() {
		g.console.Run(h.ctx, g.exited)
		if h.ctx.Err() == nil && h.awaitDestroyed(h.ctx, g.id) == nil {
			close(g.done)
		}
	})
	if g.mode == hardware.XenHVM {
		return hvmGuest{g}
	}
	return g
}
