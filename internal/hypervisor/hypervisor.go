// Package hypervisor is the interface to what runs guests.
//
// What lives here: what a guest is made of, what every hypervisor and guest can
// do, and what some can (optional.go). What must not: QEMU's words (qemu/), the
// catalog, decisions about what should run.
//
// hypervisortest/ has what holds for each implementation.
package hypervisor

import (
	"context"
	"io"
	"net/netip"
	"os"
	"time"
)

// Acceleration is what a guest's processors run on.
type Acceleration string

// The accelerations. Auto is a wish; a probe turns it into one of the others.
const (
	Auto Acceleration = "auto"
	KVM  Acceleration = "kvm"
	TCG  Acceleration = "tcg"
	// Host: nothing is emulated, as the guest is a container.
	Host Acceleration = "host"
)

// Spec is everything a guest is made of.
type Spec struct {
	// ID names the guest on this server: one guest per ID.
	ID           string
	Name         string
	CPUs         int
	MemoryBytes  int64
	Acceleration Acceleration // KVM or TCG
	Room         Room
	// Processor is what its processors can do on KVM.
	Processor Processor
	// Machine is the hypervisor's name of the kind of machine; empty: the newest.
	// A guest that goes on from a memory must be of the kind that this is of.
	Machine string
	// Generation is what the guest tells a copy of itself by: a UUID that is
	// another one where it goes on from a memory once more. Empty: it has no such
	// device.
	Generation string
	Limits     Limits
	// Disks, the boot disk first.
	Disks []Disk
	// Seed is the file of a small disk for the guest's first boot, which the
	// guest may only read; empty: none.
	Seed     string
	Firmware Firmware
	// Model is the hardware that it finds beside its disks and interfaces.
	Model Model
	// Networks are its interfaces; none given: one.
	Networks []Network
	// Ports lead to the first of them.
	Ports []Port
	// Dir is the guest's own directory; it exists, is private, and keeps its
	// sockets and the console's log.
	Dir string
	// Container is what a guest runs that has no hardware; nil: it boots.
	Container *Container
}

// Container is a program that runs on its server's own kernel. What is left open is as its image
// says.
type Container struct {
	ImageID            string // empty: Argon itself
	Command, Arguments []string
	Environment        []string
	User, WorkDir      string
	ReadOnly, Terminal bool
	// LayerBytes is the size of the writable layer, and PidsLimit the maximum number of processes
	// and threads. Zero selects the default.
	LayerBytes int64
	PidsLimit  uint32
	// Health is how it is asked how it is; nil: it is not.
	Health *Health
	// Mounts are where its disks are, in their order.
	Mounts []Mount
}

// Health is a question to a container, which is asked again and again: one of a page, a port and a
// command.
type Health struct {
	HTTPPath string
	Port     uint16
	Command  []string
	Every    time.Duration // 0: the usual time
}

// Mount is where a container finds a disk's files.
type Mount struct {
	Path     string
	ReadOnly bool
	// FileSystem is what a disk without files gets: ext4 or xfs; empty: ext4.
	FileSystem string
}

// DiskKind is how a guest's disk is reached. Capabilities says which a hypervisor
// can use.
type DiskKind string

// The kinds of disks. The zero value is NBD.
const (
	NBD  DiskKind = ""     // an export on a unix socket of this server
	RBD  DiskKind = "RBD"  // an image of a Ceph cluster
	Path DiskKind = "path" // a file or block device of this server
	CD   DiskKind = "CD"   // a file that the guest may only read
)

// Disk is one of a guest's. While its server waits, the guest waits; it never sees
// an I/O error because of that.
type Disk struct {
	// Slot is its place on the guest's bus, from 0 to MaxDisks-1: a copy of the
	// guest needs it in the same. The lowest boots first.
	Slot int
	Kind DiskKind
	// Socket and Export are where NBD finds it.
	Socket, Export string
	// Serial shows up inside the guest (/dev/disk/by-id). At most 20 bytes.
	Serial string
	// Bus is what the guest finds it on.
	Bus Bus
	// Bytes is how much of it the guest sees; 0: all.
	Bytes int64
	// ShowErrors: the guest sees an error of the disk. Otherwise it stands still, and
	// tries again when it is resumed.
	ShowErrors bool
	// Iothread: a thread of its own serves it. Only on virtio.
	Iothread bool
}

// Firmware is what a guest starts with.
type Firmware string

// The kinds of firmware. The zero value is BIOS.
const (
	BIOS Firmware = "bios"
	UEFI Firmware = "uefi"
)

// NetworkKind is what is behind a guest's network interface. Capabilities says
// which a hypervisor can use.
type NetworkKind string

// The kinds of networks. The zero value is UserMode.
const (
	// UserMode: the hypervisor itself opens the guest's connections.
	UserMode NetworkKind = ""
	// Tap is an interface of this server.
	Tap NetworkKind = "tap"
	// Cable is one of two connected ones, which the guest takes.
	Cable NetworkKind = "cable"
)

// Network is a network interface.
type Network struct {
	// Slot is as a disk's, up to MaxNetworks-1. Published ports lead to 0.
	Slot int
	Kind NetworkKind
	MAC  string // empty: the hypervisor's choice
	// NIC is what the guest finds.
	NIC NIC
	// BootROM: the guest can boot by it (PXE).
	BootROM bool
	// Device is a Tap's other end. It stays the caller's, who closes it once the guest
	// has the interface: that goes when the guest ends.
	Device *os.File
	// MTU is told to the guest; 0: the usual one.
	MTU int
	// Of a Cable: what the end is called that the guest takes, and what it has there. Others
	// ask for that themselves. Drop removes it if no guest has taken it; nil: of others.
	End       string
	Drop      func()
	Addresses []netip.Prefix
	Gateways  []netip.Addr
	// Resolver knows names, those of Domain among them; zero: nobody does.
	Resolver netip.Addr
	Domain   string
}

// MaxDisks and MaxNetworks are what the places on a guest's bus leave.
const (
	MaxDisks    = 16
	MaxNetworks = 8
)

// Port forwards a port of this server to the guest.
type Port struct {
	HostAddress string // an address of this server, such as "127.0.0.1"
	HostPort    int
	GuestPort   int
	UDP         bool // else TCP
}

// Protocol is the port's: "tcp" or "udp".
func (p Port) Protocol() string {
	if p.UDP {
		return "udp"
	}
	return "tcp"
}

// RunState is what a guest's processors do.
type RunState string

// The run states an agent decides by.
const (
	Running RunState = "running"
	// Paused: Status.Reason says why; Resume goes on.
	Paused RunState = "paused"
	// ShutDown: the guest has powered itself off.
	ShutDown RunState = "shutdown"
	// Receiving: it waits for the state of another guest, or is being given it.
	Receiving RunState = "receiving"
	// Leaving: it stands still while the last of its state is sent elsewhere.
	Leaving RunState = "leaving"
	// Halted: a signal has stopped its process, so nothing of it runs until another
	// one lets it go on.
	Halted RunState = "halted"
	// Left: all of its state is elsewhere. Only Resume makes it go on here.
	Left RunState = "left"
)

// PauseReason is why a guest is Paused. Others than these are the hypervisor's own
// words, for people.
type PauseReason string

// The reasons that an agent decides by.
const (
	// ByRequest: by Pause, or as it was made of another one's state.
	ByRequest PauseReason = "paused"
	// ByDisk: a disk was full, or failed.
	ByDisk PauseReason = "io-error"
	// NotStarted: nobody has told it to run yet.
	NotStarted PauseReason = "not started"
)

// Status is how a guest does.
type Status struct {
	State RunState
	// Unwell: it runs, and does not answer its Health.
	Unhealthy bool
	// Reason is empty unless it is Paused.
	Reason PauseReason
}

// Probe is what Hypervisor.Probe found.
type Probe struct {
	Acceleration Acceleration
	// Reason says in one line why it is not KVM; empty when it is.
	Reason  string
	Version string // the hypervisor's
}

// Hypervisor starts guests and finds those that run. Safe for concurrent use.
type Hypervisor interface {
	// Probe finds out which acceleration really runs an ordinary guest.
	Probe(ctx context.Context) (Probe, error)
	// Capabilities are what guests can be made of.
	Capabilities() Capabilities
	// Start starts a guest and returns once its processors run. On an error
	// nothing is left behind. ErrUnsupported if the guest is to have what is not
	// among Capabilities.
	Start(ctx context.Context, spec Spec) (Guest, error)
	// Adopt takes up a guest that runs already, after a restart of the
	// daemon. os.ErrNotExist when there is none of this ID.
	Adopt(ctx context.Context, id string) (Guest, error)
	// List names the guests that run on this server now.
	List(ctx context.Context) ([]string, error)
}

// Guest is one running guest. What else it can is found with As. Safe for
// concurrent use.
type Guest interface {
	ID() string
	PID() int
	// Status takes a second at most.
	Status(ctx context.Context) (Status, error)
	// Platform is what its memory fits on.
	Platform(ctx context.Context) (Platform, error)
	// PowerDown asks the guest's agent, if one answers, to shut it down, else
	// presses the ACPI power button. It does not wait until the guest has.
	PowerDown(ctx context.Context) error
	// PressPower presses the ACPI power button.
	PressPower(ctx context.Context) error
	// Reset presses the reset button.
	Reset(ctx context.Context) error
	// Pause makes it stand still; nothing is under way at its disks then.
	Pause(ctx context.Context) error
	// Resume goes on after Paused.
	Resume(ctx context.Context) error
	// Kill ends it at once and returns when it is gone.
	Kill(ctx context.Context) error
	// Console opens the serial console: first what was printed last (up to
	// 64 KiB), then what is printed now. Several may be open.
	Console(ctx context.Context) (io.ReadWriteCloser, error)
	// Done is closed when the guest's process is gone.
	Done() <-chan struct{}
	// Ended says in words how it went, such as "signal: killed"; empty if that is not
	// known.
	Ended() string
}

// Platform is the hypervisor's own name of a guest's kind of machine, and its
// version.
type Platform struct{ Machine, Version string }

// StartTimeout bounds how long a hypervisor may take to run a guest's first
// instruction.
const StartTimeout = 30 * time.Second
