package volume

import (
	"context"
	"errors"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Store is one server's instance of a volume engine. It manages the replicas on the server's disks
// and the volumes for which the server is primary. Every implementation must pass the tests in
// storetest.
//
// A volume's desired state, such as its size, a snapshot to take or a snapshot to revert to, is
// stored in its record. A requester writes the change to the record; the attachment observes it,
// carries it out and records its completion. Operations therefore survive the failure of either
// side.
//
// A Store is safe for concurrent use, except that calls that create or delete the same replica must
// not overlap.
type Store interface {
	// List returns the IDs of the complete replicas on this server, keyed by volume ID.
	List() map[string][]uint32
	// Create creates a replica atomically. An existing replica is left unchanged.
	Create(spec ReplicaSpec) (CreateResult, error)
	// Remove deletes a replica. It is not an error if the replica does not exist.
	Remove(volumeID string, replicaID uint32) error
	// Used returns a replica's disk usage.
	Used(volumeID string, replicaID uint32) (Used, error)
	Attacher
}

// Attacher is the part of a Store that serves volumes. An engine that keeps no replicas on the servers
// implements only Attacher.
type Attacher interface {
	// Attach makes this server the volume's primary in the next epoch. It returns once the epoch is
	// acquired; requests wait until the volume is serving. ctx bounds only the acquisition.
	Attach(ctx context.Context, req AttachRequest) (Attachment, error)
}

// Layered is implemented by stores whose replicas have snapshots and can be based on an image or on
// another volume's snapshot.
type Layered interface {
	// Inspect describes a replica. It returns an error if the replica is not on this server.
	Inspect(volumeID string, replicaID uint32) (ReplicaInfo, error)
	// DeleteSnapshot deletes a snapshot, whose space Compact later reclaims. It is not an error if
	// the snapshot does not exist.
	DeleteSnapshot(volumeID string, replicaID, snapshotID uint32) error
	// Compact, Flatten and Recompute each do a bounded amount of work. The caller repeats the call for as long
	// as it returns more == true.
	Compact(ctx context.Context, volumeID string, replicaID uint32) (more bool, err error)
	Flatten(ctx context.Context, volumeID string, replicaID uint32) (more bool, err error)
	Recompute(volumeID string, replicaID uint32) (more bool, err error)
}

// ReplicaSpec describes a new replica.
type ReplicaSpec struct {
	// Store is the engine named in the volume's record.
	Store     argonv1.VolumeStore
	VolumeID  string
	ReplicaID uint32
	SizeBytes uint64
	// Disk is the name of the disk on which to place the replica.
	Disk string
	// Base is the initial content: an image or snapshot on this server. If nil, the replica starts
	// with zeros.
	Base *argonv1.Base
	// Behind means that the replica shares no data with the others and needs a full resync.
	Behind bool
}

// CreateResult describes a newly created replica.
type CreateResult struct {
	// Incarnation distinguishes the replica from an earlier one with the same ID.
	Incarnation uint64
	// EqualBefore is a generation number: all data written before that generation is identical on
	// the new replica and on the others. Zero means that the replica shares no data with them.
	EqualBefore uint64
}

// ReplicaInfo describes the layers of a replica.
type ReplicaInfo struct {
	// Based is true if the replica reads from a base.
	Based bool
	// Snapshots lists the IDs of the replica's snapshots.
	Snapshots []uint32
	// Compactable is true if space from deleted snapshots can be reclaimed.
	Compactable bool
	// Unverified is true until Recompute has given all data its checksums.
	Unverified bool
	// NeedsScrub is true if a backup, a clone or a copy between layers has found damage.
	NeedsScrub bool
	// Pinned is true while an export or a backup reads one of the snapshots.
	Pinned bool
}

// Used is a replica's disk usage in bytes.
type Used struct {
	Bytes uint64
	// Snapshots is the part of Bytes that only snapshots need.
	Snapshots uint64
	// Flattened is the progress of flattening: how many bytes of the volume have been copied from
	// the base.
	Flattened uint64
	// BaseDamaged is set while damage in the base stops flattening.
	BaseDamaged bool
}

// AttachRequest identifies the volume to attach. It also holds the state that the caller saw when
// it decided to attach the volume.
type AttachRequest struct {
	// Store is the engine named in the volume's record.
	Store    argonv1.VolumeStore
	VolumeID string
	// MachineID is empty for an attachment that is not for a machine.
	MachineID string
	// Epoch is the volume's epoch at the time that the caller decided to attach. If the record now
	// has a different epoch, another server has attached first: Attach fails with ErrDeposed, and
	// the caller must decide again whether to take over.
	Epoch uint64
	// GuestRuns is true if a guest that used this server's previous attachment of the volume is
	// still running. That guest must see every acknowledged write, flushed or not.
	GuestRuns bool
	// MoveAttempt, if not zero, attaches the blank target of that attempt to move the volume. The caller
	// must already be the primary in Epoch, and the epoch does not change.
	MoveAttempt uint64
}

// Attachment is a volume for which this server is primary. Requests block while it cannot serve,
// and fail only after it has ended. It is safe for concurrent use.
type Attachment interface {
	Device
	// Ready is closed when the attachment first serves requests, or ends.
	Ready() <-chan struct{}
	// Done is closed when the attachment has ended and all of its work has stopped.
	Done() <-chan struct{}
	// Err returns the reason that the attachment ended, or nil after Detach.
	Err() error
	// Detach ends the attachment cleanly: it completes and flushes in-flight requests, and records
	// in the catalog that the volume is detached. If ctx is done first, Detach abandons the
	// attachment and returns ctx's error.
	Detach(ctx context.Context) error
	// Abandon ends the attachment immediately, as a crash would.
	Abandon()
	// Status returns the status shown to operators.
	Status() *argonv1.PrimaryStatus
}

// Promiser is implemented by attachments that can rule out a takeover without the catalog.
type Promiser interface {
	// Promise returns nil if no other server can become the volume's primary until d after the call
	// began. The duration is measured on other servers' clocks, so the caller must subtract a margin
	// for clock drift. Promise does not wait for I/O or for the catalog.
	Promise(ctx context.Context, d time.Duration) error
}

// Note is a message for operators about a volume. It is recorded as an event.
type Note struct {
	Severity argonv1.Severity
	Reason   string
	Message  string
}

// ErrDeposed ends or rejects an attachment because the volume has a newer primary.
var ErrDeposed = errors.New("the volume was attached elsewhere")

// ErrForeignDisk is returned for a disk that cannot be added because it belongs to another cluster.
var ErrForeignDisk = errors.New("the disk holds replicas of another Argon cluster")
