package machine

import (
	"context"
	"net"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Ports leads published ports to guests.
type Ports interface {
	// Open says which of this server's own ports a guest's published ports
	// are forwarded from, and leads connections there from now on. Asked
	// again for the same guest, also after a restart of the daemon, it says
	// the same.
	Open(ctx context.Context, m *argonv1.Machine, guestID string) ([]hypervisor.Port, error)
	// Close ends that.
	Close(guestID string)
}

// Networks makes the ends of guests' interfaces on this server.
type Networks interface {
	// Plug makes that of an interface that is in a network. The caller closes the device
	// once the guest has it.
	Plug(m *argonv1.Machine, i *argonv1.NetworkInterface) (hypervisor.Network, error)
	// Release ceases to answer for the addresses outside that lead to a machine: it is about to
	// be another server's. If its migration fails, they are answered for again.
	Release(m *argonv1.Machine) error
}

// Dirs keeps the directories of guests.
type Dirs interface {
	// Make returns a guest's own directory, private and empty when new.
	Make(guestID string) (string, error)
	// Remove deletes it, if it is there. What the console printed last is kept, for
	// the machine.
	Remove(guestID, machineID string)
	// Kept lists the machines of which that is kept, and Forget deletes it.
	Kept() []string
	Forget(machineID string)
}

// Seeds makes what guests find at their first boot.
type Seeds interface {
	// Write makes the machine's in the guest's directory, and returns its path.
	Write(ctx context.Context, dir string, m *argonv1.Machine) (path string, err error)
}

// Transport brings guests' states to other servers.
type Transport interface {
	// Open connects to the guest that waits on another server. The connection
	// is one that the hypervisor takes (hypervisor.Migrator.Send); it breaks
	// at the end of ctx, whatever waits for it.
	Open(ctx context.Context, serverID, guestID string) (net.Conn, error)
}

// Volumes gives jobs access to the volumes attached on this server. It is implemented by
// volume.Reconciler, and must not be called during a pass.
type Volumes interface {
	Disk(volumeID, machineID string) (disk hypervisor.Disk, ready bool, err error)
	Flush(ctx context.Context, volumeIDs []string) error
	Instant(ctx context.Context, group string, volumes int, stop func(context.Context) error) error
	AwaitDetached(ctx context.Context, volumeIDs []string) error
	Connect(ctx context.Context, volumeID string) (*volume.Connection, error)
}

// VolumeStates describes this server's attachments during a pass. It is implemented by volume.Pass.
type VolumeStates interface {
	DiskState(volumeID, machineID string) volume.DiskState
	Serves(volumeID, machineID string) bool
	AttachedForMachine(volumeID string) bool
}

// ImageStates describes this server's images during a pass.
type ImageStates interface {
	// Has reports whether an image is completely stored on this server.
	Has(imageID string) bool
}
