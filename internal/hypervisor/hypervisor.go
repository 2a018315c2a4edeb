// Package hypervisor defines the interface to the drivers that run guests.
//
// It contains the guest specification, the operations that every driver and guest supports, and
// optional capabilities (optional.go). Driver specifics belong in packages qemu and xen. The catalog
// and decisions about what should run do not belong here.
//
// Package hypervisortest has the conformance suite for all implementations.
package hypervisor

import (
	"context"
	"io"
	"net/netip"
	"os"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/runopts"
)

// Acceleration is the mechanism that executes a guest's vCPUs.
type Acceleration string

// These are the acceleration modes. Hypervisor.Probe determines the mode of a virtual machine.
const (
	KVM Acceleration = "kvm"
	TCG Acceleration = "tcg"
	// Xen means that the guest is a Xen domain.
	Xen Acceleration = "xen"
	// Host means that nothing is emulated, because the guest is a container.
	Host Acceleration = "host"
)

// Spec is the complete specification of a guest.
type Spec struct {
	// ID identifies the guest on this server. At most one guest runs per ID.
	ID           string
	Name         string
	CPUs         int
	MemoryBytes  int64
	Acceleration Acceleration
	Hotplug      HotplugLimits
	// Processor is the CPU model under KVM.
	Processor Processor
	// CPUFeatures are added to a Processor that is a microarchitecture level.
	CPUFeatures []string
	// Machine is the hypervisor's machine type. A guest restored from saved memory must have the machine type
	// with which the memory was saved. Empty selects the type of Model.Chipset in MachineVersion, or in the newest
	// version if that is empty too.
	Machine, MachineVersion string
	// UUID is the SMBIOS system UUID, or empty for none.
	UUID string
	// Generation is the VM generation ID, a UUID that changes each time the guest is restored from
	// saved memory, so that the guest can detect that it was cloned. Empty omits the device.
	Generation string
	Limits     Limits
	// CPUSet lists the host CPUs that the guest is pinned to, in ascending order. Empty allows all.
	CPUSet []int
	// HugePageBytes is the size of the huge pages that back the memory, or 0 for normal pages.
	HugePageBytes int64
	// Trackable prepares the guest for Trackable.Track. It requires a Continuer, and excludes huge pages and memory hotplug.
	Trackable bool
	// HostDevices are passed through to the guest.
	HostDevices []HostDevice
	// Disks lists the disks, starting with the boot disk.
	Disks []Disk
	// Seed is the path of a small read-only disk image for cloud-init, or empty for none.
	Seed     string
	Firmware Firmware
	// Kernel is booted instead of the first disk, unless it is the zero value.
	Kernel Kernel
	// Model is the virtual hardware other than disks and network interfaces.
	Model Model
	// Networks lists the network interfaces. If it is empty, the guest gets one default interface.
	Networks []Network
	// NoDefaultNetwork leaves out the default interface.
	NoDefaultNetwork bool
	// MigrationConnections is the number of connections over which Receiver.Receive expects the guest. Zero means 1.
	MigrationConnections int
	// Ports are forwarded to the first interface.
	Ports []Port
	// Dir is the guest's private directory, which must exist. It holds the guest's sockets and
	// console log.
	Dir string
	// Container describes the container to run. It is nil for a virtual machine.
	Container *Container
}

// HostDevice is a PCI or USB device that the host has made accessible to the guest's user.
type HostDevice struct {
	// PCIFunctions lists the addresses of a PCI device's functions, which are bound to vfio-pci.
	PCIFunctions []string
	// USBNode is the path of a USB device in /dev/bus/usb.
	USBNode string
}

// MaxHostDevices is the number of host devices that a guest can have.
const MaxHostDevices = 8

// Kernel specifies a direct kernel boot. The paths name local files, whose contents are untrusted.
type Kernel struct {
	Path        string
	Initrd      string // empty for none
	CommandLine string
}

// Container specifies a guest that runs on the server's kernel. Unset fields take their values from
// the image.
type Container struct {
	ImageID            string // empty runs the argon binary itself
	Command, Arguments []string
	Environment        []string
	User, WorkDir      string
	ReadOnly, Terminal bool
	// LayerBytes is the size of the writable layer, and PidsLimit the maximum number of processes
	// and threads. Zero selects the default.
	LayerBytes int64
	PidsLimit  uint32
	// StopSignal asks the container to exit.
	StopSignal string
	Options    runopts.Options
	// OwnNetworkConfig leaves the NICs, the resolver and the host name of a system container to its distribution.
	OwnNetworkConfig bool
	// Health is the health check, or nil for none.
	Health *Health
	// Mounts lists the mount points of the disks.
	Mounts []Mount
}

// Health is a periodic health check of a container. It probes an HTTP path or a port, or runs a
// command.
type Health struct {
	HTTPPath string
	Port     uint16
	Command  []string
	// These options are those of argonv1.HealthCheck. Zero selects the default.
	Interval, Timeout, StartPeriod, StartInterval time.Duration
	Retries                                       uint32
	// Liveness stops a container that turns from healthy to unhealthy, and kills it after StopTimeout.
	Liveness    bool
	StopTimeout time.Duration
}

// Mount describes where a disk is mounted in a container.
type Mount struct {
	// Disk is the index of the disk. Several mounts can have the same disk.
	Disk     int
	Path     string
	ReadOnly bool
	// FileSystem is used to format an empty disk: ext4 or xfs. The default is ext4.
	FileSystem string
	// NoCopy keeps an empty volume from being seeded with the image's files.
	NoCopy bool
	// SubPath is the directory of the volume to mount. Empty means its root.
	SubPath string
	// Optional is set for an image's VOLUME. The mount is omitted if its target is a file, or is inside another mount.
	Optional bool
}

// DiskKind is the type of a disk's backend. Capabilities lists the kinds that a driver supports.
type DiskKind string

// Disk kinds. The zero value is NBD.
const (
	NBD  DiskKind = ""     // an export on a local Unix socket
	RBD  DiskKind = "RBD"  // a Ceph RBD image
	Path DiskKind = "path" // a local file or block device
	CD   DiskKind = "CD"   // a read-only file
)

// Disk is a guest's disk. If the backend that serves the disk stalls, the guest's I/O stalls too,
// but does not fail.
type Disk struct {
	// Slot is the disk's position on the guest's bus, from 0 to MaxDisks-1. After a migration or a
	// restore, the disk must be in the same slot as before. The guest boots from the disk in the
	// lowest slot first.
	Slot int
	Kind DiskKind
	// Socket and Export locate an NBD disk.
	Socket, Export string
	// Serial is visible in the guest (/dev/disk/by-id). It is at most 20 bytes.
	Serial string
	// Bus is the bus to which the disk is attached.
	Bus Bus
	// Bytes limits the size that the guest sees. Zero exposes the whole disk.
	Bytes int64
	// ReportErrors passes I/O errors to the guest. Otherwise the guest is paused on an error and
	// retries the request when it is resumed.
	ReportErrors bool
	// Iothread gives the disk a dedicated I/O thread. It applies only to virtio.
	Iothread bool
}

// Firmware is a guest's boot firmware.
type Firmware string

// Firmware types. The zero value means BIOS.
const (
	BIOS Firmware = "bios"
	UEFI Firmware = "uefi"
)

// NetworkKind is the type of a network interface's backend. Capabilities lists the kinds that a
// driver supports.
type NetworkKind string

// Network kinds. The zero value is UserMode.
const (
	// UserMode is user-mode networking, in which the hypervisor opens connections on the guest's
	// behalf.
	UserMode NetworkKind = ""
	// Tap is a TAP device on this server.
	Tap NetworkKind = "tap"
	// Veth is a veth pair, one end of which is moved into the guest's network namespace.
	Veth NetworkKind = "cable"
)

// Network is a network interface.
type Network struct {
	// Slot is the interface's position, from 0 to MaxNetworks-1; see Disk.Slot. Published ports are
	// forwarded to slot 0.
	Slot int
	Kind NetworkKind
	MAC  string // empty lets the hypervisor choose
	// NIC is the emulated NIC model.
	NIC NIC
	// BootROM enables network boot (PXE) from this interface.
	BootROM bool
	// Queues are the open queues of the TAP device of a Tap interface. The guest sees their number. The caller keeps
	// ownership of the files, and closes them once the interface is attached to the guest. The TAP device then
	// disappears when the guest exits.
	Queues []*os.File `json:"-"`
	// VhostNet lets the host's kernel process the packets of a virtio Tap interface, if it can. It also
	// selects the ring settings for vhost-net, which the guest sees on every host.
	VhostNet bool
	// MTU is advertised to the guest. Zero selects the default.
	MTU int
	// The following fields apply only to Veth interfaces. With other kinds of interface, the guest
	// requests its addresses itself. The End field names the veth device that is moved into the
	// guest's network namespace. Addresses and Gateways are configured on that device. The Drop
	// function deletes the veth pair if no guest has taken it. Drop is nil for other kinds of
	// interface.
	End       string
	Drop      func() `json:"-"`
	Addresses []netip.Prefix
	Gateways  []netip.Addr
	// Host is the address at which the guest reaches the published ports of its server.
	Host netip.Addr
	// Resolver is the address of the guest's DNS server. That server also resolves the names under
	// the Domain field. The zero value means that the guest has no DNS server.
	Resolver netip.Addr
	Domain   string
}

// MaxDisks and MaxNetworks are determined by the slots available on a guest's bus.
const (
	MaxDisks    = 16
	MaxNetworks = 8
)

// Port forwards a port of this server to the guest.
type Port struct {
	HostAddress string // a local address, such as "127.0.0.1"
	HostPort    int
	GuestPort   int
	UDP         bool // TCP if false
}

// Protocol returns "tcp" or "udp".
func (p Port) Protocol() string {
	if p.UDP {
		return "udp"
	}
	return "tcp"
}

// RunState is the execution state of a guest's vCPUs.
type RunState string

// Run states that the agent acts on.
const (
	Running RunState = "running"
	// Paused means that the guest is paused until Resume is called. Status.Reason gives the cause.
	Paused RunState = "paused"
	// ShutDown means that the guest has powered itself off.
	ShutDown RunState = "shutdown"
	// Crashed means that the hypervisor has stopped the guest, and cannot resume it. Status.Reason gives the cause.
	Crashed RunState = "crashed"
	// Receiving means that the guest is waiting for or receiving an incoming migration.
	Receiving RunState = "receiving"
	// Switchover means that the guest is paused while the last of its state is sent to the
	// destination.
	Switchover RunState = "leaving"
	// Halted means that the guest's process was stopped by a signal such as SIGSTOP. The guest does
	// not run until the process receives SIGCONT.
	Halted RunState = "halted"
	// Migrated means that all of the guest's state has reached the migration's destination. The
	// guest runs on the source server again only if Resume is called.
	Migrated RunState = "left"
)

// PauseReason explains why a guest is Paused. Values other than the constants below come from the
// hypervisor and are only for display.
type PauseReason string

// Pause reasons that the agent acts on.
const (
	// ByRequest means that Pause was called, or that the guest was created from migrated or saved
	// state.
	ByRequest PauseReason = "paused"
	// ByDisk means that a disk was full or failed.
	ByDisk PauseReason = "io-error"
	// NotStarted means that the guest has not been told to run yet.
	NotStarted PauseReason = "not started"
	// ByPanic and ByWatchdog are reasons for the state Crashed. They require Model.Watchdog.
	ByPanic    PauseReason = "kernel panic"
	ByWatchdog PauseReason = "watchdog expired"
	// ByReboot is a reason for the state ShutDown. The guest cannot restart itself, and has asked to be started again.
	ByReboot PauseReason = "reboot"
)

// Status is the current state of a guest.
type Status struct {
	State RunState
	// Unhealthy is true if the guest is running but failing its health check.
	Unhealthy bool
	// HealthFailure is the reason for Unhealthy. It is empty while the guest is still starting.
	HealthFailure string
	// Reason is empty unless State is Paused, Crashed or ShutDown.
	Reason PauseReason
}

// Probe is the result of Hypervisor.Probe.
type Probe struct {
	Acceleration Acceleration
	// Reason is a one-line explanation of why KVM is unavailable. It is empty if Acceleration is
	// KVM.
	Reason  string
	Version string // hypervisor version
	// QEMU describes the x86-64 guests that QEMU can run. It is nil for other drivers and architectures.
	QEMU *argonv1.QemuSupport
}

// Hypervisor starts guests and finds running ones. It is safe for concurrent use.
type Hypervisor interface {
	// Probe determines which acceleration mode, such as KVM or emulation, can actually run an
	// ordinary guest on this server.
	Probe(ctx context.Context) (Probe, error)
	// Capabilities returns the workload, disk and network kinds that the driver supports.
	Capabilities() Capabilities
	// Start starts a guest and returns once its vCPUs are running. It leaves nothing behind on
	// error. It returns ErrUnsupported if spec requires something that is not in Capabilities.
	Start(ctx context.Context, spec Spec) (Guest, error)
	// Adopt reconnects to a running guest after a daemon restart. It returns os.ErrNotExist if
	// there is no guest with this ID.
	Adopt(ctx context.Context, id string) (Guest, error)
	// List returns the IDs of the guests running on this server.
	List(ctx context.Context) ([]string, error)
}

// StatusTimeout bounds Guest.Status. A hypervisor on a busy server can need several seconds.
const StatusTimeout = 10 * time.Second

// Guest is a running guest. Use As to access its optional capabilities. It is safe for concurrent
// use.
type Guest interface {
	ID() string
	PID() int
	// Status returns the guest's status. It takes at most StatusTimeout.
	Status(ctx context.Context) (Status, error)
	// Platform returns the guest's machine type and hypervisor version, which determine where its
	// saved memory can be restored.
	Platform(ctx context.Context) (Platform, error)
	// PowerDown asks the guest agent to shut the guest down, or presses the ACPI power button if no
	// agent responds. It does not wait for the shutdown.
	PowerDown(ctx context.Context) error
	// PressPower presses the ACPI power button.
	PressPower(ctx context.Context) error
	// Reset presses the reset button.
	Reset(ctx context.Context) error
	// Pause pauses the guest. No disk I/O is in flight when it returns.
	Pause(ctx context.Context) error
	// Resume resumes a paused guest.
	Resume(ctx context.Context) error
	// Kill kills the guest immediately and waits until it has exited.
	Kill(ctx context.Context) error
	// Console opens the serial console. It replays up to 64 KiB of recent output and then streams
	// live output. Several consoles may be open at once.
	Console(ctx context.Context) (io.ReadWriteCloser, error)
	// Done returns a channel that is closed when the guest's process has exited.
	Done() <-chan struct{}
	// ExitReason describes how the guest exited, such as "signal: killed". It returns "" if that is
	// unknown.
	ExitReason() string
}

// Platform holds a guest's machine type, as the hypervisor names it, and the hypervisor's version.
type Platform struct{ Machine, Version string }

// StartTimeout bounds the time until a guest executes its first instruction.
const StartTimeout = 30 * time.Second
