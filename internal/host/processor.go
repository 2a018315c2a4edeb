package host

import (
	"github.com/klauspost/cpuid/v2"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Processor is the level of x86-64 that this host's processors have, and what they are called.
// Unspecified for others.
func Processor() (argonv1.CpuLevel, string) {
	level := cpuid.CPU.X64Level()
	if level == 0 {
		return argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED, cpuid.CPU.BrandName
	}
	return argonv1.CpuLevel_CPU_LEVEL_V1 + argonv1.CpuLevel(level-1), cpuid.CPU.BrandName
}
