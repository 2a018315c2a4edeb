package placement

import (
	"cmp"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// Need describes the resources that a workload consumes on its server.
type Need struct {
	CPUs uint32
	// MemoryBytes is the workload's own memory.
	MemoryBytes uint64
	// OverheadBytes is the additional memory needed to run the workload, and EmulatedBytes is the
	// same overhead on a server without KVM.
	OverheadBytes, EmulatedBytes uint64
	// Platform describes the hypervisors that can run a machine. It is unused for a container.
	Platform hardware.Platform
}

// MemoryOn returns the total memory that the workload needs on a server.
func (n Need) MemoryOn(s *argonv1.Server) uint64 {
	if s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM && n.Platform.Native(s) || n.Platform.UsesXen(s) {
		return n.MemoryBytes + n.OverheadBytes
	}
	return n.MemoryBytes + n.EmulatedBytes
}

// instanceOverhead is the memory reserved for running an app instance, in addition to its own.
const instanceOverhead = 16 << 20

// NeedOf returns the resources reserved for a machine.
func NeedOf(m *catalogv1.Machine) Need {
	s := m.GetSpec()
	if record.IsContainer(m) {
		memory := cmp.Or(s.GetContainer().GetMemoryReservationBytes(), s.GetMemoryBytes())
		return Need{CPUs: s.GetCpus(), MemoryBytes: memory, OverheadBytes: instanceOverhead, EmulatedBytes: instanceOverhead}
	}
	overhead := func(a hypervisor.Acceleration) uint64 {
		return uint64(hypervisor.Overhead(int(s.GetCpus()), int64(s.GetMemoryBytes()), a))
	}
	n := Need{
		CPUs: s.GetCpus(), MemoryBytes: s.GetMemoryBytes(), OverheadBytes: overhead(hypervisor.KVM),
		EmulatedBytes: overhead(hypervisor.TCG),
	}
	n.Platform = hardware.PlatformOf(s)
	if a := m.GetAssignment(); a.GetServerId() != "" {
		// After a shrink, keep the larger size reserved until the guest has released the memory.
		n.MemoryBytes = max(n.MemoryBytes, a.GetActiveHardware().GetMemoryBytes())
	}
	if record.FaultTolerant(s) {
		n.MemoryBytes += hardware.StreamBytes
	}
	if s.GetHugePageBytes() != 0 {
		n.MemoryBytes = 0 // All of a server's huge pages already count as allocated.
	}
	if s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_TCG {
		n.OverheadBytes = n.EmulatedBytes
	}
	return n
}

// StandbyNeed returns the resources reserved for a machine's standby, which must be able to run the guest at any time.
func StandbyNeed(m *catalogv1.Machine) Need {
	m = record.AsStarted(m)
	n := NeedOf(m)
	n.MemoryBytes += hardware.StandbyBufferBytes(n.CPUs, m.GetSpec().GetMemoryBytes())
	return n
}
