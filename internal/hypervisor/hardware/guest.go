package hardware

import (
	"slices"
	"strconv"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file translates a machine's hardware model to the hypervisor package's types.

// Guest converts a machine's hardware model to a hypervisor.Model, which excludes disks and NICs. h
// holds the hardware settings that were chosen for this start of the machine.
func Guest(m *argonv1.Model, h *argonv1.Hardware) hypervisor.Model {
	resolved := Resolve(m)
	g := hypervisor.Model{
		Architecture: m.GetArchitecture(), XenMode: XenMode(m),
		Chipset:     hypervisor.Chipset(omitDefault(record.FormatEnum(resolved.GetChipset()), "pc")),
		Pointer:     hypervisor.Pointer(omitDefault(record.FormatEnum(resolved.GetPointer()), "virtio")),
		Display:     hypervisor.Display(omitDefault(record.FormatEnum(resolved.GetScreen()), "vga")),
		USBKeyboard: resolved.GetKeyboard() == argonv1.Keyboard_KEYBOARD_USB,
		Boot:        hypervisor.Boot(omitDefault(record.FormatEnum(resolved.GetBoot()), "disk")),
		BootOnce:    hypervisor.Boot(record.FormatEnum(h.GetBootOnce())),
		LocalTime:   resolved.GetClock() == local, SecureBoot: SecureBoot(m), Plain: Plain(m), FloppyDrive: h.GetFloppyDrive(),
	}
	g.CDDrive = h.GetCdDrive() || g.Plain // guests with virtio drivers get a CD drive on demand, at their next start
	g.Nested = record.WantsNesting(m)
	g.ToleratePreemption = h.GetRevision() >= record.RevisionMultiqueue
	if h.GetRevision() >= record.RevisionWatchdog {
		g.Watchdog, g.Balloon, g.HyperV = resolved.GetWatchdog() != noWatchdog, !g.Plain, resolved.GetHyperV() == hyperV
	}
	return g
}

// RequiresKVM reports whether a machine can boot only with KVM.
func RequiresKVM(s *argonv1.MachineSpec) bool {
	return s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM || s.GetModel().GetCpuType() != ""
}

// KeepsAcceleration reports whether a machine must not be emulated, because it last ran with KVM and does not ask
// for emulation. Such a fallback would look like a successful start, but be many times slower.
func KeepsAcceleration(m *catalogv1.Machine) bool {
	return m.GetAssignment().GetActiveHardware().GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM &&
		m.GetSpec().GetAcceleration() != argonv1.Acceleration_ACCELERATION_TCG
}

// Plain reports whether the guest is assumed to have no virtio drivers.
func Plain(m *argonv1.Model) bool { return Resolve(m).GetDiskBus() != virtio }

// SecureBoot reports whether Secure Boot is enabled.
func SecureBoot(m *argonv1.Model) bool { return Resolve(m).GetSecureBoot() == secure }

// Iothreads reports whether each disk has its own I/O thread.
func Iothreads(m *argonv1.Model) bool {
	return Resolve(m).GetIothreads() == argonv1.Iothreads_IOTHREADS_ON
}

// Bus returns the name of the model's disk bus.
func Bus(m *argonv1.Model) string { return record.FormatEnum(Resolve(m).GetDiskBus()) }

// TPM reports whether the model includes a TPM.
func TPM(m *argonv1.Model) bool { return m != nil && Resolve(m).GetTpm() == tpm }

// Stores returns the kinds of volume that hold a machine's persistent firmware and TPM state.
func Stores(s *argonv1.MachineSpec) (list []argonv1.Medium) {
	switch {
	case SecureBoot(s.GetModel()):
		list = append(list, argonv1.Medium_MEDIUM_SECURE_FIRMWARE)
	case s.GetFirmware() == argonv1.Firmware_FIRMWARE_UEFI:
		list = append(list, argonv1.Medium_MEDIUM_FIRMWARE)
	}
	if TPM(s.GetModel()) {
		list = append(list, argonv1.Medium_MEDIUM_TPM)
	}
	return list
}

// Disk returns the bus to which a volume of the given kind, such as a disk or a CD, is attached. It
// returns hypervisor.Idle for a firmware or TPM volume that the machine's current hardware does not
// use. Such a volume keeps its state in case the firmware or TPM is enabled again.
func Disk(s *argonv1.MachineSpec, medium argonv1.Medium) hypervisor.Bus {
	switch {
	case medium == argonv1.Medium_MEDIUM_UNSPECIFIED:
		return hypervisor.Bus(omitDefault(Bus(s.GetModel()), "virtio"))
	case medium == argonv1.Medium_MEDIUM_CD:
		return hypervisor.CDDrive
	case medium == argonv1.Medium_MEDIUM_FLOPPY:
		return hypervisor.FloppyDrive
	case !slices.Contains(Stores(s), medium):
		return hypervisor.Idle
	case medium == argonv1.Medium_MEDIUM_TPM:
		return hypervisor.TPMStore
	}
	return hypervisor.FirmwareStore
}

// BootsFromNetwork reports whether the guest boots from the network, either by default or for this
// boot only.
func BootsFromNetwork(m *argonv1.Model, once argonv1.BootFrom) bool {
	return Resolve(m).GetBoot() == argonv1.BootFrom_BOOT_FROM_NETWORK || once == argonv1.BootFrom_BOOT_FROM_NETWORK
}

// NIC returns the model of the guest's NICs.
func NIC(m *argonv1.Model) hypervisor.NIC {
	return hypervisor.NIC(omitDefault(record.FormatEnum(Resolve(m).GetNic()), "virtio"))
}

// maxNICQueues limits the host threads and the interrupt vectors of a NIC.
const maxNICQueues = 8

// NICQueues returns the number of queues of each NIC that is in a network, and whether vhost-net may serve them. The
// result does not change while the guest runs.
func NICQueues(m *catalogv1.Machine) (queues int, vhostNet bool) {
	h, model := m.GetAssignment().GetActiveHardware(), m.GetSpec().GetModel()
	onPCI := slices.Contains([]Transport{PCI, PCIExpress}, BoardOf(model.GetArchitecture()).Transport)
	if h.GetRevision() < record.RevisionMultiqueue || NIC(model) != hypervisor.VirtIONIC || !onPCI {
		return 1, false
	}
	return int(min(max(1, h.GetCpus(), h.GetMaxCpus()), maxNICQueues)), true
}

const (
	// multifdChannels is the number of connections that carry memory, in addition to the main connection.
	multifdChannels = 4
	// multifdVersion is the first major version of QEMU whose multifd can be canceled safely, and accepts its
	// connections in any order.
	multifdVersion = 9
)

// MigrationConnections returns the number of connections that a live migration of the machine's guest uses. Both
// servers have at least the QEMU of the running machine type, so they agree without negotiation.
func MigrationConnections(m *catalogv1.Machine) int {
	h := m.GetAssignment().GetActiveHardware()
	text, _, _ := strings.Cut(record.MachineVersion(m.GetStatus().GetMachineType()), ".")
	major, _ := strconv.Atoi(text) // A machine without a version gets 0.
	if h.GetRevision() < record.RevisionMultiqueue || h.GetAcceleration() == argonv1.Acceleration_ACCELERATION_XEN ||
		major < multifdVersion {
		return 1
	}
	return 1 + multifdChannels
}

// omitDefault returns its first argument, or "" if that equals the default given as the second
// argument.
func omitDefault(word, usual string) string {
	if word == usual {
		return ""
	}
	return word
}
