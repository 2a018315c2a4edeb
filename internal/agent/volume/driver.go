package volume

import (
	"context"
	"errors"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/hypervisor"
	device "github.com/argon-cluster/argon/internal/volume"
)

// Driver attaches volumes on this server.
type Driver interface {
	// Attach makes this server the volume's primary and serves the volume on a Unix socket. It
	// returns once the epoch is acquired; the attachment serves requests once Ready is closed. ctx
	// bounds only the acquisition.
	Attach(ctx context.Context, req AttachRequest) (Attachment, error)
	// JoinSnapshot makes the caller a participant in a group snapshot of volumes that are attached
	// on this server. The snapshots' group_size counts the caller too, so it must be one more than
	// the number of volumes.
	//
	// JoinSnapshot calls the stop callback once all volumes are ready, before I/O is paused on any
	// of them. It returns once I/O is paused on all of them. No later write is included in any of
	// the snapshots.
	JoinSnapshot(ctx context.Context, group string, volumes int, stop func(context.Context) error) error
	// StandBy serves a volume's socket without attaching the volume, for a machine that is
	// migrating to this server. Requests on the socket block until the returned Attachment is
	// passed to Attach as AttachRequest.Standby. Calling Detach on that Attachment ends the
	// standby, and is allowed only when no requests are waiting.
	StandBy(ctx context.Context, volumeID, machineID string, size int64) (Attachment, error)
}

// AttachRequest describes the volume to attach. If the volume's store returns volume.ErrDeposed,
// Attach returns ErrStale.
//
// A running guest must never see its disk revert to an earlier state. If that could happen, either
// Attach fails with ErrGuestRestartRequired, or the attachment later ends with that error.
type AttachRequest struct {
	device.AttachRequest
	// ForInstance marks an attachment for an app instance, whose NBD client is the host's kernel.
	// The kernel resends requests that get no reply, but treats an error reply as a disk error.
	ForInstance bool
	// Standby, if set, is an attachment that StandBy returned. The new attachment takes over the
	// standby's clients. The standby is left unchanged if Attach fails.
	Standby Attachment
}

// Attachment is a volume that is attached on this server. It is safe for concurrent use.
type Attachment interface {
	// Disk returns the endpoint at which the volume is served. A volume always has the same socket,
	// so that a guest can reconnect after a daemon restart.
	Disk() hypervisor.Disk
	// Device returns the volume's block device, for in-process I/O.
	Device() device.Device
	// Ready returns a channel that is closed when the attachment first serves requests.
	Ready() <-chan struct{}
	// Done returns a channel that is closed when the attachment ends, because it was detached, was
	// deposed by a newer primary, or failed.
	Done() <-chan struct{}
	// Err returns the reason why the attachment ended, or nil after Detach.
	Err() error
	// Detach drains and flushes the volume and marks it clean. If ctx is done first, the attachment
	// is abandoned.
	Detach(ctx context.Context) error
	// Abandon ends the attachment immediately, as a crash would.
	Abandon()
	Status() *argonv1.PrimaryStatus
}

// ErrGuestRestartRequired means that a running guest may have lost writes that were acknowledged
// but never flushed. Attach can fail with this error, and an existing attachment can end with it.
// The guest must restart, as after a power failure.
var ErrGuestRestartRequired = errors.New("unflushed writes may be lost; the guest must restart")

// Interceptor is an Attachment that serves a guest; see nbd.Server.Intercept.
type Interceptor interface {
	Intercept(device.Device)
}
