package hardware

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Board describes the machine that QEMU emulates for one architecture. Supporting another
// architecture takes one more row in the table below. The x86-64 row has no devices, because the
// hardware profiles choose them.
type Board struct {
	Architecture argonv1.Architecture
	// Capability is advertised by the servers that have the emulator and the firmware.
	Capability argonv1.Capability
	// Emulator is QEMU's executable, and Packages lists the Debian packages of that executable and,
	// if there is one, of FirmwareFile.
	Emulator string
	Packages []string
	// Machine is the machine type; empty selects QEMU's default. Options is appended to it. CPU is
	// the emulated CPU model; empty selects the machine's default.
	Machine, Options, CPU string
	// KVMOptions replaces Options on a server of the same architecture that has KVM.
	KVMOptions string
	// Firmware is the name of the boot firmware. FirmwareFile is its path, unless QEMU includes it.
	Firmware, FirmwareFile string
	// VariablesFile is the template for the variable store, if the firmware is UEFI.
	// VariablesBytes is its size.
	VariablesFile  string
	VariablesBytes uint64
	// Transport is the bus of the board's virtio devices. A board without virtio has the disk
	// controller in DiskBus, and the QEMU device in NIC on the bus NICBus.
	Transport   Transport
	DiskBus     argonv1.DiskBus
	NIC, NICBus string
	// Console is the Linux name of the serial console.
	Console string
	// MaxCPUs and MaxMemory are the board's limits, and the memory size must be a multiple of
	// MemoryStep. Sizes are in bytes. Zero means no restriction.
	MaxCPUs               uint32
	MaxMemory, MemoryStep uint64
	// Migratable is true if QEMU can save and restore the board's state.
	Migratable bool
	// Hotplug is true if a guest's kernel detects new disks and NICs automatically.
	Hotplug bool
}

// Transport is a bus for virtio devices.
type Transport string

// These are the virtio transports. On PCI Express, only a device behind a root port can be
// hot-plugged.
const (
	NoVirtio   Transport = ""
	PCI        Transport = "pci"
	PCIExpress Transport = "pcie"
	CCW        Transport = "ccw"
)

var boards = []Board{
	{
		Architecture: record.X86, Capability: argonv1.Capability_CAPABILITY_QEMU_X86_64,
		Emulator: "qemu-system-x86_64", Packages: []string{"qemu-system-x86"},
		VariablesBytes: 1 << 20, Transport: PCI, Console: "ttyS0", Migratable: true, Hotplug: true,
	},
	{
		Architecture: record.ARM64, Capability: argonv1.Capability_CAPABILITY_QEMU_AARCH64,
		Emulator: "qemu-system-aarch64", Packages: []string{"qemu-system-arm", "qemu-efi-aarch64"},
		Machine: "virt", Options: "gic-version=3", KVMOptions: "gic-version=max", CPU: "neoverse-n1",
		Firmware: "UEFI", FirmwareFile: "/usr/share/AAVMF/AAVMF_CODE.fd",
		VariablesFile: "/usr/share/AAVMF/AAVMF_VARS.fd", VariablesBytes: 64 << 20,
		Transport: PCIExpress, Console: "ttyAMA0", Migratable: true,
	},
	{
		Architecture: argonv1.Architecture_ARCHITECTURE_PPC64LE, Capability: argonv1.Capability_CAPABILITY_QEMU_PPC64LE,
		Emulator: "qemu-system-ppc64", Packages: []string{"qemu-system-ppc"},
		// The emulator does not implement the speculation controls that the machine has by default.
		Machine: "pseries", Options: "cap-cfpc=broken,cap-sbbc=broken,cap-ibs=broken,cap-ccf-assist=off", CPU: "power9",
		Firmware: "SLOF", Transport: PCI, Console: "hvc0", MemoryStep: 256 << 20,
		// The board is not migratable, because a guest can hang after QEMU 7.2 has restored its state.
	},
	{
		Architecture: argonv1.Architecture_ARCHITECTURE_S390X, Capability: argonv1.Capability_CAPABILITY_QEMU_S390X,
		Emulator: "qemu-system-s390x", Packages: []string{"qemu-system-s390x"},
		Machine: "s390-ccw-virtio", Firmware: "s390-ccw", Transport: CCW, Console: "ttysclp0", MaxCPUs: 248,
		// The board is not migratable, because QEMU 7.2 does not save the pending interrupts of its emulated FLIC.
		Hotplug: true,
	},
	{
		Architecture: argonv1.Architecture_ARCHITECTURE_RISCV64, Capability: argonv1.Capability_CAPABILITY_QEMU_RISCV64,
		Emulator: "qemu-system-riscv64", Packages: []string{"qemu-system-riscv64", "u-boot-qemu"},
		Machine: "virt", Firmware: "U-Boot", FirmwareFile: "/usr/lib/u-boot/qemu-riscv64_smode/uboot.elf",
		Transport: PCIExpress, Console: "ttyS0", MaxCPUs: 8,
		// The board is not migratable, because Debian's QEMU loses pending timers (fixed by QEMU commit 09f89ccc9763).
	},
	{
		Architecture: argonv1.Architecture_ARCHITECTURE_SPARC64, Capability: argonv1.Capability_CAPABILITY_QEMU_SPARC64,
		Emulator: "qemu-system-sparc64", Packages: []string{"qemu-system-sparc"},
		Machine: "sun4u", Firmware: "OpenBIOS", DiskBus: ide, NIC: "sunhme", NICBus: "pciB", Console: "ttyS0", MaxCPUs: 1,
	},
	{
		Architecture: argonv1.Architecture_ARCHITECTURE_PPC, Capability: argonv1.Capability_CAPABILITY_QEMU_PPC,
		Emulator: "qemu-system-ppc", Packages: []string{"qemu-system-ppc"},
		Machine: "mac99", Firmware: "OpenBIOS", DiskBus: ide, NIC: "sungem", Console: "ttyPZ0", MaxCPUs: 1, MaxMemory: 2 << 30,
	},
	{
		Architecture: argonv1.Architecture_ARCHITECTURE_HPPA, Capability: argonv1.Capability_CAPABILITY_QEMU_HPPA,
		Emulator: "qemu-system-hppa", Packages: []string{"qemu-system-hppa"},
		Firmware: "SeaBIOS", DiskBus: scsi, NIC: "tulip", Console: "ttyS0", MaxCPUs: 16, MaxMemory: 3 << 30,
	},
	{
		Architecture: argonv1.Architecture_ARCHITECTURE_ALPHA, Capability: argonv1.Capability_CAPABILITY_QEMU_ALPHA,
		Emulator: "qemu-system-alpha", Packages: []string{"qemu-system-alpha"},
		Machine: "clipper", Firmware: "PALcode", DiskBus: ide, NIC: "e1000", Console: "ttyS0", MaxCPUs: 4,
	},
}

// Boards returns the boards of all architectures, starting with x86-64.
func Boards() []Board { return slices.Clone(boards) }

// BoardOf returns the board of an architecture, which the caller must not modify. Unspecified means
// x86-64. For an unknown architecture, the result has no emulator.
func BoardOf(a argonv1.Architecture) *Board {
	for i := range boards {
		if boards[i].Architecture == cmp.Or(a, record.X86) {
			return &boards[i]
		}
	}
	return &Board{Architecture: a}
}

// IsPC reports whether the board is the x86-64 PC.
func (b *Board) IsPC() bool { return b.Architecture == record.X86 }

// UEFI reports whether the board's only firmware is UEFI.
func (b *Board) UEFI() bool { return b.VariablesFile != "" }

// check returns an error if a machine needs something that the board lacks.
func (b *Board) check(s *argonv1.MachineSpec) error {
	name := record.FormatEnum(b.Architecture)
	switch setting := pcSetting(s); {
	case b.IsPC():
		return nil
	case b.Emulator == "":
		return fmt.Errorf("invalid architecture %s", name)
	case setting != "":
		return fmt.Errorf("%s machines do not support %s", name, setting)
	case b.UEFI() != (s.GetFirmware() == argonv1.Firmware_FIRMWARE_UEFI):
		return fmt.Errorf("%s machines boot with %s, not with firmware %s", name, b.Firmware, record.FormatEnum(s.GetFirmware()))
	case b.MaxCPUs > 0 && s.GetCpus() > b.MaxCPUs:
		return fmt.Errorf("too many vCPUs for %s: %d (limit %d)", name, s.GetCpus(), b.MaxCPUs)
	case b.MaxMemory > 0 && s.GetMemoryBytes() > b.MaxMemory:
		return fmt.Errorf("too much memory for %s (limit %s)", name, humanize.IBytes(b.MaxMemory))
	case b.MemoryStep > 0 && s.GetMemoryBytes()%b.MemoryStep != 0:
		return fmt.Errorf("the memory size of %s machines must be a multiple of %s", name, humanize.IBytes(b.MemoryStep))
	case b.Transport == NoVirtio && s.GetCloudInit() != nil:
		return fmt.Errorf("%s machines do not support cloud-init", name)
	}
	return nil
}

// pcSetting names a setting of the machine that only QEMU's x86-64 PC supports. It returns "" if
// there is none.
func pcSetting(s *argonv1.MachineSpec) string {
	// The first value of each enum is that of the default profile.
	switch m := s.GetModel(); {
	case cmp.Or(m.GetProfile(), DefaultProfile) != DefaultProfile:
		return "hardware profiles"
	case m.GetChipset() > pc || m.GetDiskBus() > virtio || m.GetNic() > argonv1.NicModel_NIC_MODEL_VIRTIO:
		return "a choice of chipset, disk bus or NIC model"
	case m.GetPointer() > argonv1.Pointer_POINTER_VIRTIO || m.GetScreen() > argonv1.VideoModel_VIDEO_MODEL_VGA ||
		m.GetKeyboard() > argonv1.Keyboard_KEYBOARD_PS2:
		return "a choice of video adapter, keyboard or pointer"
	case m.GetTpm() == tpm || m.GetSecureBoot() == secure:
		return "a TPM or Secure Boot"
	case m.GetIothreads() == argonv1.Iothreads_IOTHREADS_ON:
		return "iothreads"
	case m.GetCpuType() != "" || m.GetHyperV() == hyperV:
		return "a CPU type or Hyper-V enlightenments"
	case cmp.Or(m.GetWatchdog(), noWatchdog) != noWatchdog:
		return "a watchdog"
	case m.GetBoot() == argonv1.BootFrom_BOOT_FROM_FLOPPY || m.GetBoot() == argonv1.BootFrom_BOOT_FROM_NETWORK:
		return "floppy or network boot"
	case s.GetMaxCpus() > 0 || s.GetMaxMemoryBytes() > 0:
		return "vCPU or memory hot-plug"
	case s.GetHugePageBytes() != 0 || len(s.GetDevicePools()) > 0:
		return "huge pages or host devices"
	case s.GetSystemUuid() != "":
		return "a system UUID"
	case s.GetContainer() != nil:
		return "disks that are built from container images"
	}
	return ""
}
