package record

import (
	"cmp"
	"fmt"
	"iter"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file: what processors guests on KVM find, so that they can go to another server while they run.
// A guest asks once what its processors can do, and ends where they can do less.

const (
	wholeProcessor  = argonv1.CpuLevel_CPU_LEVEL_HOST
	oldestProcessor = argonv1.CpuLevel_CPU_LEVEL_V1
	newestProcessor = argonv1.CpuLevel_CPU_LEVEL_V4
)

// ProcessorModels are the real ones that guests can find, with their levels. Unlike a level they tell a guest
// what it need not guard against; but they run only on processors of their maker, of their age or younger.
func ProcessorModels() map[string]argonv1.CpuLevel {
	const v2, v3, v4 = argonv1.CpuLevel_CPU_LEVEL_V2, argonv1.CpuLevel_CPU_LEVEL_V3, argonv1.CpuLevel_CPU_LEVEL_V4
	return map[string]argonv1.CpuLevel{
		"Westmere-IBRS": v2, "IvyBridge-IBRS": v2, "Haswell-noTSX-IBRS": v3, "Broadwell-noTSX-IBRS": v3,
		"Skylake-Server-noTSX-IBRS": v4, "Cascadelake-Server-noTSX": v4, "Icelake-Server-noTSX": v4,
		"EPYC-IBPB": v3, "EPYC-Rome": v3, "EPYC-Milan": v3,
	}
}

// ProcessorSet is what the settings say that guests find, by a level or by a model; unspecified: they leave it open.
func ProcessorSet(s *argonv1.Settings) argonv1.CpuLevel {
	if model := s.GetCpuModel(); model != "" {
		return cmp.Or(ProcessorModels()[model], s.GetCpuLevel())
	}
	return s.GetCpuLevel()
}

// ProcessorBelow reports whether a server is known to give guests on KVM less than a level.
func ProcessorBelow(s *argonv1.Server, level argonv1.CpuLevel) bool {
	return s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM && s.GetCpuLevel() >= oldestProcessor && s.GetCpuLevel() < level
}

// ProcessorNow is what guests find that are started now: what the settings say, or the highest level that all
// servers have which run guests on KVM.
func ProcessorNow(s *argonv1.Settings, servers iter.Seq[*argonv1.Server]) argonv1.CpuLevel {
	if p := ProcessorSet(s); p != argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED {
		return p
	}
	all := newestProcessor
	for s := range servers {
		if s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM && HasRole(s, RoleCompute) {
			all = min(all, max(s.GetCpuLevel(), oldestProcessor)) // an older argon does not say
		}
	}
	return all
}

// SetProcessor writes down what a guest finds that is started on a server.
func SetProcessor(h *argonv1.Hardware, p argonv1.CpuLevel, on *argonv1.Server) {
	if h.CpuLevel = p; p == wholeProcessor {
		h.CpuName = on.GetCpuName()
	}
}

// ProcessorFits says why a guest on KVM can't go on on a server; nil: it can, as far as is known.
func ProcessorFits(h *argonv1.Hardware, s *argonv1.Server) error {
	switch p := h.GetCpuLevel(); {
	case p == wholeProcessor && h.GetCpuName() != s.GetCpuName():
		return fmt.Errorf("its guest runs on all that a processor %s has, and that server has %s: stop it first, and see `argon cluster set --cpu`", h.GetCpuName(), s.GetCpuName())
	case p > wholeProcessor && s.GetCpuLevel() != argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED && s.GetCpuLevel() < p:
		return fmt.Errorf("its guest was started on processors of level %s, and that server has %s: stop it first", Word(p), Word(s.GetCpuLevel()))
	}
	return nil
}
