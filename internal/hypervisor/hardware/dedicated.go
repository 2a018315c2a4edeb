package hardware

import (
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/dustin/go-humanize"
	"k8s.io/utils/cpuset"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file describes the host resources that are dedicated to a machine.

const (
	// maxHostCPUs is the largest number of CPUs that Linux supports.
	maxHostCPUs = 8192
	// maxPinnedCPU is the highest CPU number in a cpu_set_t.
	maxPinnedCPU = 1023
)

var cpuRange = regexp.MustCompile(`\d+-\+?\d+`)

// ParseCPUSet parses an untrusted CPU list such as "0-3,8". An empty list is an empty set.
func ParseCPUSet(list string) (cpuset.CPUSet, error) {
	invalid := fmt.Errorf("invalid CPU set %.40q (want a list such as 4-7,12)", list)
	size := len(list)
	for _, r := range cpuRange.FindAllString(list, -1) { // cpuset.Parse expands ranges of any size.
		var first, last uint16
		if _, err := fmt.Sscanf(r, "%d-%d", &first, &last); err != nil {
			return cpuset.New(), invalid
		}
		size += int(last - first)
	}
	if size > 2*maxHostCPUs {
		return cpuset.New(), invalid
	}
	set, err := cpuset.Parse(list)
	if err != nil {
		return cpuset.New(), invalid
	}
	return set, nil
}

// HasDedicated reports whether a machine has pinned CPUs, huge pages or host devices.
func HasDedicated(s *argonv1.MachineSpec) bool {
	return s.GetCpuset() != "" || s.GetHugePageBytes() != 0 || len(s.GetDevicePools()) > 0
}

// CheckDedicated validates a machine's pinned CPUs, huge pages and host devices.
func CheckDedicated(s *argonv1.MachineSpec) error {
	cpus, err := ParseCPUSet(s.GetCpuset())
	switch page, devices := s.GetHugePageBytes(), len(s.GetDevicePools()); {
	case err != nil:
		return err
	case !cpus.IsEmpty() && slices.Max(cpus.List()) > maxPinnedCPU:
		return fmt.Errorf("invalid CPU set %.40q (want CPUs 0-%d)", s.GetCpuset(), maxPinnedCPU)
	case page != 0 && page != 2<<20 && page != 1<<30:
		return fmt.Errorf("invalid huge page size %s (want 2MiB or 1GiB)", humanize.IBytes(page))
	case page != 0 && s.GetMemoryBytes()%page != 0:
		return fmt.Errorf("memory size %s is not a multiple of the huge page size %s",
			humanize.IBytes(s.GetMemoryBytes()), humanize.IBytes(page))
	case devices > hypervisor.MaxHostDevices:
		return fmt.Errorf("too many host devices: %d (limit %d)", devices, hypervisor.MaxHostDevices)
	case (page != 0 || devices > 0) && s.GetMaxMemoryBytes() != 0:
		return errors.New("memory hot-plug cannot be combined with huge pages or host devices: use --max-memory 0")
	case devices > 0 && s.GetOnFailure() == argonv1.FailoverPolicy_FAILOVER_POLICY_RESUME:
		return errors.New("a machine with host devices cannot resume from a checkpoint: use the failover policy restart or stay")
	}
	return nil
}
