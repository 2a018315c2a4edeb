package hardware

import (
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file says a machine's model in the words of hypervisors.

// Guest is what a guest finds beside its disks and interfaces. h is what it is started with.
func Guest(m *argonv1.Model, h *argonv1.Hardware) hypervisor.Model {
	whole := Of(m)
	g := hypervisor.Model{
		Chipset: hypervisor.Chipset(unless(record.Word(whole.GetChipset()), "pc")), Pointer: hypervisor.Pointer(unless(record.Word(whole.GetPointer()), "virtio")),
		Display: hypervisor.Display(unless(record.Word(whole.GetScreen()), "vga")), USBKeyboard: whole.GetKeyboard() == argonv1.Keyboard_KEYBOARD_USB,
		Boot: hypervisor.Boot(unless(record.Word(whole.GetBoot()), "disk")), BootOnce: hypervisor.Boot(record.Word(h.GetBootOnce())),
		LocalTime: whole.GetClock() == local, SecureBoot: SecureBoot(m), Plain: Plain(m), FloppyDrive: h.GetFloppyDrive(),
	}
	g.CDDrive = h.GetCdDrive() || g.Plain // the others have one from their next start on, once they need it
	return g
}

// Plain reports whether a guest knows nothing of virtual machines.
func Plain(m *argonv1.Model) bool { return Of(m).GetDiskBus() != virtio }

// SecureBoot reports whether a guest has that.
func SecureBoot(m *argonv1.Model) bool { return Of(m).GetSecureBoot() == secure }

// Iothreads reports whether each of a guest's disks has a thread.
func Iothreads(m *argonv1.Model) bool { return Of(m).GetIothreads() == argonv1.Iothreads_IOTHREADS_ON }

// Bus is the word for what a guest's disks are on.
func Bus(m *argonv1.Model) string { return record.Word(Of(m).GetDiskBus()) }

// TPM reports whether a guest has one.
func TPM(m *argonv1.Model) bool { return m != nil && Of(m).GetTpm() == tpm }

// Stores are the volumes in which a machine's hardware remembers something.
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

// Disk is what a guest finds a volume on. What its hardware has remembered once is kept for when it has
// that again.
func Disk(s *argonv1.MachineSpec, is argonv1.Medium) hypervisor.Bus {
	switch {
	case is == argonv1.Medium_MEDIUM_UNSPECIFIED:
		return hypervisor.Bus(unless(Bus(s.GetModel()), "virtio"))
	case is == argonv1.Medium_MEDIUM_CD:
		return hypervisor.CDDrive
	case is == argonv1.Medium_MEDIUM_FLOPPY:
		return hypervisor.FloppyDrive
	case !slices.Contains(Stores(s), is):
		return hypervisor.Idle
	case is == argonv1.Medium_MEDIUM_TPM:
		return hypervisor.TPMStore
	}
	return hypervisor.FirmwareStore
}

// BootsFromNetwork reports whether a guest does, always or this once.
func BootsFromNetwork(m *argonv1.Model, once argonv1.BootFrom) bool {
	return Of(m).GetBoot() == argonv1.BootFrom_BOOT_FROM_NETWORK || once == argonv1.BootFrom_BOOT_FROM_NETWORK
}

// NIC is what a guest finds its interfaces on.
func NIC(m *argonv1.Model) hypervisor.NIC {
	return hypervisor.NIC(unless(record.Word(Of(m).GetNic()), "virtio"))
}

// unless is a word, or nothing for the one that goes without saying.
func unless(word, usual string) string {
	if word == usual {
		return ""
	}
	return word
}
