package workload

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// mixedCluster has a KVM server, a Xen server with 4 GiB in dom0, and an arm64 server with KVM. Each
// can emulate the other architecture, except for the Xen server.
func mixedCluster() fixture {
	f := newFixture("arm", "kvm", "xen")
	arm, kvm, xen := f.Servers.Get("arm"), f.Servers.Get("kvm"), f.Servers.Get("xen")
	arm.Architecture, xen.Capacity.XenMemoryBytes = record.ARM64, 16*gib
	xen.Capabilities = []argonv1.Capability{record.CapContainers, hardware.XenCapability(hardware.XenPV), hardware.XenCapability(hardware.XenHVM)}
	for _, s := range []*argonv1.Server{arm, kvm} {
		s.Acceleration = argonv1.Acceleration_ACCELERATION_KVM
		s.Capabilities = []argonv1.Capability{record.CapContainers, hardware.BoardOf(record.X86).Capability, hardware.BoardOf(record.ARM64).Capability}
	}
	return f
}

func (f fixture) machineWith(t *testing.T, name, server, spec string) *catalogv1.Machine {
	m, more := f.machine(name, server), &argonv1.MachineSpec{}
	if err := prototext.Unmarshal([]byte(spec), more); err != nil {
		t.Fatal(err)
	}
	proto.Merge(m.Spec, more)
	return m
}

// preferences lists the servers on which a machine is placed as each of them fails in turn.
func (f fixture) preferences(m *catalogv1.Machine) (order string, last error) {
	for {
		on, err := Place(f.ledger(), m)
		if err != nil {
			return strings.TrimSpace(order), err
		}
		order += " " + on
		f.Leases.Delete(on)
	}
}

func TestPlatformPreferences(t *testing.T) {
	for _, tt := range []struct{ spec, order, last string }{
		{"", "kvm xen arm", "no server is available"},
		{"model { xen_mode: XEN_MODE_PV }", "xen kvm arm", "no server is available"},
		{"model { hypervisor: HYPERVISOR_XEN }", "xen", "Xen with support for mode hvm"},
		{"model { hypervisor: HYPERVISOR_XEN xen_mode: XEN_MODE_PVH }", "", "Xen with support for mode pvh"},
		{"model { hypervisor: HYPERVISOR_QEMU } memory_bytes: 8589934592", "kvm arm", "the most is 3.6 GiB on server xen"},
		{"model { architecture: ARCHITECTURE_AARCH64 }", "arm kvm", "the emulator for aarch64 (Debian: qemu-system-arm, qemu-efi-aarch64)"},
		{"model { architecture: ARCHITECTURE_AARCH64 } acceleration: ACCELERATION_KVM", "arm", "has KVM"},
		{"model { architecture: ARCHITECTURE_S390X }", "", "the emulator for s390x"},
	} {
		f := mixedCluster()
		// The machine's data is on a server that it does not always prefer.
		f.local("disk", "arm")
		f.Volumes.Get("disk").Store = argonv1.VolumeStore_VOLUME_STORE_MIRROR
		order, err := f.preferences(f.machineWith(t, "m", "", tt.spec+` volume_ids: "disk"`))
		if refused(t, err, tt.last); order != tt.order {
			t.Errorf("%s: placed on %q, want %q", tt.spec, order, tt.order)
		}
	}
}

func TestDomainsCannotUseDom0Memory(t *testing.T) {
	const domain = "model { hypervisor: HYPERVISOR_XEN } memory_bytes: 8589934592"
	f := mixedCluster()
	f.machineWith(t, "first", "xen", domain)
	_, err := Place(f.ledger(), f.machineWith(t, "second", "", domain))
	refused(t, err, "the most is 7.8 GiB on server xen")
}

func TestMemoryStaysOnItsPlatform(t *testing.T) {
	f := mixedCluster()
	m := f.machineWith(t, "m", "xen", "model { xen_mode: XEN_MODE_PV }")
	m.Status.Acceleration = argonv1.Acceleration_ACCELERATION_XEN
	refused(t, CanReceive(f.Relink(), m, "kvm"), "cannot cross hypervisors")
	_, err := PlaceElsewhere(f.ledger(), m)
	refused(t, err, "Xen with support for mode pv")

	m.Assignment.ServerId, m.Status.Acceleration = "kvm", argonv1.Acceleration_ACCELERATION_TCG
	refused(t, CanReceive(f.Relink(), m, "arm"), "cannot cross architectures")

	f.Checkpoints.Put("c", &catalogv1.Checkpoint{Platform: &argonv1.Platform{Acceleration: argonv1.Acceleration_ACCELERATION_XEN}})
	m.Assignment.ServerId, m.Run.Resume = "", &argonv1.Resume{CheckpointId: "c"}
	if order, _ := f.preferences(m); order != "xen" {
		t.Errorf("a checkpoint from Xen can be restored on %q", order)
	}
}

func TestAppsFollowTheirImage(t *testing.T) {
	for want, architectures := range map[string][]argonv1.Architecture{"kvm xen": nil, "arm": {record.ARM64}, "arm kvm xen": {record.X86, record.ARM64}} {
		f := mixedCluster()
		f.Images.Put("i", &catalogv1.Image{Architectures: architectures})
		m := f.machineWith(t, "m", "", `container { image_id: "i" }`)
		m.Kind, m.InstanceOf = record.KindContainer, &argonv1.InstanceOf{AppId: "app"}
		if order, _ := f.preferences(m); order != want {
			t.Errorf("an image for %v runs on %q, want %q", architectures, order, want)
		}
	}
}

func TestStartingMachineWithFloppyUsesDom0Memory(t *testing.T) {
	f := mixedCluster()
	f.Volumes.Put("floppy", &catalogv1.Volume{Medium: argonv1.Medium_MEDIUM_FLOPPY})
	f.machineWith(t, "first", "xen", `memory_bytes: 2147483648 volume_ids: "floppy"`).Status = nil
	domain := f.machineWith(t, "second", "", "model { hypervisor: HYPERVISOR_XEN } memory_bytes: 16106127360")
	if _, err := Place(f.ledger(), domain); err != nil {
		t.Error(err)
	}
}
