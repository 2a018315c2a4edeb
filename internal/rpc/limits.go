package rpc

import (
	"fmt"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// The bounds of what a machine can be limited to.
const (
	maxWeight = 10000
	// minIOPS and minRate are the least that a guest is of any use with.
	minIOPS = 10
	minRate = 64 << 10
)

// checkLimits refuses limits that make no sense for a machine of so many CPUs.
func checkLimits(name string, cpus uint32, s *argonv1.Limits) error {
	switch percent := s.GetCpuPercent(); {
	case percent > cpus*100:
		return invalid("machine %s: a limit of %d %% of a CPU is more than its %s can use: give at most %d, or 0 for no limit", name, percent, english.Plural(int(cpus), "CPU", ""), cpus*100)
	case s.GetCpuWeight() > maxWeight:
		return invalid("machine %s: a CPU weight of %d: give 1 to %d; usual is 100", name, s.GetCpuWeight(), maxWeight)
	case s.GetDiskIops() != 0 && s.GetDiskIops() < minIOPS:
		return invalid("machine %s: a limit of %d disk operations per second: give at least %d, or 0 for no limit", name, s.GetDiskIops(), minIOPS)
	}
	for _, r := range []struct {
		what string
		rate uint64
	}{{"disk", s.GetDiskBytesPerSecond()}, {"network", s.GetNetworkBytesPerSecond()}} {
		if r.rate != 0 && r.rate < minRate {
			return invalid("machine %s: a %s rate of %s per second: give at least %s, or 0 for no limit", name, r.what, humanize.IBytes(r.rate), humanize.IBytes(minRate))
		}
	}
	return nil
}

// pendingRestart says what of a change a machine that runs gets only when it starts
// next.
func nextStart(old, now *argonv1.Machine) []string {
	if old.GetAssignment().GetServerId() == "" {
		return nil
	}
	old = record.AsStarted(old)
	var later []string
	if h := old.GetAssignment().GetActiveHardware(); h != nil { // then old is a copy
		old.Spec.Cpus, old.Spec.MemoryBytes = record.Resized(now)
		if next := record.HardwareOf(now); next.GetMaxCpus() > max(h.GetCpus(), h.GetMaxCpus()) || next.GetMaxMemoryBytes() > max(h.GetMemoryBytes(), h.GetMaxMemoryBytes()) {
			later = append(later, "more room to grow")
		}
	}
	if old.GetSpec().GetCpus() != now.GetSpec().GetCpus() {
		later = append(later, fmt.Sprintf("%s instead of %d", english.Plural(int(now.GetSpec().GetCpus()), "CPU", ""), old.GetSpec().GetCpus()))
	}
	if old.GetSpec().GetMemoryBytes() != now.GetSpec().GetMemoryBytes() {
		later = append(later, fmt.Sprintf("%s of memory instead of %s", humanize.IBytes(now.GetSpec().GetMemoryBytes()), humanize.IBytes(old.GetSpec().GetMemoryBytes())))
	}
	switch had, has := old.GetSpec().GetCloudInit() != nil, now.GetSpec().GetCloudInit() != nil; {
	case had && !has:
		later = append(later, "nothing for cloud-init")
	case has && !had:
		later = append(later, "something for cloud-init")
	}
	if !proto.Equal(old.GetSpec().GetContainer(), now.GetSpec().GetContainer()) {
		later = append(later, "what its program is told")
	}
	return later
}
