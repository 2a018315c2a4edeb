package agent

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Thousands of servers can't tell of each change in what their workloads use.
func TestBusier(t *testing.T) {
	known := []*argonv1.WorkloadUsage{{MachineId: "m"}}
	if busier(known, []*argonv1.WorkloadUsage{{MachineId: "m", MemoryBytes: 1 << 40, NetworkBytesPerSecond: 1e9, WrittenBytesPerSecond: 1e9}}) {
		t.Error("memory, network and writes are a reason to tell")
	}
	if !busier(known, []*argonv1.WorkloadUsage{{MachineId: "new"}}) {
		t.Error("a workload that has come is none")
	}
}
