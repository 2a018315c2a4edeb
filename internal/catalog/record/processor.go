package record

import (
	"cmp"
	"errors"
	"fmt"
	"iter"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file chooses the CPU features exposed to KVM guests so that the guests can be live-migrated.
// A guest detects CPU features only once, so it crashes if it moves to a host that lacks some of
// them.

const (
	cpuLevelHost = argonv1.CpuLevel_CPU_LEVEL_HOST
	minCPULevel  = argonv1.CpuLevel_CPU_LEVEL_V1
	maxCPULevel  = argonv1.CpuLevel_CPU_LEVEL_V4
)

// ProcessorModels returns the named CPU models that guests can use, each with its CPU feature
// level. Unlike a feature level alone, a model tells the guest which CPU vulnerability mitigations
// it does not need. A model works only on CPUs from the same vendor and of the same or a later
// generation.
func ProcessorModels() map[string]argonv1.CpuLevel {
	const v2, v3, v4 = argonv1.CpuLevel_CPU_LEVEL_V2, argonv1.CpuLevel_CPU_LEVEL_V3, argonv1.CpuLevel_CPU_LEVEL_V4
	return map[string]argonv1.CpuLevel{
		"Westmere-IBRS": v2, "IvyBridge-IBRS": v2, "Haswell-noTSX-IBRS": v3, "Broadwell-noTSX-IBRS": v3,
		"Skylake-Server-noTSX-IBRS": v4, "Cascadelake-Server-noTSX": v4, "Icelake-Server-noTSX": v4,
		"EPYC-IBPB": v3, "EPYC-Rome": v3, "EPYC-Milan": v3,
	}
}

// ConfiguredCPULevel returns the CPU feature level that the settings specify for guests, directly
// or through a CPU model. It returns the enum's unspecified value if they specify neither.
func ConfiguredCPULevel(s *argonv1.Settings) argonv1.CpuLevel {
	if model := s.GetCpuModel(); model != "" {
		return cmp.Or(ProcessorModels()[model], s.GetCpuLevel())
	}
	return s.GetCpuLevel()
}

// ProcessorBelow reports whether a server's CPU feature level for KVM guests is known to be lower
// than the given level.
func ProcessorBelow(s *argonv1.Server, level argonv1.CpuLevel) bool {
	return s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM && s.GetCpuLevel() >= minCPULevel && s.GetCpuLevel() < level
}

// EffectiveCPULevel returns the CPU level for guests that are started now: the configured level, or
// else the highest level common to all servers that run KVM guests.
func EffectiveCPULevel(s *argonv1.Settings, servers iter.Seq[*argonv1.Server]) argonv1.CpuLevel {
	if p := ConfiguredCPULevel(s); p != argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED {
		return p
	}
	all := maxCPULevel
	for s := range servers {
		if s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM && HasRole(s, RoleCompute) && ServerArchitecture(s) == X86 {
			all = min(all, max(s.GetCpuLevel(), minCPULevel)) // an unknown level counts as the lowest
		}
	}
	return all
}

// SetProcessor sets the CPU fields of h for a guest that starts on the given server.
func SetProcessor(h *argonv1.Hardware, p argonv1.CpuLevel, on *argonv1.Server) {
	if h.CpuLevel = p; p == cpuLevelHost {
		h.CpuName = on.GetCpuName()
	}
}

// ErrCPUPassthrough means that a guest can only migrate to a server with the same CPU model.
var ErrCPUPassthrough = errors.New("guest uses host CPU passthrough")

// ProcessorFits returns an error if a running KVM guest is known to be incompatible with a server's
// CPU.
func ProcessorFits(h *argonv1.Hardware, s *argonv1.Server) error {
	switch p := h.GetCpuLevel(); {
	case p == cpuLevelHost && h.GetCpuName() != s.GetCpuName():
		return fmt.Errorf("%w of %s, but the target server has %s: stop the machine first", ErrCPUPassthrough, h.GetCpuName(), s.GetCpuName())
	case p > cpuLevelHost && s.GetCpuLevel() != argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED && s.GetCpuLevel() < p:
		return fmt.Errorf("guest was started with CPU level %s, but the target server has only %s: stop the machine first", FormatEnum(p), FormatEnum(s.GetCpuLevel()))
	}
	return nil
}
