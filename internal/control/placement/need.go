package placement

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Need is what a workload takes of the server that runs it.
type Need struct {
	CPUs uint32
	// MemoryBytes is the workload's own memory.
	MemoryBytes uint64
	// OverheadBytes is what running it takes besides, and EmulatedBytes the same on a server
	// without KVM.
	OverheadBytes, EmulatedBytes uint64
}

// MemoryOn is what a workload takes of a server's memory in all.
func (n Need) MemoryOn(s *argonv1.Server) uint64 {
	if s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM {
		return n.MemoryBytes + n.OverheadBytes
	}
	return n.MemoryBytes + n.EmulatedBytes
}

// copyOverhead is what is set aside for running a copy of a program, besides its own memory.
const copyOverhead = 16 << 20

// NeedOf is what the records set aside for a machine.
func NeedOf(m *argonv1.Machine) Need {
	s := m.GetSpec()
	if record.IsContainer(m) {
		return Need{CPUs: s.GetCpus(), MemoryBytes: s.GetMemoryBytes(), OverheadBytes: copyOverhead, EmulatedBytes: copyOverhead}
	}
	overhead := func(a hypervisor.Acceleration) uint64 {
		return uint64(hypervisor.Overhead(int(s.GetCpus()), int64(s.GetMemoryBytes()), a))
	}
	n := Need{CPUs: s.GetCpus(), MemoryBytes: s.GetMemoryBytes(), OverheadBytes: overhead(hypervisor.KVM), EmulatedBytes: overhead(hypervisor.TCG)}
	if h := m.GetAssignment().GetActiveHardware(); h.GetMaxMemoryBytes() > 0 && m.GetAssignment().GetServerId() != "" {
		n.MemoryBytes = max(n.MemoryBytes, h.GetMemoryBytes()) // until its guest has given it back
	}
	if s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_TCG {
		n.OverheadBytes = n.EmulatedBytes
	}
	return n
}
