package hypervisor

// Model is the hardware that a guest finds beside its disks and interfaces. The zero value is for guests
// that know of virtual machines.
type Model struct {
	Chipset Chipset
	Pointer Pointer
	// LocalTime: its clock shows the time of the server's zone, and not UTC.
	LocalTime bool
	Display   Display
	// USBKeyboard: it has one beside that on PS/2.
	USBKeyboard bool
	// CDDrive and FloppyDrive: there is one, though it may be empty.
	CDDrive, FloppyDrive bool
	// Boot is what it tries first. BootOnce, if it is not empty, takes its place until the guest resets.
	Boot, BootOnce Boot
	// SecureBoot: its UEFI firmware starts only what is signed.
	SecureBoot bool
	// Plain: there is nothing that only virtual machines have, such as a channel for an agent.
	Plain bool
}

// Boot is what a guest boots from.
type Boot string

// What it can boot from. The zero value of Model.Boot is FromDisk.
const (
	FromDisk   Boot = "disk"
	FromCD     Boot = "cd"
	FromFloppy Boot = "floppy"
	// FromNetwork is by the interface in slot 0, which needs Network.BootROM.
	FromNetwork Boot = "network"
)

// Display is what a guest's screen is on.
type Display string

// The displays. The zero value is VGA.
const (
	VGA    Display = ""
	Cirrus Display = "cirrus"
	VMware Display = "vmware"
)

// Room is up to what a Resizer can be given. The zero value: to nothing but what it has.
type Room struct {
	CPUs int
	// MemoryBytes is the most, BootMemoryBytes the least.
	MemoryBytes, BootMemoryBytes int64
}

// Chipset is what a guest's devices hang on.
type Chipset string

// The chipsets. The zero value is PC.
const (
	PC  Chipset = ""
	Q35 Chipset = "q35"
)

// Bus is what a guest finds a disk on.
type Bus string

// The buses. The zero value is VirtIO.
const (
	VirtIO Bus = ""
	SCSI   Bus = "scsi"
	NVMe   Bus = "nvme"
	SATA   Bus = "sata"
	IDE    Bus = "ide"
	// CDDrive is the drive for CDs: what is in it can only be read, and be changed while the guest runs.
	CDDrive Bus = "cd"
	// FirmwareStore is where UEFI firmware keeps its settings. A machine that has it finds them again.
	FirmwareStore Bus = "firmware"
	// FloppyDrive is as CDDrive.
	FloppyDrive Bus = "floppy"
	// TPMStore is where a TPM keeps its state: a guest with such a disk has one.
	TPMStore Bus = "tpm"
	// Idle is a store of what the guest does not have now.
	Idle Bus = "idle"
)

// NIC is a kind of network card.
type NIC string

// The cards. The zero value is VirtIOCard.
const (
	VirtIONIC NIC = ""
	E1000E    NIC = "e1000e"
	E1000     NIC = "e1000"
	RTL8139   NIC = "rtl8139"
	PCnet     NIC = "pcnet"
	NE2K      NIC = "ne2k"
)

// Pointer is what a guest's mouse is.
type Pointer string

// The pointers. The zero value is VirtIOPointer.
const (
	VirtIOPointer Pointer = ""
	USB           Pointer = "usb"
	PS2           Pointer = "ps2"
)

// Processor is what a guest's processors can do: a level of x86-64, or a real model by QEMU's name.
type Processor string

// The processors. The zero value is HostProcessor: all that this server's can.
const (
	HostProcessor Processor = ""
	V1            Processor = "v1"
	V2            Processor = "v2"
	V3            Processor = "v3"
	V4            Processor = "v4"
)
