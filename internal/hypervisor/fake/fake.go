// Package fake provides an in-memory hypervisor for tests.
//
// Its guests consist only of an ID and a state, with hooks for injecting faults. It must not
// contain anything that production code could need.
package fake

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Hypervisor runs fake guests that do nothing. Like real guests, the fake guests outlive the
// daemon, so successive daemons can share one Hypervisor. The zero value is ready to use. It is
// safe for concurrent use.
type Hypervisor struct {
	mu           sync.Mutex
	guests       map[string]*Guest
	starts       int
	fail         error
	overlapping  []string
	machineTypes []string
	// Census, if set, records every occasion on which two guests run at the same time, so that
	// tests can detect it.
	Census *Census
	// KVM makes Probe find KVM.
	KVM atomic.Bool
	// QEMU is what Probe reports together with KVM.
	QEMU atomic.Pointer[argonv1.QemuSupport]
}

// Probe implements hypervisor.Hypervisor.
func (h *Hypervisor) Probe(context.Context) (hypervisor.Probe, error) {
	if h.KVM.Load() {
		return hypervisor.Probe{Acceleration: hypervisor.KVM, QEMU: h.QEMU.Load()}, nil
	}
	return hypervisor.Probe{Acceleration: hypervisor.TCG, Reason: "fake hypervisor"}, nil
}

// Capabilities implements hypervisor.Hypervisor.
func (h *Hypervisor) Capabilities() hypervisor.Capabilities {
	return hypervisor.Capabilities{
		Kinds: []hypervisor.Kind{hypervisor.KindVM},
		Disks: []hypervisor.DiskKind{hypervisor.NBD}, Networks: []hypervisor.NetworkKind{hypervisor.UserMode},
	}
}

// Start implements hypervisor.Hypervisor.
func (h *Hypervisor) Start(_ context.Context, spec hypervisor.Spec) (hypervisor.Guest, error) {
	return h.start(spec, hypervisor.Running)
}

func (h *Hypervisor) start(spec hypervisor.Spec, first hypervisor.RunState) (hypervisor.Guest, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err := h.Capabilities().Check(spec); err != nil {
		return nil, err
	}
	if h.fail != nil {
		return nil, h.fail
	}
	kind, err := h.machineType(spec.Machine)
	if err != nil {
		return nil, err
	}
	if len(h.guests) > 0 {
		h.overlapping = append(h.overlapping, spec.ID)
	}
	if h.guests == nil {
		h.guests = map[string]*Guest{}
	}
	h.starts++
	g := &Guest{on: h, id: spec.ID, kind: kind, pid: h.starts, done: make(chan struct{}), limits: spec.Limits, spec: spec}
	g.Set(hypervisor.Status{State: first})
	h.guests[spec.ID] = g
	return g, nil
}

// machineType resolves the machine type for a new guest. The caller must hold h.mu.
func (h *Hypervisor) machineType(wanted string) (string, error) {
	known := h.machineTypes
	if len(known) == 0 {
		known = []string{"fake-1"}
	}
	if wanted == "" {
		return known[0], nil
	}
	if !slices.Contains(known, wanted) {
		return "", fmt.Errorf("unsupported machine type %q", wanted)
	}
	return wanted, nil
}

// SetMachineTypes sets the supported machine types, newest first. The default is "fake-1".
func (h *Hypervisor) SetMachineTypes(kinds ...string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.machineTypes = kinds
}

// Adopt implements hypervisor.Hypervisor.
func (h *Hypervisor) Adopt(_ context.Context, id string) (hypervisor.Guest, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if g := h.guests[id]; g != nil {
		return g, nil
	}
	return nil, os.ErrNotExist
}

// List implements hypervisor.Hypervisor.
func (h *Hypervisor) List(context.Context) ([]string, error) {
	var ids []string
	for _, g := range h.Guests() {
		ids = append(ids, g.id)
	}
	return ids, nil
}

// Fail makes all subsequent starts fail with err, or succeed again if err is nil.
func (h *Hypervisor) Fail(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.fail = err
}

// Guests returns the running guests in start order.
func (h *Hypervisor) Guests() []*Guest {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.SortedFunc(maps.Values(h.guests), func(a, b *Guest) int { return a.pid - b.pid })
}

// Starts returns the total number of guests started.
func (h *Hypervisor) Starts() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.starts
}

// OverlappingStarts returns the IDs of the guests that were started while another guest existed.
func (h *Hypervisor) OverlappingStarts() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.overlapping)
}

// KillAll kills all guests, simulating the loss of their server.
func (h *Hypervisor) KillAll() {
	for _, g := range h.Guests() {
		g.Exit()
	}
}

// Guest is a fake guest. It runs until its state is changed.
type Guest struct {
	on   *Hypervisor
	id   string
	kind string
	pid  int
	done chan struct{}
	once sync.Once

	mu           sync.Mutex
	status       hypervisor.Status
	ignoresPower bool
	limits       hypervisor.Limits
	grown        map[int]int64
	info         *hypervisor.Info
	// clockSet counts the calls to SetClock.
	clockSet int
	ports    []hypervisor.Port
	spec     hypervisor.Spec // reflects hot-plugged devices
	// holdsDevices makes the guest refuse to release devices.
	holdsDevices bool
	// growErr is the result of GrowDisk.
	growErr error
	frozen  bool
	line    *MigrationConn
	// resumed counts the calls to Resume.
	resumed int
	// memory is the guest's memory content, and saveErr is the error that Save returns.
	memory     string
	saveErr    error
	pausedOnly bool
	prepared   bool
	// wedged simulates a hung hypervisor: calls for this guest block until the guest exits.
	wedged bool
}

// ID implements hypervisor.Guest.
func (g *Guest) ID() string { return g.id }

// PID implements hypervisor.Guest.
func (g *Guest) PID() int { return g.pid }

// ExitReason implements hypervisor.Guest.
func (g *Guest) ExitReason() string { return "signal: killed" }

// Done implements hypervisor.Guest.
func (g *Guest) Done() <-chan struct{} { return g.done }

// Status implements hypervisor.Guest.
func (g *Guest) Status(ctx context.Context) (hypervisor.Status, error) {
	if err := g.blockIfWedged(ctx); err != nil {
		return hypervisor.Status{}, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.status, nil
}

// Set sets the guest's status.
func (g *Guest) Set(s hypervisor.Status) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.set(s)
}

// set is like Set but requires the caller to hold g.mu.
func (g *Guest) set(s hypervisor.Status) {
	if chans.IsClosed(g.done) {
		return // The guest has exited.
	}
	g.status = s
	g.on.Census.note(g, s.State == hypervisor.Running)
}

// IgnorePowerButton makes the guest ignore its power button.
func (g *Guest) IgnorePowerButton() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.ignoresPower = true
}

// Wedge makes the hypervisor stop responding for this guest. Only Kill still works.
func (g *Guest) Wedge() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.wedged = true
}

// blockIfWedged blocks while the hypervisor is simulating a hang for this guest; see Wedge.
func (g *Guest) blockIfWedged(ctx context.Context) error {
	g.mu.Lock()
	wedged := g.wedged
	g.mu.Unlock()
	if !wedged {
		return nil
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-g.done:
		return errors.New("guest process exited")
	}
}

// PowerDown implements hypervisor.Guest. The guest shuts down immediately unless it ignores its
// power button.
func (g *Guest) PowerDown(ctx context.Context) error {
	if err := g.blockIfWedged(ctx); err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.ignoresPower {
		g.set(hypervisor.Status{State: hypervisor.ShutDown})
	}
	return nil
}

// PressPower implements hypervisor.Guest.
func (g *Guest) PressPower(ctx context.Context) error { return g.PowerDown(ctx) }

// Resume implements hypervisor.Guest.
func (g *Guest) Resume(ctx context.Context) error {
	if err := g.blockIfWedged(ctx); err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.resumed++
	g.set(hypervisor.Status{State: hypervisor.Running})
	return nil
}

// Resumed returns the number of calls to Resume.
func (g *Guest) Resumed() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.resumed
}

// SetLimits implements hypervisor.Limiter. It returns ErrCannotLimit if s.CPUPercent equals
// UnsupportedCPUPercent.
func (g *Guest) SetLimits(_ context.Context, s hypervisor.Limits) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.limits = s
	if s.CPUPercent == UnsupportedCPUPercent {
		return hypervisor.ErrCannotLimit
	}
	return nil
}

// GrowDisk implements hypervisor.Grower.
func (g *Guest) GrowDisk(_ context.Context, d hypervisor.Disk, bytes int64) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.growErr != nil {
		return g.growErr
	}
	if g.grown == nil {
		g.grown = map[int]int64{}
	}
	g.grown[d.Slot] = bytes
	return nil
}

// FailGrowth makes GrowDisk fail with err, or succeed again if err is nil.
func (g *Guest) FailGrowth(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.growErr = err
}

// Grown returns the size in bytes last passed to GrowDisk for a slot, or 0 if there was none.
func (g *Guest) Grown(disk int) int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.grown[disk]
}

// UnsupportedCPUPercent is a CPU limit that the fake pretends it cannot enforce.
const UnsupportedCPUPercent = 13

// Limits returns the most recently set limits.
func (g *Guest) Limits() hypervisor.Limits {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.limits
}

// Kill implements hypervisor.Guest.
func (g *Guest) Kill(context.Context) error {
	g.Exit()
	return nil
}

// Exit simulates the exit of the guest's process.
func (g *Guest) Exit() {
	g.once.Do(func() {
		g.on.mu.Lock()
		defer g.on.mu.Unlock()
		delete(g.on.guests, g.id)
		g.on.Census.note(g, false)
		close(g.done)
	})
}

// Console implements hypervisor.Guest. The console echoes its input.
func (g *Guest) Console(context.Context) (io.ReadWriteCloser, error) {
	r, w := io.Pipe()
	return echo{r, w}, nil
}

// Display implements hypervisor.Screen. The connection echoes its input.
func (g *Guest) Display(ctx context.Context) (io.ReadWriteCloser, error) { return g.Console(ctx) }

// Screenshot implements hypervisor.Screen. The result is not a valid image.
func (g *Guest) Screenshot(context.Context) ([]byte, error) { return []byte("\x89PNG " + g.id), nil }

// SetAgentInfo gives the guest an agent that reports info, or removes the agent if info is nil.
func (g *Guest) SetAgentInfo(info *hypervisor.Info) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.info = info
}

// Info implements hypervisor.GuestAgent.
func (g *Guest) Info(context.Context) (hypervisor.Info, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.info == nil || g.frozen {
		return hypervisor.Info{}, hypervisor.ErrNoAgent
	}
	return *g.info, nil
}

// Freeze implements hypervisor.Freezer.
func (g *Guest) Freeze(context.Context) error { return g.freeze(true) }

// Thaw implements hypervisor.Freezer.
func (g *Guest) Thaw(context.Context) error { return g.freeze(false) }

func (g *Guest) freeze(frozen bool) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.info == nil {
		return hypervisor.ErrNoAgent
	}
	g.frozen = frozen
	return nil
}

// Reset implements hypervisor.Guest.
func (g *Guest) Reset(context.Context) error { return nil }

// SetPorts implements hypervisor.Publisher.
func (g *Guest) SetPorts(_ context.Context, wanted []hypervisor.Port) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.ports = wanted
	return nil
}

// Spec returns the guest's current specification.
func (g *Guest) Spec() hypervisor.Spec {
	g.mu.Lock()
	defer g.mu.Unlock()
	s := g.spec
	s.Disks, s.Networks = slices.Clone(s.Disks), slices.Clone(s.Networks)
	return s
}

// Ports returns the most recently set ports, or nil if none were set.
func (g *Guest) Ports() []hypervisor.Port {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.ports
}

// SetClock implements hypervisor.GuestAgent.
func (g *Guest) SetClock(context.Context) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.info == nil {
		return hypervisor.ErrNoAgent
	}
	g.clockSet++
	return nil
}

// ClockSet returns the number of times that the guest's clock was set.
func (g *Guest) ClockSet() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.clockSet
}

// Frozen reports whether the guest's file systems are frozen.
func (g *Guest) Frozen() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.frozen
}

// echo is a console that echoes its input.
type echo struct {
	*io.PipeReader
	w *io.PipeWriter
}

func (e echo) Write(p []byte) (int, error) { return e.w.Write(p) }

func (e echo) Close() error {
	_ = e.w.Close()
	return e.PipeReader.Close()
}
