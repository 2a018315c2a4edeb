package host

import (
	"os"
	"runtime"
	"strings"

	"github.com/klauspost/cpuid/v2"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Processor returns the x86-64 microarchitecture level and the brand name of the host's CPUs. The
// level is unspecified on other architectures.
func Processor() (argonv1.CpuLevel, string) {
	level := cpuid.CPU.X64Level()
	if level == 0 {
		return argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED, cpuName()
	}
	return argonv1.CpuLevel_CPU_LEVEL_V1 + argonv1.CpuLevel(level-1), cpuName()
}

// Architecture returns the architecture of the host's CPUs.
func Architecture() argonv1.Architecture {
	if runtime.GOARCH == "arm64" {
		return argonv1.Architecture_ARCHITECTURE_AARCH64
	}
	return argonv1.Architecture_ARCHITECTURE_X86_64
}

// cpuName returns the model of the host's CPUs. Arm CPUs have no brand name, only an ID register.
func cpuName() string {
	if id, err := os.ReadFile("/sys/devices/system/cpu/cpu0/regs/identification/midr_el1"); err == nil {
		return "Arm CPU " + strings.TrimSpace(string(id))
	}
	return cpuid.CPU.BrandName
}
