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
	// Attach makes this server the volume's holder and serves the volume on
	// a unix socket. It returns once the epoch is taken; the attachment
	// serves when Ready is closed. ctx bounds only the taking.
	Attach(ctx context.Context, req AttachRequest) (Attachment, error)
	// Instant takes part in a group of snapshots of volumes that this server has
	// attached, whose group_size counts one more than there are volumes. It
	// calls stop once all of them are ready, before any stands still, and
	// returns when all do: then nothing written afterwards is in any of the
	// snapshots.
	Instant(ctx context.Context, group string, volumes int, stop func(context.Context) error) error
	// StandBy serves a volume on its socket without attaching it: requests wait
	// until an Attach takes it up. Its Detach ends it; nobody may wait then.
	StandBy(ctx context.Context, volumeID, machineID string, size int64) (Attachment, error)
}

// AttachRequest says what to attach. Attach fails with ErrOvertaken where a store does
// with volume.ErrDeposed, and it, or the attachment later, ends in ErrStartAfresh if a
// guest that runs may find its disk gone back in time.
type AttachRequest struct {
	device.AttachRequest
	// ForCopy: it is for a copy of a program. Its host repeats what was not answered, and
	// would take an error for the disk's.
	ForCopy bool
	// Standby, if there is one, is taken up: its clients become those of the
	// new attachment. Where Attach fails it stays as it is.
	Standby Attachment
}

// Attachment is a volume that this server holds. Safe for concurrent use.
type Attachment interface {
	// Disk is where it is served. The same volume has the same socket each
	// time, so that a guest finds it again after the daemon was restarted.
	Disk() hypervisor.Disk
	// Device is the volume itself, for who writes to it in this process.
	Device() device.Device
	// Ready is closed when it serves for the first time.
	Ready() <-chan struct{}
	// Done is closed when it is over: detached, deposed by a newer holder, or
	// failed.
	Done() <-chan struct{}
	// Err is why it is over; nil after Detach.
	Err() error
	// Detach ends it clean: drained, flushed, marked clean. When ctx ends
	// first it is abandoned.
	Detach(ctx context.Context) error
	// Abandon ends it at once, as a crash would.
	Abandon()
	Status() *argonv1.VolumeStatus
}

// ErrStartAfresh ends an attachment, or refuses one, when writes that the
// running guest saw acknowledged, but never flushed, may be gone. The guest
// must start again, as after a power cut.
var ErrStartAfresh = errors.New("writes that were not flushed may be lost; the guest must start again")
