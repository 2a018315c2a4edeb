package record

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestResized(t *testing.T) {
	const mib = 1 << 20
	for name, c := range map[string]struct {
		cpus, getsCPUs     uint32
		memory, getsMemory uint64
	}{
		"unchanged":                  {2, 2, 256, 256},
		"more":                       {4, 4, 512, 512},
		"above the maximum":          {5, 2, 516, 256},
		"below the boot size":        {1, 2, 128, 256},
		"not a multiple of the step": {3, 3, 257, 256},
	} {
		m := &catalogv1.Machine{Spec: &argonv1.MachineSpec{Cpus: 2, MaxCpus: 4, MemoryBytes: 256 * mib, MaxMemoryBytes: 513 * mib}}
		m.Assignment = &catalogv1.Assignment{ActiveHardware: HardwareOf(m)}
		m.Spec.Cpus, m.Spec.MemoryBytes = c.cpus, c.memory*mib
		if cpus, memory := Resized(m); cpus != c.getsCPUs || memory != c.getsMemory*mib {
			t.Errorf("%s: %d vCPUs and %d MiB", name, cpus, memory/mib)
		}
	}
}
