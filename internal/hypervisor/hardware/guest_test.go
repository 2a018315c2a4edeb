package hardware

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestQueuesAndConnections(t *testing.T) {
	const now, before = record.RevisionMultiqueue, record.RevisionWatchdog
	const xen = argonv1.Acceleration_ACCELERATION_XEN
	for name, tt := range map[string]struct {
		hardware            *argonv1.Hardware
		model               *argonv1.Model
		version             string
		queues, connections int
	}{
		"current QEMU":  {&argonv1.Hardware{Revision: now, Cpus: 2}, nil, "10.0", 2, 5},
		"old QEMU":      {&argonv1.Hardware{Revision: now, Cpus: 2}, nil, "7.2", 2, 1},
		"older guest":   {&argonv1.Hardware{Revision: before, Cpus: 2}, nil, "10.0", 1, 1},
		"vCPU hot-plug": {&argonv1.Hardware{Revision: now, Cpus: 2, MaxCpus: 4}, nil, "", 4, 1},
		"many vCPUs":    {&argonv1.Hardware{Revision: now, Cpus: 64}, nil, "", maxNICQueues, 1},
		"emulated NIC":  {&argonv1.Hardware{Revision: now, Cpus: 2}, &argonv1.Model{Nic: argonv1.NicModel_NIC_MODEL_E1000}, "", 1, 1},
		"Xen":           {&argonv1.Hardware{Revision: now, Cpus: 1, Acceleration: xen}, nil, "10.0", 1, 1},
	} {
		m := &catalogv1.Machine{
			Spec: &argonv1.MachineSpec{Model: tt.model}, Status: &catalogv1.MachineStatus{MachineType: "pc-q35-" + tt.version},
			Assignment: &catalogv1.Assignment{ActiveHardware: tt.hardware},
		}
		if queues, _ := NICQueues(m); queues != tt.queues || MigrationConnections(m) != tt.connections {
			t.Errorf("%s: got %d queues and %d connections", name, queues, MigrationConnections(m))
		}
	}
}

func TestSystemUUIDNeedsQEMU(t *testing.T) {
	s := &argonv1.MachineSpec{SystemUuid: "8c5f7c1e-3b52-4d0a-9f11-0123456789ab"}
	if PlatformOf(s).Allows(argonv1.Acceleration_ACCELERATION_XEN) {
		t.Error("the machine may be placed on Xen, which would ignore its UUID")
	}
}
