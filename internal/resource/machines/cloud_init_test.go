package machines

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

// The hardware that an image recommends is used only where the request sets nothing.
func TestHints(t *testing.T) {
	for name, c := range map[string]struct {
		hints *argonv1.MachineHints
		req   *argonv1.Machine
		cpus  uint32
		mib   uint64
	}{
		"none": {nil, &argonv1.Machine{Meta: &argonv1.Meta{}, Spec: &argonv1.MachineSpec{}}, 0, 0},
		"some": {&argonv1.MachineHints{Cpus: 3, MemoryBytes: 1536 * resource.MiB}, &argonv1.Machine{Meta: &argonv1.Meta{}, Spec: &argonv1.MachineSpec{}}, 3, 1536},
		"overridden by the request": {&argonv1.MachineHints{Cpus: 3, MemoryBytes: 1536 * resource.MiB}, &argonv1.Machine{
			Meta: &argonv1.Meta{}, Spec: &argonv1.MachineSpec{Cpus: 1, MemoryBytes: resource.MiB},
		}, 1, 1},
		"odd":        {&argonv1.MachineHints{Cpus: 100000, MemoryBytes: 100*resource.MiB + 5}, &argonv1.Machine{Meta: &argonv1.Meta{}, Spec: &argonv1.MachineSpec{}}, MaxCPUs(), 100},
		"impossible": {&argonv1.MachineHints{MemoryBytes: 1 << 60}, &argonv1.Machine{Meta: &argonv1.Meta{}, Spec: &argonv1.MachineSpec{}}, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			applyHints(c.req.GetSpec(), c.hints)
			if c.req.GetSpec().GetCpus() != c.cpus || c.req.GetSpec().GetMemoryBytes() != c.mib*resource.MiB {
				t.Errorf("got %d vCPUs, %d bytes", c.req.GetSpec().GetCpus(), c.req.GetSpec().GetMemoryBytes())
			}
		})
	}
}
