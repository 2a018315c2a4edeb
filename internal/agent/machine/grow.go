package machine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// growDisks notifies a guest of the sizes of its disks, and records each result for the machine's
// status. A failure on one disk does not keep the others from growing.
func (hp *hotplug) growDisks(ctx context.Context, m *catalogv1.Machine, g *guest, sizes []uint64) error {
	select {
	case g.changing <- struct{}{}:
		defer func() { <-g.changing }()
	default:
		return reconcile.ErrStale
	}
	var results []*argonv1.DiskSize
	var failed error
	for i, d := range record.EffectiveHardware(m).GetDisks() {
		disk, err := hp.launcher.diskOf(m, d)
		hp.table.mu.Lock()
		previous := g.hardware.reported
		hp.table.mu.Unlock()
		if err != nil {
			return err
		}
		result := &argonv1.DiskSize{VolumeId: d.GetId(), SizeBytes: sizes[i]}
		switch err := growDisk(ctx, g, disk, sizes[i]); {
		case errors.Is(err, hypervisor.ErrUnsupported):
			if needsGrowth(previous, result) {
				result.Error = "the hypervisor cannot grow the disk until the machine is restarted"
			}
		case err != nil:
			result.Error = fieldlimit.Truncate(strings.Join(strings.Fields(err.Error()), " "))
			failed = errors.Join(failed, fmt.Errorf("grow volume %s in the guest: %w", d.GetId(), err))
		}
		results = append(results, result)
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	hp.table.update(func() {
		if g.hardware.reported = results; failed == nil {
			g.hardware.sizes = sizes
		}
	})
	return failed
}

func growDisk(ctx context.Context, g *guest, disk hypervisor.Disk, size uint64) error {
	grower, err := hypervisor.As[hypervisor.Grower](g.handle)
	if err != nil {
		return err
	}
	return grower.GrowDisk(ctx, disk, int64(size))
}

// needsGrowth reports whether a disk must be grown in the guest. That is the case if the previous
// results show a size below the wanted size, or a failed attempt to grow the disk.
func needsGrowth(previous []*argonv1.DiskSize, want *argonv1.DiskSize) bool {
	return slices.ContainsFunc(previous, func(d *argonv1.DiskSize) bool {
		return d.GetVolumeId() == want.GetVolumeId() && (d.GetSizeBytes() < want.GetSizeBytes() || d.GetError() != "")
	})
}

// initialDiskSizes returns the disk sizes with which a guest starts. These sizes go into the
// machine's status from the start, so that the first call to growDisks does not cause a second
// status write.
func (l *launcher) initialDiskSizes(m *catalogv1.Machine) (sizes []*argonv1.DiskSize) {
	st := l.View.State()
	for _, d := range record.EffectiveHardware(m).GetDisks() {
		sizes = append(sizes, &argonv1.DiskSize{VolumeId: d.GetId(), SizeBytes: st.Volumes.Get(d.GetId()).GetSizeBytes()})
	}
	return sizes
}
