package qemu

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

const (
	balloonID = "balloon"
	// statsInterval is how often QEMU asks the guest for its memory statistics. They expire after maxStatsAge.
	statsInterval, maxStatsAge = 10 * time.Second, time.Minute
)

// balloonArgs adds a balloon with free page reporting, unless the guest's memory is pinned on the host.
func balloonArgs(s hypervisor.Spec) []string {
	if !s.Model.Balloon || s.HugePageBytes != 0 || len(s.HostDevices) > 0 {
		return nil
	}
	return []string{"-device", properties{
		{"driver", "virtio-balloon-pci"},
		{"id", balloonID},
		{"free-page-reporting", "on"},
		{"guest-stats-polling-interval", int(statsInterval.Seconds())},
		{"addr", fmt.Sprintf("%#x.2", slotScreen)},
	}.text()}
}

// MemoryInUse implements hypervisor.MemoryReporter. It fails if the guest has no balloon.
func (g *guest) MemoryInUse(ctx context.Context) (uint64, error) {
	const unreported = math.MaxUint64
	var reply struct {
		Updated int64 `json:"last-update"`
		Stats   struct {
			Total     uint64 `json:"stat-total-memory"`
			Available uint64 `json:"stat-available-memory"`
		} `json:"stats"`
	}
	query := map[string]string{"path": peripherals + balloonID, "property": "guest-stats"}
	err := g.monitor.executeWith(ctx, "qom-get", query, &reply)
	stats := reply.Stats
	if err != nil || time.Since(time.Unix(reply.Updated, 0)) > maxStatsAge || stats.Total == unreported {
		return 0, err
	}
	return stats.Total - min(stats.Total, stats.Available), nil
}
