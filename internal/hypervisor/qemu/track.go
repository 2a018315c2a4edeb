package qemu

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/argon-cluster/argon/internal/host/dirtypages"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file captures the state of a running guest, and continues a guest from such a state (docs/decisions/0130). The guest's
// memory is a memfd. A migration that ignores shared memory therefore transfers only the state of the devices.

const (
	// memoryFD is the descriptor at which QEMU inherits the memory.
	memoryFD = 3
	// ignoreSharedCap has kept its name and its meaning from QEMU 4.0 to 10.0.
	ignoreSharedCap = "x-ignore-shared"
	// The run state is polled after the device state has arrived, with pauses that double within this range.
	firstFinalizePause, maxFinalizePause = 100 * time.Microsecond, 10 * time.Millisecond
)

// FileStore hands open files to the processes of a proc.Runner. See supervisor.Client.
type FileStore interface {
	Keep(ctx context.Context, name string, f *os.File) error
	Drop(ctx context.Context, name string) error
}

// trackableArgs backs the memory with the inherited file. Since QEMU 8.1, a migration ignores only a backend of this type. It has
// the ID of the default backend, so that an ordinary guest can migrate into a trackable one.
func trackableArgs(s hypervisor.Spec) []string {
	if !s.Trackable {
		return nil
	}
	return []string{
		"-object", fmt.Sprintf("memory-backend-file,id=pc.ram,size=%d,share=on,mem-path=/proc/self/fd/%d", s.MemoryBytes, memoryFD),
		"-machine", "memory-backend=pc.ram",
	}
}

// lendMemory stores a trackable guest's memory, or new memory if that is nil, until the returned function is called. It returns
// the value of proc.Process.Files.
func (h *Hypervisor) lendMemory(ctx context.Context, s hypervisor.Spec, memory *os.File) (files []string, done func(), err error) {
	if !s.Trackable {
		return nil, func() {}, nil
	}
	if h.opts.Files == nil {
		return nil, nil, fmt.Errorf("track the guest's memory: %w", hypervisor.ErrUnsupported)
	}
	if memory == nil {
		if memory, err = hypervisor.NewMemoryFile(s.MemoryBytes); err != nil {
			return nil, nil, err
		}
		defer memory.Close()
	}
	name := "memory/" + s.ID
	done = func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
		defer cancel()
		_ = h.opts.Files.Drop(ctx, name) // It fails only if the supervisor, and with it the file, is gone.
	}
	if err := h.opts.Files.Keep(ctx, name, memory); err != nil {
		done()
		return nil, nil, fmt.Errorf("pass the guest's memory to the supervisor: %w", err)
	}
	return []string{name}, done, nil
}

// enableTracking must be called before the guest has any state, and after QEMU has mapped the memory.
func (g *guest) enableTracking() error {
	memory, err := dirtypages.Open(g.pid, memoryFD)
	if err != nil {
		return err
	}
	return errors.Join(memory.Enable(), memory.Close())
}

// IsTrackable implements hypervisor.Trackable.
func (g *guest) IsTrackable() bool {
	memory, err := dirtypages.Open(g.pid, memoryFD)
	if err != nil {
		return false
	}
	defer memory.Close()
	_, err = memory.Written(dirtypages.Range{Len: int64(os.Getpagesize())})
	return err == nil
}

// Track implements hypervisor.Trackable.
func (g *guest) Track(ctx context.Context) (hypervisor.Tracker, error) {
	if err := g.migrator.resetMigration(ctx); err != nil {
		return nil, err
	}
	if err := g.monitor.checkMigratable(ctx); err != nil {
		return nil, err
	}
	if err := g.migrator.setCapabilities(ctx, capability{ignoreSharedCap, true}); err != nil {
		return nil, err
	}
	memory, err := dirtypages.Open(g.pid, memoryFD)
	if err != nil {
		return nil, err
	}
	return &tracker{guest: g, memory: memory}, nil
}

// tracker implements hypervisor.Tracker.
type tracker struct {
	guest  *guest
	memory *dirtypages.Mapping
	// known is the part of the memory that Written has covered. An earlier tracker may have protected pages beyond it.
	known int64
	// deviceBytes is the size of the last device state.
	deviceBytes int
}

func (t *tracker) Size() int64                             { return t.memory.Size }
func (t *tracker) ReadAt(p []byte, off int64) (int, error) { return t.memory.File.ReadAt(p, off) }
func (t *tracker) Close() error                            { return t.memory.Close() }

// Written implements hypervisor.Tracker.
func (t *tracker) Written(size int64) ([]dirtypages.Range, error) {
	written, err := t.memory.Written(dirtypages.Range{Len: t.known})
	if err != nil {
		return nil, err
	}
	if size > t.known {
		written, t.known = append(written, dirtypages.Range{Off: t.known, Len: size - t.known}), size
	}
	for _, r := range written {
		if err := t.memory.Protect(r); err != nil {
			return nil, err
		}
	}
	return written, nil
}

// Capture implements hypervisor.Tracker.
func (t *tracker) Capture(ctx context.Context, paused func(devices []byte) error) (taken bool, err error) {
	run := t.guest.run
	err = run.withRunState(ctx, exclusiveWeight, func() error {
		// A checkpoint that has begun is completed, so that the guest runs again.
		finish, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		defer context.AfterFunc(ctx, func() { time.AfterFunc(cancelTimeout, cancel) })()
		if status, err := run.status(finish); err != nil || status.State != hypervisor.Running {
			return err
		}
		taken, err = t.capture(finish, paused)
		return err
	})
	return taken, err
}

func (t *tracker) capture(ctx context.Context, paused func(devices []byte) error) (taken bool, err error) {
	mon := t.guest.monitor
	stream, err := t.guest.saver.openStream(ctx)
	if err != nil {
		return false, err
	}
	defer stream.Close()
	defer context.AfterFunc(ctx, func() { _ = stream.SetDeadline(time.Now()) })()
	if err := mon.execute(ctx, "stop", nil); err != nil {
		return false, err
	}
	if status, err := t.guest.run.status(ctx); err != nil || status.Reason != hypervisor.ByRequest {
		return false, err // The guest had just stopped for another reason. QEMU closes this stream when it gets the next one.
	}
	devices, err := t.saveDevices(ctx, stream)
	if err != nil {
		_ = stream.Close()
	}
	if err = errors.Join(err, t.awaitSaved(ctx)); err == nil {
		err = paused(devices)
	}
	return true, errors.Join(err, mon.execute(ctx, "cont", nil))
}

func (t *tracker) saveDevices(ctx context.Context, stream io.Reader) ([]byte, error) {
	if err := t.guest.monitor.executeWith(ctx, "migrate", map[string]string{"uri": "fd:" + memoryStream}, nil); err != nil {
		return nil, err
	}
	state := bytes.NewBuffer(make([]byte, 0, t.deviceBytes+2*bytes.MinRead))
	if _, err := state.ReadFrom(io.LimitReader(stream, hypervisor.MaxDeviceBytes+1)); err != nil {
		return nil, fmt.Errorf("read the device state: %w", err)
	}
	if t.deviceBytes = state.Len(); t.deviceBytes > hypervisor.MaxDeviceBytes {
		return nil, errors.New("the device state is too large")
	}
	return state.Bytes(), nil
}

// awaitSaved waits until QEMU accepts cont, which it usually does as soon as it has closed the stream.
func (t *tracker) awaitSaved(ctx context.Context) error {
	for pause := firstFinalizePause; ; pause = min(2*pause, maxFinalizePause) {
		if done, err := t.guest.migrator.migrationDone(ctx); done || err != nil {
			return err
		}
		time.Sleep(pause)
	}
}

// Continue implements hypervisor.Continuer.
func (h *Hypervisor) Continue(ctx context.Context, spec hypervisor.Spec, state hypervisor.State) (hypervisor.Guest, error) {
	spec.Trackable = true
	load := func(g *guest, ctx context.Context) error {
		if err := g.migrator.setCapabilities(ctx, capability{ignoreSharedCap, true}); err != nil {
			return err
		}
		return g.saver.load(ctx, bytes.NewReader(state.Devices))
	}
	return h.start(ctx, spec, state.Memory, load, incoming...)
}
