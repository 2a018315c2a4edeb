package hypervisor

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Model is a guest's virtual hardware other than its disks and network interfaces. The zero value
// suits guests with paravirtual drivers.
type Model struct {
	// Architecture selects the machine type. Unspecified means x86-64.
	Architecture argonv1.Architecture
	// XenMode is the type of domain if the guest runs on Xen.
	XenMode argonv1.XenMode
	Chipset Chipset
	Pointer Pointer
	// LocalTime sets the hardware clock to the server's time zone instead of UTC.
	LocalTime bool
	Display   Display
	// USBKeyboard adds a USB keyboard alongside the PS/2 keyboard.
	USBKeyboard bool
	// CDDrive and FloppyDrive add the drive even if it is empty.
	CDDrive, FloppyDrive bool
	// Boot is the first boot device. If BootOnce is set, it overrides Boot until the guest is
	// reset.
	Boot, BootOnce Boot
	// SecureBoot makes the UEFI firmware boot only signed code.
	SecureBoot bool
	// Plain omits all paravirtual devices, such as the guest agent channel.
	Plain bool
	// Watchdog adds a watchdog and a panic device. Either one puts the guest into the state Crashed.
	Watchdog bool
	// Balloon adds a device through which the guest returns its free memory to the host.
	Balloon bool
	// ToleratePreemption adds the features that hide a preempted vCPU: paravirtual spinlocks and TLB flushes, and the
	// replay of missed RTC interrupts.
	ToleratePreemption bool
	// HyperV adds Hyper-V enlightenments under KVM.
	HyperV bool
	// Nested lets a guest that has the HostProcessor run its own hypervisor.
	Nested bool
}

// Boot is a boot device.
type Boot string

// Boot devices. The zero value of Model.Boot means FromDisk.
const (
	FromDisk   Boot = "disk"
	FromCD     Boot = "cd"
	FromFloppy Boot = "floppy"
	// FromNetwork boots from the interface in slot 0, which must have Network.BootROM set.
	FromNetwork Boot = "network"
)

// Display is a video adapter model.
type Display string

// Video adapters. The zero value is VGA.
const (
	VGA    Display = ""
	Cirrus Display = "cirrus"
	VMware Display = "vmware"
)

// HotplugLimits is the range within which a Resizer can resize a guest. The zero value allows no
// change.
type HotplugLimits struct {
	CPUs int
	// MemoryBytes is the maximum memory, and BootMemoryBytes is the minimum.
	MemoryBytes, BootMemoryBytes int64
}

// Chipset is the emulated chipset.
type Chipset string

// Chipsets. The zero value is PC.
const (
	PC  Chipset = ""
	Q35 Chipset = "q35"
)

// Bus is the bus or drive to which a disk is attached.
type Bus string

// Buses. The zero value is VirtIO.
const (
	VirtIO Bus = ""
	SCSI   Bus = "scsi"
	NVMe   Bus = "nvme"
	SATA   Bus = "sata"
	IDE    Bus = "ide"
	// CDDrive is the CD drive. Its medium is read-only and can be changed while the guest runs.
	CDDrive Bus = "cd"
	// FirmwareStore holds the UEFI variables, so that they persist across boots.
	FirmwareStore Bus = "firmware"
	// FloppyDrive is the floppy drive. It behaves like CDDrive.
	FloppyDrive Bus = "floppy"
	// TPMStore holds the TPM state. A guest with such a disk gets a TPM.
	TPMStore Bus = "tpm"
	// Idle marks a disk that is not attached to any bus. The disk holds the state of a device, such
	// as a TPM, that is currently absent from the guest's hardware.
	Idle Bus = "idle"
)

// NIC is a NIC model.
type NIC string

// NIC models. The zero value is VirtIONIC.
const (
	VirtIONIC NIC = ""
	E1000E    NIC = "e1000e"
	E1000     NIC = "e1000"
	RTL8139   NIC = "rtl8139"
	PCnet     NIC = "pcnet"
	NE2K      NIC = "ne2k"
)

// Pointer is a pointing device model.
type Pointer string

// Pointing devices. The zero value is VirtIOPointer.
const (
	VirtIOPointer Pointer = ""
	USB           Pointer = "usb"
	PS2           Pointer = "ps2"
)

// Processor is a guest's CPU model: either an x86-64 microarchitecture level or a QEMU model name.
type Processor string

// CPU models. The zero value is HostProcessor, which exposes all features of the server's CPU.
const (
	HostProcessor Processor = ""
	V1            Processor = "v1"
	V2            Processor = "v2"
	V3            Processor = "v3"
	V4            Processor = "v4"
)
