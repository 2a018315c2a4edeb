package hypervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/cgroup"
)

// This file defines the optional capabilities of hypervisors and guests.

// ErrUnsupported means that an operation is not possible for this guest or on this server, so
// retrying will not help. ErrCannotLimit is more specific and also matches ErrUnsupported.
var ErrUnsupported = errors.New("not supported by the hypervisor")

// ErrCannotLimit means that this server has no mechanism to enforce some of a guest's limits.
var ErrCannotLimit error = unsupported("this server cannot limit CPU usage")

type unsupported string

func (u unsupported) Error() string      { return string(u) }
func (unsupported) Is(target error) bool { return target == ErrUnsupported }

// As returns a Hypervisor or Guest as the optional interface T. It returns ErrUnsupported if the
// value does not implement T.
func As[T any](of any) (T, error) {
	can, ok := of.(T)
	if !ok {
		return can, ErrUnsupported
	}
	return can, nil
}

// Capabilities lists what a driver's guests can use.
type Capabilities struct {
	// Kinds are the kinds of workload that the driver runs.
	Kinds    []Kind
	Disks    []DiskKind
	Networks []NetworkKind
}

// CheckDisk returns an error that matches ErrUnsupported if the disk's kind is not supported.
func (c Capabilities) CheckDisk(d Disk) error {
	if !slices.Contains(c.Disks, d.Kind) {
		return fmt.Errorf("disk of kind %s: %w", cmp.Or(d.Kind, "NBD"), ErrUnsupported)
	}
	return nil
}

// CheckNetwork returns an error that matches ErrUnsupported if the interface's kind is not
// supported.
func (c Capabilities) CheckNetwork(n Network) error {
	if !slices.Contains(c.Networks, n.Kind) {
		return fmt.Errorf("network interface of kind %s: %w", cmp.Or(n.Kind, "user mode"), ErrUnsupported)
	}
	return nil
}

// Check checks all disks and network interfaces in s.
func (c Capabilities) Check(s Spec) error {
	var failed []error
	for _, d := range s.Disks {
		failed = append(failed, c.CheckDisk(d))
	}
	for _, n := range s.Networks {
		failed = append(failed, c.CheckNetwork(n))
	}
	return errors.Join(failed...)
}

// Advertiser is a Hypervisor whose abilities depend on its host.
type Advertiser interface {
	// Advertise adds the driver's capabilities and resources to a server's report, whose capacity and
	// usage have been measured. It is called every few seconds.
	Advertise(s *argonv1.Server) error
}

// Accountant is a Hypervisor whose guests use resources outside the cgroups of their processes.
type Accountant interface {
	// Usage returns the total CPU time and the current memory of each guest, by guest ID.
	Usage(ctx context.Context) (map[string]cgroup.Usage, error)
}

// Receiver is a Hypervisor that supports incoming live migration.
type Receiver interface {
	// Receive creates the destination guest of a live migration. The guest does not boot: it waits
	// on IncomingSocket(spec.Dir) for the state that a Migrator sends, and then stays paused until
	// Resume. Receive leaves nothing behind on error.
	Receive(ctx context.Context, spec Spec) (Guest, error)
}

// IncomingSocket returns the path of the Unix socket on which a guest accepts the connections
// of an incoming migration.
func IncomingSocket(dir string) string { return filepath.Join(dir, "incoming.sock") }

// Migrator is a Guest that supports outgoing live migration.
type Migrator interface {
	// Send copies the guest's state over conns while the guest keeps running. It returns nil once
	// the guest is paused and only the final pass over memory remains. If Send fails or ctx is
	// canceled, the guest keeps running.
	//
	// There must be as many connections as the destination's Spec.MigrationConnections. The Migrator
	// closes them when the transfer ends. The caller may close them to interrupt the transfer.
	// The progress callback is called periodically, and at least once.
	Send(ctx context.Context, conns []net.Conn, progress func(Transfer)) error
	// Finish sends the state that remains after Send, and returns once the destination has all of
	// the state. The source guest then stays paused until Resume is called. If Finish fails, the
	// source guest might already be running again.
	Finish(ctx context.Context) (Transfer, error)
	// StopSending cancels a migration started by Send, including one started by an earlier daemon.
	// When it returns, no transfer is in progress, and the guest resumes unless its state is
	// Migrated.
	StopSending(ctx context.Context) error
}

// Transfer is the progress of a migration.
type Transfer struct {
	SentBytes, RemainingBytes, TotalBytes uint64
	// Downtime is how long the guest was paused before the destination had all its state. While the
	// migration is in progress, it is the current estimate.
	Downtime time.Duration
	// Passes is the number of passes over the guest's memory.
	Passes int
	// Throttle is the percentage by which the vCPUs are throttled.
	Throttle int
}

// Restorer is a Hypervisor that can restore guests from saved memory.
type Restorer interface {
	// Restore creates a guest from the state that a Saver saved. It returns after reading the whole
	// stream, and the guest stays paused until Resume. On error, nothing is left behind and no vCPU
	// has run.
	Restore(ctx context.Context, spec Spec, memory io.Reader) (Guest, error)
}

// Saver is a Guest whose memory can be saved.
type Saver interface {
	// PrepareSave does preparatory work that shortens Save, and reports whether the guest can keep
	// running while its memory is saved.
	PrepareSave(ctx context.Context) (SaveMode, error)
	// Save saves the current memory and device state of a paused guest. The caller may request a
	// live save, during which the guest keeps running, only if PrepareSave allowed it.
	//
	// For a live save, Save returns as soon as the guest is running again. Reading Saved.Memory
	// then blocks until data is available. Otherwise, Save returns once everything is saved, and
	// the guest stays paused. After an error the guest might still be paused; call Resume to
	// continue it.
	Save(ctx context.Context, live bool) (Saved, error)
	// DropSave releases the resources that PrepareSave acquired, if Save was not called afterwards.
	// In every other case it does nothing.
	DropSave(ctx context.Context) error
}

// SaveMode describes how a guest can be saved.
type SaveMode struct {
	Live bool
	// Reason is a one-line explanation of why a live save is not possible. It is empty if Live is
	// true.
	Reason string
}

// Saved is the result of Save.
type Saved struct {
	// Memory is the stream of saved state. Reading it returns io.EOF after the complete state, and
	// a different error if the state is truncated. The caller must close it and may do so at any
	// time.
	Memory io.ReadCloser
	// Stopped is when the guest was paused, and Pause is how long the pause lasted. Pause is 0 if
	// the guest is still paused.
	Stopped time.Time
	Pause   time.Duration
}

// Screen is a Guest with a screen, a keyboard and a pointer.
type Screen interface {
	// Display opens a VNC connection (RFC 6143) without a password. Several connections may be open
	// at once.
	Display(ctx context.Context) (io.ReadWriteCloser, error)
	// Screenshot returns the current screen as a PNG.
	Screenshot(ctx context.Context) ([]byte, error)
}

// Plugger is a Guest that supports hot-plugging disks and network interfaces.
type Plugger interface {
	// Devices returns the attached devices. It returns ErrUnsupported if they cannot be changed.
	Devices(ctx context.Context) (Devices, error)
	// AddDisk and AddNetwork hot-plug a device. On error, the device is not attached.
	AddDisk(ctx context.Context, d Disk) error
	AddNetwork(ctx context.Context, n Network) error
	// RemoveDisk and RemoveNetwork ask the guest to release a device and wait until it is no longer
	// in use. They return ErrHeld if ctx is done first; the guest may still release the device
	// later.
	RemoveDisk(ctx context.Context, slot int) error
	RemoveNetwork(ctx context.Context, slot int) error
}

// Resizer is a Guest whose vCPUs and memory can be changed while it runs, within Spec.Hotplug.
type Resizer interface {
	// Size returns the guest's current size.
	Size(ctx context.Context) (Size, error)
	// Resize adds vCPUs, and asks the guest to accept more memory or to release some. It waits
	// until the guest has done so. If ctx is done first, it returns ErrRefused, but the guest may
	// still apply the change later.
	Resize(ctx context.Context, to Size) error
}

// Size is a guest's vCPU count and memory size. The memory size includes hot-plugged memory that
// has been offered to the guest but not yet accepted, because the guest can accept it at any time.
type Size struct {
	CPUs        int
	MemoryBytes int64
}

// ErrRefused means that the guest has not complied with a request to change its memory size.
var ErrRefused = errors.New("guest did not accept the new size")

// Grower is a Guest that supports online disk growth.
type Grower interface {
	// GrowDisk notifies the guest of a disk's new size in bytes. It is a no-op if the disk already
	// has that size. It returns ErrUnsupported if the guest does not support online disk growth.
	GrowDisk(ctx context.Context, d Disk, bytes int64) error
}

// Devices lists the occupied slots of a guest, in ascending order.
type Devices struct{ Disks, Networks []int }

// ErrHeld means that the guest has not released a device that it was asked to release.
var ErrHeld = errors.New("guest did not release the device")

// Limiter is a Guest whose limits can be changed while it runs.
type Limiter interface {
	// SetLimits changes the limits. If the server cannot enforce some of them, SetLimits applies
	// the rest and returns ErrCannotLimit.
	SetLimits(ctx context.Context, s Limits) error
}

// SecretReloader is a Guest whose secret files can be updated while it runs.
type SecretReloader interface {
	// ReloadSecrets rewrites the guest's secret files. If any file changed, it sends the given
	// signal to the guest.
	ReloadSecrets(ctx context.Context, signal string) error
}

// Publisher is a Guest whose published ports can be changed while it runs.
type Publisher interface {
	// SetPorts makes the given ports the guest's only port forwards. It removes all other forwards,
	// regardless of which process created them.
	SetPorts(ctx context.Context, wanted []Port) error
}

// GuestAgent is a Guest that may be running a guest agent.
type GuestAgent interface {
	// Info queries the guest agent. It returns ErrNoAgent if no agent responds.
	Info(ctx context.Context) (Info, error)
	// SetClock asks the guest agent to set the guest's clock to the host's time. This is needed
	// because the guest's clock stops while the guest is paused. SetClock returns ErrNoAgent if no
	// agent responds.
	SetClock(ctx context.Context) error
}

// MemoryReporter is a Guest whose operating system may report its memory usage.
type MemoryReporter interface {
	// MemoryInUse returns the bytes that the guest cannot make available, which excludes its page cache. The figure
	// is not trusted. It is 0 if the guest has not reported recently.
	MemoryInUse(ctx context.Context) (uint64, error)
}

// Freezer is a Guest whose file systems can be frozen.
type Freezer interface {
	// Freeze freezes the guest's file systems. The caller must call Thaw afterwards, even if Freeze
	// fails. It returns ErrNoAgent if no agent responds.
	Freeze(ctx context.Context) error
	// Thaw thaws the file systems. It is a no-op if they are not frozen.
	Thaw(ctx context.Context) error
}

// ErrNoAgent means that no guest agent is listening in the guest.
var ErrNoAgent = errors.New("guest agent is not responding")

// Info is the information reported by a guest agent. It is size-limited and safe to print, but is
// not trusted.
type Info struct {
	Hostname, OS string
	// Addresses omits addresses that are meaningless outside the guest.
	Addresses []string
}
