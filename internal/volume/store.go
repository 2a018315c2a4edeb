package volume

import (
	"context"
	"errors"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Store is an engine for volumes, as one server has it: what lies on this server's disk,
// and the volumes that this server holds. storetest has the tests that each one passes.
//
// What is wanted of a volume stands in its record: its size, a snapshot that is to be
// taken, one to go back to. Whoever wants something writes it there; an attachment sees
// that, does it, and writes there that it is done. So all of it survives the loss of
// whoever asked, and of whoever was asked.
//
// Safe for concurrent use, but for two calls that make or delete the same replica.
type Store interface {
	// List names the replicas that lie here, whole: by volume, their ids.
	List() map[string][]uint32
	// Create makes one: whole or not at all. One that is here already stays as it is.
	Create(spec ReplicaSpec) (Made, error)
	// Remove deletes one. That there is none is no error.
	Remove(volumeID string, replicaID uint32) error
	// Used is how many bytes one takes on the disk.
	Used(volumeID string, replicaID uint32) (Used, error)
	// Attach makes this server the volume's holder, in the next epoch. It returns once
	// that is taken; requests wait until the volume serves. ctx bounds only the taking.
	Attach(ctx context.Context, req AttachRequest) (Attachment, error)
}

// Layered is implemented by a store whose replicas have snapshots, and may begin with an
// image or with another volume's snapshot.
type Layered interface {
	// Inside looks into a replica. An error: it is not here.
	Inside(volumeID string, replicaID uint32) (Inside, error)
	// Forget deletes a snapshot; Compact gives its space back. That there is none
	// is no error.
	Forget(volumeID string, replicaID, snapshotID uint32) error
	// Compact and Flatten do a bounded part of their work; more: call again.
	Compact(ctx context.Context, volumeID string, replicaID uint32) (more bool, err error)
	Flatten(ctx context.Context, volumeID string, replicaID uint32) (more bool, err error)
}

// ReplicaSpec describes a new replica.
type ReplicaSpec struct {
	// Store is the one that the volume's record names.
	Store     argonv1.VolumeStore
	VolumeID  string
	ReplicaID uint32
	SizeBytes uint64
	// Disk is the name of the one that it is to lie on.
	Disk string
	// Base is what it begins with, an image or a snapshot that lies here; nil:
	// zeros.
	Base *argonv1.Base
	// Behind: it has nothing in common with the others, and is to be copied to.
	Behind bool
}

// Made is a replica as it begins.
type Made struct {
	// Incarnation tells it from one that was there before.
	Incarnation uint64
	// EqualBefore is the generation before which it equals all others; 0: it has
	// nothing in common with them.
	EqualBefore uint64
}

// Inside is what a replica holds.
type Inside struct {
	// Based: it reads from a base.
	Based bool
	// Snapshots are the ids of those that it has.
	Snapshots []uint32
	// Compactable: there is something to give back of snapshots that are gone.
	Compactable bool
}

// Used is what a replica takes on the disk, in bytes.
type Used struct {
	Bytes uint64
	// Snapshots is the part that only they need.
	Snapshots uint64
	// Flattened is how far copying from the base has come, of the volume's size.
	Flattened uint64
}

// AttachRequest says what to attach, and what that was decided by.
type AttachRequest struct {
	// Store is the one that the volume's record names.
	Store    argonv1.VolumeStore
	VolumeID string
	// MachineID is empty for an attachment that is not for a machine.
	MachineID string
	// Epoch is the volume's at the decision. Attach fails with ErrDeposed if the
	// record is in another one: somebody was faster, and it has to be decided anew
	// whether to take it from them.
	Epoch uint64
	// GuestRuns: a guest that ran on this server's last attachment is still there, and
	// must find every write that was acknowledged, flushed or not.
	GuestRuns bool
}

// Attachment is a volume that this server holds: a device that waits while it cannot
// serve, and fails only when it is over. Safe for concurrent use.
type Attachment interface {
	Device
	// Ready is closed when it serves for the first time, or is over.
	Ready() <-chan struct{}
	// Done is closed when it is over, and nothing of it runs any more.
	Done() <-chan struct{}
	// Err is why it is over; nil after Detach.
	Err() error
	// Detach ends it clean: requests under way are finished and flushed, the record is
	// released. When ctx ends first it is abandoned, and ctx's error returned.
	Detach(ctx context.Context) error
	// Abandon ends it at once, as a crash would.
	Abandon()
	// Status is what an operator sees.
	Status() *argonv1.VolumeStatus
}

// Note is what an operator should know of a volume: it becomes an event.
type Note struct {
	Severity argonv1.Severity
	Reason   string
	Message  string
}

// ErrDeposed ends an attachment, or refuses one: the volume has a newer holder.
var ErrDeposed = errors.New("the volume was attached elsewhere")
