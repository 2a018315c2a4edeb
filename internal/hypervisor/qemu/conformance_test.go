package qemu

import (
	"net"
	"os"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/hypervisor/hypervisortest"
)

// The conformance suite must pass for every hardware model.
func TestConformance(t *testing.T) {
	models := []*argonv1.Model{ // combinations that no profile covers
		{DiskBus: argonv1.DiskBus_DISK_BUS_SCSI, Nic: argonv1.NicModel_NIC_MODEL_NE2K},
		{DiskBus: argonv1.DiskBus_DISK_BUS_SATA, Screen: argonv1.VideoModel_VIDEO_MODEL_VMWARE, Keyboard: argonv1.Keyboard_KEYBOARD_USB},
		{Chipset: argonv1.Chipset_CHIPSET_Q35},
		{DiskBus: argonv1.DiskBus_DISK_BUS_NVME},
		{Iothreads: argonv1.Iothreads_IOTHREADS_ON},
	}
	for _, p := range hardware.Profiles() {
		models = append(models, &argonv1.Model{Profile: p.Name})
	}
	for _, m := range models {
		t.Run(strings.ReplaceAll(m.String(), " ", ""), func(t *testing.T) { t.Parallel(); conforms(t, m) })
	}
}

func conforms(t *testing.T, m *argonv1.Model) {
	w := newFixture(t)
	w.spec.Model, w.spec.Disks[0].Bus, w.spec.Networks = hardware.Guest(m, &argonv1.Hardware{Revision: record.HardwareRevision}), hardware.Disk(&argonv1.MachineSpec{Model: m}, 0), []hypervisor.Network{{NIC: hardware.NIC(m)}}
	w.spec.Disks[0].Iothread = hardware.Iothreads(m)
	w.spec.MigrationConnections = migrationConnections(w)
	hypervisortest.Run(t, hypervisortest.Options{
		Open: func() (hypervisor.Hypervisor, func()) {
			h := w.newHypervisor()
			return h, h.Close
		},
		Spec: func(id string) hypervisor.Spec {
			s := w.spec
			s.ID, s.Dir, s.Disks = id, w.guestDir(id), []hypervisor.Disk{w.spec.Disks[0]}
			if err := os.MkdirAll(s.Dir, 0o700); err != nil {
				t.Fatal(err)
			}
			return s
		},
		Connect: func(_ hypervisor.Guest, dir string) (net.Conn, error) {
			return net.Dial("unix", hypervisor.IncomingSocket(dir))
		},
	})
}

// migrationConnections returns the number of connections that a new machine gets with the installed QEMU.
func migrationConnections(w *fixture) int {
	installed := must1(version(w.t.Context(), x86Binary))
	h := &argonv1.Hardware{Revision: record.HardwareRevision}
	status := &catalogv1.MachineStatus{MachineType: "pc-q35-" + installed}
	return hardware.MigrationConnections(&catalogv1.Machine{Status: status, Assignment: &catalogv1.Assignment{ActiveHardware: h}})
}
