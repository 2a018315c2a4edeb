package machine

import (
	"context"
	"net"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/hypervisor"
	device "github.com/argon-cluster/argon/internal/volume"
)

// Ports forwards published ports to guests.
type Ports interface {
	// Open returns the local ports that forward to a guest's published ports, and starts routing
	// connections to them. It returns the same ports for the same guest, even after a daemon
	// restart.
	Open(ctx context.Context, m *catalogv1.Machine, guestID string) ([]hypervisor.Port, error)
	// Close stops forwarding the guest's ports.
	Close(guestID string)
}

// Networks manages the host side of guests' network interfaces.
type Networks interface {
	// Plug creates the host side of an interface, and attaches it to the interface's network, if it has one. The
	// caller closes the device once the guest has it.
	Plug(m *catalogv1.Machine, i *argonv1.NetworkInterface, kind hypervisor.NetworkKind) (hypervisor.Network, error)
	// Release withdraws a machine's floating IPs from this server before the machine migrates. If
	// the migration fails, this server serves those addresses again.
	Release(m *catalogv1.Machine) error
}

// Dirs manages guest directories.
type Dirs interface {
	// Make returns a guest's private directory, creating an empty one if necessary.
	Make(guestID string) (string, error)
	// Remove deletes a guest's directory if it exists. The tail of the console log is retained for
	// the machine.
	Remove(guestID, machineID string)
	// Scan calls Remove for every guest but the running ones, because a guest can end while no daemon runs. It
	// returns the machines that have a retained log.
	Scan(running []string) (machineIDs []string)
	// Forget deletes a machine's retained log.
	Forget(machineID string)
}

// Seeds builds cloud-init seed images.
type Seeds interface {
	// Write creates the machine's seed image in the guest's directory and returns its path.
	Write(ctx context.Context, dir string, m *catalogv1.Machine) (path string, err error)
}

// Transport carries live migration streams to other servers.
type Transport interface {
	// Open connects to a guest that awaits a migration on another server. The connection can be
	// passed to hypervisor.Migrator.Send. When ctx is done the connection is broken, which
	// interrupts any pending I/O.
	Open(ctx context.Context, serverID, guestID string) (net.Conn, error)
}

// Volumes gives jobs access to the volumes attached on this server. It is implemented by
// volume.Reconciler. Its methods must not be called during a reconcile pass.
type Volumes interface {
	Disk(volumeID, machineID string) (disk hypervisor.Disk, ready bool, err error)
	Device(volumeID, machineID string) (device.Device, error)
	Intercept(volumeID string, d device.Device)
	Flush(ctx context.Context, volumeIDs []string) error
	JoinSnapshot(ctx context.Context, group string, volumes int, stop func(context.Context) error) error
	AwaitDetached(ctx context.Context, volumeIDs []string) error
	Connect(ctx context.Context, volumeID string) (*volume.Connection, error)
}

// VolumeStates reports the state of this server's volume attachments during a reconcile pass. It is
// implemented by volume.Pass.
type VolumeStates interface {
	DiskState(volumeID, machineID string) volume.DiskState
	Serves(volumeID, machineID string) bool
	AttachedForMachine(volumeID string) bool
}

// ImageStates is used during a reconcile pass to find out which images this server can start from.
type ImageStates interface {
	// Preparation describes what a workload that needs an image is waiting for, or is empty if the image is ready. err is set
	// if the image has failed to unpack.
	Preparation(imageID string) (waitReason string, err error)
}
