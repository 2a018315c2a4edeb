package machineops

import (
	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// The bounds of what a machine can be limited to.
const (
	maxWeight = 10000
	// minIOPS and minRate are the least that a guest is of any use with.
	minIOPS = 10
	minRate = 64 << 10
)

// CheckLimits refuses limits that make no sense for a machine of so many CPUs.
func CheckLimits(name string, cpus uint32, s *argonv1.Limits) error {
	switch percent := s.GetCpuPercent(); {
	case percent > cpus*100:
		return ops.Invalidf("machine %s: a limit of %d %% of a CPU is more than its %s can use: give at most %d, or 0 for no limit", name, percent, english.Plural(int(cpus), "CPU", ""), cpus*100)
	case s.GetCpuWeight() > maxWeight:
		return ops.Invalidf("machine %s: a CPU weight of %d: give 1 to %d; usual is 100", name, s.GetCpuWeight(), maxWeight)
	case s.GetDiskIops() != 0 && s.GetDiskIops() < minIOPS:
		return ops.Invalidf("machine %s: a limit of %d disk operations per second: give at least %d, or 0 for no limit", name, s.GetDiskIops(), minIOPS)
	}
	for _, r := range []struct {
		what string
		rate uint64
	}{{"disk", s.GetDiskBytesPerSecond()}, {"network", s.GetNetworkBytesPerSecond()}} {
		if r.rate != 0 && r.rate < minRate {
			return ops.Invalidf("machine %s: a %s rate of %s per second: give at least %s, or 0 for no limit", name, r.what, humanize.IBytes(r.rate), humanize.IBytes(minRate))
		}
	}
	return nil
}
