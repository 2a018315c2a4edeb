package qemu

import (
	"context"
	"errors"
	"fmt"

	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
)

// throttleID is the ID of the throttle group that all of a guest's disks belong to, so that their
// limits can be changed at run time.
const throttleID = "disks"

// throttleLimits converts limits to QEMU's ThrottleLimits (qapi/block-core.json). Zero means
// unlimited.
func throttleLimits(s hypervisor.Limits) map[string]uint64 {
	return map[string]uint64{"iops-total": s.DiskIOPS, "bps-total": s.DiskBytesPerSecond}
}

// limits returns the cgroup limits of the QEMU process. The memory limit covers the guest's memory
// plus the hypervisor's overhead.
func limits(s hypervisor.Spec) cgroup.Limits {
	s.CPUs, s.MemoryBytes = max(s.CPUs, s.Hotplug.CPUs), max(s.MemoryBytes, s.Hotplug.MemoryBytes)
	return cgroup.Limits{
		CPUPercent: s.Limits.CPUPercent, CPUWeight: s.Limits.CPUWeight,
		MemoryBytes: uint64(s.MemoryBytes + hypervisor.Overhead(s.CPUs, s.MemoryBytes, s.Acceleration)),
	}
}

// SetLimits implements hypervisor.Limiter.
func (g *guest) SetLimits(ctx context.Context, s hypervisor.Limits) error {
	err := g.runner.Limit(ctx, g.id, cgroup.Limits{CPUPercent: s.CPUPercent, CPUWeight: s.CPUWeight})
	if errors.Is(err, proc.ErrCannotLimit) {
		err = fmt.Errorf("%w: %w", hypervisor.ErrCannotLimit, err)
	}
	if err != nil {
		err = fmt.Errorf("guest %s: set CPU limits: %w", g.id, err)
	}
	derr := g.monitor.executeWith(ctx, "qom-set", map[string]any{
		"path": "/objects/" + throttleID, "property": "limits", "value": throttleLimits(s),
	}, nil)
	if refused := (*qmp.Error)(nil); errors.As(derr, &refused) {
		derr = fmt.Errorf("guest %s: set disk limits: %w: %w", g.id, hypervisor.ErrUnsupported, derr)
	}
	return errors.Join(err, derr)
}
