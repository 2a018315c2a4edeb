package machines

import (
	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

// Bounds for a machine's resource limits.
const (
	maxWeight = 10000
	// minIOPS and minRate are the lowest limits at which a guest is still usable.
	minIOPS = 10
	minRate = 64 << 10
)

// CheckLimits validates the resource limits of a machine with the given number of vCPUs.
func CheckLimits(name string, cpus uint32, s *argonv1.Limits) error {
	switch percent := s.GetCpuPercent(); {
	case percent > cpus*100:
		return resource.Invalidf("machine %s: CPU limit of %d%% exceeds its %s (want at most %d, or 0 for no limit)",
			name, percent, english.Plural(int(cpus), "CPU", ""), cpus*100)
	case s.GetCpuWeight() > maxWeight:
		return resource.Invalidf("machine %s: invalid CPU weight %d (want 1-%d; the default is 100)", name, s.GetCpuWeight(), maxWeight)
	case s.GetDiskIops() != 0 && s.GetDiskIops() < minIOPS:
		return resource.Invalidf("machine %s: invalid disk limit of %d IOPS (want at least %d, or 0 for no limit)",
			name, s.GetDiskIops(), minIOPS)
	}
	for _, r := range []struct {
		what string
		rate uint64
	}{{"disk", s.GetDiskBytesPerSecond()}, {"network", s.GetNetworkBytesPerSecond()}} {
		if r.rate != 0 && r.rate < minRate {
			return resource.Invalidf("machine %s: invalid %s rate limit of %s per second (want at least %s, or 0 for no limit)",
				name, r.what, humanize.IBytes(r.rate), humanize.IBytes(minRate))
		}
	}
	return nil
}
