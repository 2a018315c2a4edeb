package hardware

import (
	"cmp"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// ContinueObstacle names the setting that keeps a virtual machine from being fault-tolerant, or returns "".
func ContinueObstacle(s *argonv1.MachineSpec) string {
	userMode := func(n *argonv1.NetworkInterface) bool { return cmp.Or(n.GetNetworkId(), "user") == "user" }
	switch {
	case WantsXen(s.GetModel()):
		return "Xen"
	case !IsQEMUPC(s.GetModel()):
		return "an architecture other than x86-64"
	case len(s.GetDevicePools()) > 0:
		return "host devices, whose state cannot be copied"
	case s.GetHugePageBytes() != 0:
		return "huge pages, which are too large to copy after each write"
	case s.GetCpuset() != "":
		return "pinned CPUs, which a standby does not reserve"
	case s.GetMaxMemoryBytes() != 0:
		return "memory hot-plug (use --max-memory 0)"
	case TPM(s.GetModel()):
		return "a TPM, whose state cannot be rolled back"
	case !Migratable(s):
		return MigrationObstacle(s)
	case len(s.GetNetworks()) == 0 || slices.ContainsFunc(s.GetNetworks(), userMode):
		return "user-mode networking, whose connections end with their server (choose a network with --network)"
	}
	return ""
}

// StreamBytes is the additional memory that a fault-tolerant machine needs on each of its two servers: for the messages and
// packets that wait on the primary, and for the device state on the standby.
const StreamBytes = 128 << 20

// StandbyBufferBytes returns the memory in which a standby collects the changes between two checkpoints.
func StandbyBufferBytes(cpus uint32, memoryBytes uint64) uint64 {
	const base, perCPU = 128 << 20, 128 << 20
	return base + min(memoryBytes, perCPU*uint64(cpus))
}
