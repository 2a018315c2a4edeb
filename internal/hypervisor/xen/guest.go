package xen

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/hypervisor/serial"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/shim"
)

// guest implements hypervisor.Guest. The domain's state is in the shim, so it survives the daemon.
type guest struct {
	driver  *Hypervisor
	id, dir string
	pid     int
	mode    argonv1.XenMode
	console *serial.Console
	// exited is closed when the shim has exited, and done when the domain is gone too.
	exited <-chan struct{}
	done   chan struct{}
	// pausedAt is the time of the last call to Pause, in Unix nanoseconds.
	pausedAt atomic.Int64
	// screenshot is held while a screenshot is taken, which can need 64 MiB.
	screenshot sync.Mutex
}

func (g *guest) ID() string            { return g.id }
func (g *guest) PID() int              { return g.pid }
func (g *guest) Done() <-chan struct{} { return g.done }

// call sends a request to the shim. If the shim exits instead of replying, call returns its reason.
func (g *guest) call(ctx context.Context, req shim.Request) (shim.Reply, error) {
	reply, err := shim.Call(ctx, g.dir, req)
	if errors.Is(err, io.EOF) {
		select {
		case <-g.exited:
			err = errors.New(cmp.Or(g.ExitReason(), "the shim has exited"))
		case <-ctx.Done():
		}
	}
	if err != nil {
		return reply, fmt.Errorf("guest %s: %w", g.id, err)
	}
	return reply, nil
}

func (g *guest) do(ctx context.Context, req shim.Request) error {
	_, err := g.call(ctx, req)
	return err
}

// ExitReason implements hypervisor.Guest.
func (g *guest) ExitReason() string {
	if exit := g.driver.opts.Runner.Exit(g.id); exit != nil {
		return cmp.Or(shim.Failure(g.dir), exit.Description)
	}
	return ""
}

// Status implements hypervisor.Guest.
func (g *guest) Status(ctx context.Context) (hypervisor.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, hypervisor.StatusTimeout)
	defer cancel()
	reply, err := g.call(ctx, shim.Request{Op: shim.Describe})
	return reply.Status, err
}

// Platform implements hypervisor.Guest.
func (g *guest) Platform(context.Context) (hypervisor.Platform, error) {
	return hypervisor.Platform{Machine: record.FormatEnum(g.mode), Version: g.driver.info.Version}, nil
}

// PowerDown implements hypervisor.Guest.
func (g *guest) PowerDown(ctx context.Context) error {
	return g.do(ctx, shim.Request{Op: shim.PowerDown})
}

// PressPower implements hypervisor.Guest.
func (g *guest) PressPower(ctx context.Context) error {
	return g.do(ctx, shim.Request{Op: shim.PowerDown})
}

// Reset implements hypervisor.Guest.
func (g *guest) Reset(ctx context.Context) error { return g.do(ctx, shim.Request{Op: shim.Reset}) }

// Resume implements hypervisor.Guest.
func (g *guest) Resume(ctx context.Context) error { return g.do(ctx, shim.Request{Op: shim.Resume}) }

// Pause implements hypervisor.Guest.
func (g *guest) Pause(ctx context.Context) error {
	g.pausedAt.Store(time.Now().UnixNano())
	return g.do(ctx, shim.Request{Op: shim.Pause})
}

// Kill implements hypervisor.Guest.
func (g *guest) Kill(ctx context.Context) error { return g.driver.kill(ctx, g.id) }

// Console implements hypervisor.Guest.
func (g *guest) Console(context.Context) (io.ReadWriteCloser, error) { return g.console.Open() }

// SetLimits implements hypervisor.Limiter.
func (g *guest) SetLimits(ctx context.Context, l hypervisor.Limits) error {
	cpu := hypervisor.Limits{CPUPercent: l.CPUPercent, CPUWeight: l.CPUWeight}
	if err := g.do(ctx, shim.Request{Op: shim.SetLimits, Limits: cpu}); err != nil || l == cpu {
		return err
	}
	return fmt.Errorf("disk limits: %w", hypervisor.ErrUnsupported)
}

// SetPorts implements hypervisor.Publisher. A domain is always in a network, where published ports
// reach it without the hypervisor.
func (g *guest) SetPorts(_ context.Context, ports []hypervisor.Port) error {
	if len(ports) > 0 {
		return fmt.Errorf("port forwarding: %w", hypervisor.ErrUnsupported)
	}
	return nil
}

// Devices implements hypervisor.Plugger.
func (g *guest) Devices(ctx context.Context) (hypervisor.Devices, error) {
	reply, err := g.call(ctx, shim.Request{Op: shim.Devices})
	return reply.Devices, err
}

// hotplug changes the domain's devices. An HVM domain's emulated devices would not follow the
// change, and would then differ from those on the target of a live migration.
func (g *guest) hotplug(ctx context.Context, req shim.Request) error {
	if g.mode == hardware.XenHVM {
		return fmt.Errorf("changing the devices of a running HVM domain is %w: restart the machine", hypervisor.ErrUnsupported)
	}
	return g.do(ctx, req)
}

// unplug is like hotplug for a removal, which needs the guest's cooperation.
func (g *guest) unplug(ctx context.Context, req shim.Request) error {
	err := g.hotplug(ctx, req)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("guest %s: %w", g.id, hypervisor.ErrHeld)
	}
	return err
}

// AddDisk implements hypervisor.Plugger.
func (g *guest) AddDisk(ctx context.Context, d hypervisor.Disk) error {
	if err := checkDisk(d); err != nil {
		return err
	}
	return g.hotplug(ctx, shim.Request{Op: shim.AddDisk, Disk: d})
}

// RemoveDisk implements hypervisor.Plugger.
func (g *guest) RemoveDisk(ctx context.Context, slot int) error {
	return g.unplug(ctx, shim.Request{Op: shim.RemoveDisk, Disk: hypervisor.Disk{Slot: slot}})
}

// AddNetwork implements hypervisor.Plugger.
func (g *guest) AddNetwork(ctx context.Context, n hypervisor.Network) error {
	if err := checkNetwork(n); err != nil {
		return err
	}
	return g.hotplug(ctx, shim.Request{Op: shim.AddNetwork, Network: n})
}

// RemoveNetwork implements hypervisor.Plugger.
func (g *guest) RemoveNetwork(ctx context.Context, slot int) error {
	return g.unplug(ctx, shim.Request{Op: shim.RemoveNetwork, Network: hypervisor.Network{Slot: slot}})
}

// GrowDisk implements hypervisor.Grower.
func (g *guest) GrowDisk(ctx context.Context, d hypervisor.Disk, bytes int64) error {
	d.Bytes = bytes
	return g.do(ctx, shim.Request{Op: shim.GrowDisk, Disk: d})
}
