// Package shim is the process that represents one Xen domain in dom0.
//
// The supervisor runs a shim like a QEMU process, so the shim outlives the daemon. It owns the
// domain's block devices, network bridges and serial console, runs xl, and creates a new domain when
// the guest reboots.
//
// A shim may be killed at any time, so it cleans up nothing. The supervisor releases its block
// devices, its bridges disappear with its network namespace, and package fence destroys its domain.
package shim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/serial"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/hypercall"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xl"
)

// pollInterval is how often the shim checks whether its domain has shut down.
const pollInterval = 500 * time.Millisecond

type shim struct {
	// life ends when the shim exits. Work that must not be interrupted by a canceled request uses it.
	life context.Context
	exit context.CancelCauseFunc
	// tasks owns the goroutines that end with life.
	tasks   sync.WaitGroup
	xen     *hypercall.Client
	console *console
	// state is the latest description of the domain. It can be read during an operation.
	state atomic.Pointer[Reply]
	// sent counts the bytes of the current live migration.
	sent atomic.Uint64

	// busy is held during each operation, and guards the remaining fields.
	busy     *semaphore.Weighted
	config   Config
	disks    *disks
	bridges  *bridges
	id       hypercall.ID // 0 until the domain exists
	paused   bool         // the shim holds one of the domain's pauses
	status   hypervisor.Status
	outgoing *outgoing // nil unless the domain is being saved or sent
	downtime time.Duration
	bootedAt time.Time
}

// Main runs a shim in a guest's directory, until the domain fails or ctx is done. The process must
// have its own network namespace.
func Main(ctx context.Context, dir string, log *slog.Logger) error {
	s := &shim{busy: semaphore.NewWeighted(1), status: hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.NotStarted}}
	s.life, s.exit = context.WithCancelCause(ctx)
	if err := s.open(dir, log); err != nil {
		s.exit(err)
	}
	for backoff.Sleep(s.life, pollInterval) == nil {
		if s.busy.TryAcquire(1) {
			s.exitOn(s.checkDomain())
			s.publish()
			s.busy.Release(1)
		}
	}
	err := context.Cause(s.life)
	_ = os.WriteFile(failurePath(dir), []byte(err.Error()), 0o600) // The error is also printed.
	s.tasks.Wait()
	return err
}

// exitOn ends the shim if err is not nil, and returns err.
func (s *shim) exitOn(err error) error {
	if err != nil {
		s.exit(err)
	}
	return err
}

// open prepares the domain's devices and starts to accept requests.
func (s *shim) open(dir string, log *slog.Logger) (err error) {
	if s.config, err = ReadConfig(dir); err != nil {
		return err
	}
	if s.xen, err = hypercall.Open(); err != nil {
		return err
	}
	if s.bridges, err = openBridges(s.config.Spec.Networks); err != nil {
		return err
	}
	if s.disks, err = openDisks(s.life, s.config.Spec.Disks, log); err != nil {
		return err
	}
	if s.console, err = openConsole(dir); err != nil {
		return err
	}
	s.publish()
	return errors.Join(s.listen("unix", serial.Socket(dir), s.console.serve), s.listen("unixpacket", controlSocket(dir), s.serve))
}

// listen calls serve for each connection to a Unix socket.
func (s *shim) listen(network, path string, serve func(*net.UnixConn)) error {
	listener, err := net.ListenUnix(network, &net.UnixAddr{Name: path})
	if err != nil {
		return err
	}
	s.use(listener, func() {
		for {
			conn, err := listener.AcceptUnix()
			if s.exitOn(err) != nil {
				return
			}
			s.use(conn, func() { serve(conn) })
		}
	})
	return nil
}

// use runs a task that blocks on c. It closes c when the task returns or the shim exits.
func (s *shim) use(c io.Closer, task func()) {
	s.tasks.Go(func() {
		defer c.Close()
		defer context.AfterFunc(s.life, func() { _ = c.Close() })()
		task()
	})
}

// serve handles one request.
func (s *shim) serve(conn *net.UnixConn) {
	var req Request
	file, err := receive(conn, &req)
	if file != nil {
		defer file.Close()
	}
	if req.File = file; err == nil && req.Op != Describe {
		ctx, cancel := context.WithCancel(s.life)
		s.tasks.Go(func() {
			defer cancel()
			_, _ = conn.Read(make([]byte, 1)) // This returns when either side closes the connection.
		})
		err = s.exclusively(ctx, func() error { return s.execute(ctx, req) })
	}
	reply := *s.state.Load()
	reply.Transfer.SentBytes = s.sent.Load()
	reply.Transfer.RemainingBytes = reply.Transfer.TotalBytes - min(reply.Transfer.TotalBytes, reply.Transfer.SentBytes)
	if err != nil {
		reply.Error = err.Error()
	}
	_ = send(conn, reply, nil) // The daemon may have exited.
}

// exclusively runs an operation, and publishes the resulting state.
func (s *shim) exclusively(ctx context.Context, operation func() error) error {
	if err := s.busy.Acquire(ctx, 1); err != nil {
		return err
	}
	defer s.busy.Release(1)
	defer s.publish()
	return operation()
}

func (s *shim) publish() {
	spec := &s.config.Spec
	r := &Reply{Status: s.status, Transfer: hypervisor.Transfer{TotalBytes: uint64(spec.MemoryBytes), Downtime: s.downtime}}
	for _, d := range spec.Disks {
		r.Devices.Disks = append(r.Devices.Disks, d.Slot)
	}
	for _, n := range spec.Networks {
		r.Devices.Networks = append(r.Devices.Networks, n.Slot)
	}
	slices.Sort(r.Devices.Disks)
	slices.Sort(r.Devices.Networks)
	s.state.Store(r)
}

// execute runs an operation. Domain 0 is the host itself, so only the operations that create a
// domain may run before there is one.
func (s *shim) execute(ctx context.Context, req Request) error {
	if s.id != 0 {
		return s.executeOnDomain(ctx, req)
	}
	switch req.Op {
	case Boot:
		return s.exitOn(s.boot())
	case Resume: // The previous daemon exited before it had created the domain.
		return s.exitOn(errors.New("the start of the domain was interrupted"))
	case Restore:
		return s.exitOn(s.restore(req.File))
	case Receive:
		s.status = hypervisor.Status{State: hypervisor.Receiving}
		return s.listen("unix", hypervisor.IncomingSocket(s.config.Spec.Dir), s.receive)
	}
	return errors.New("the domain has not been created yet")
}

func (s *shim) executeOnDomain(ctx context.Context, req Request) error {
	switch req.Op {
	case Devices:
		return nil
	case Pause:
		return s.pause(ctx)
	case Resume:
		return s.resume()
	case PowerDown:
		return xl.Run(ctx, "shutdown", "-F", s.id.String()) // -F falls back to the ACPI power button.
	case Reset:
		if s.paused {
			return errors.New("a domain cannot be reset while it is being saved or migrated")
		}
		return s.exitOn(s.reboot())
	case SetLimits:
		return s.setLimits(ctx, req.Limits)
	case PrepareSave:
		return s.prepareSave()
	case Save:
		return s.save(req.File)
	case DropSave:
		s.dropSave()
		return nil
	case Send:
		return s.send(ctx, req.File)
	case Finish:
		return s.finish(ctx)
	case StopSending:
		return s.stopSending()
	case AddDisk:
		return s.addDisk(ctx, req.Disk)
	case GrowDisk:
		return s.disks.grow(req.Disk)
	case RemoveDisk:
		return s.removeDisk(req.Disk.Slot)
	case AddNetwork:
		return s.addNetwork(req.Network)
	case RemoveNetwork:
		return s.removeNetwork(req.Network.Slot)
	}
	return fmt.Errorf("unknown operation %q", req.Op)
}
