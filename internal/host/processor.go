package host

import (
	"github.com/klauspost/cpuid/v2"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Processor returns the x86-64 microarchitecture level and the brand name of the host's CPUs. The
// level is unspecified on other architectures.
func Processor() (argonv1.CpuLevel, string) {
	level := cpuid.CPU.X64Level()
	if level == 0 {
		return argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED, cpuid.CPU.BrandName
	}
	return argonv1.CpuLevel_CPU_LEVEL_V1 + argonv1.CpuLevel(level-1), cpuid.CPU.BrandName
}
