package replica

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// ErrInUse means that the data to delete is the base of another volume's replica on this server.
var ErrInUse = errors.New("in use as the base of another volume")

// SnapshotInfo describes a snapshot stored in a replica.
type SnapshotInfo struct {
	ID         uint32
	Generation uint64
	Size       int64
}

// Snapshots returns the replica's snapshots, oldest first.
func (r *Replica) Snapshots() []SnapshotInfo {
	var list []SnapshotInfo
	for _, e := range r.files.Snapshots() {
		list = append(list, SnapshotInfo{ID: e.Snapshot, Generation: e.Generation, Size: int64(e.Size)})
	}
	return list
}

// OpenSnapshot opens a snapshot for reading. The view is valid until the snapshot is deleted with
// Forget.
func (r *Replica) OpenSnapshot(id uint32) (*layer.View, error) {
	if r.health(wire.Good) == wire.Failed {
		return nil, fmt.Errorf("snapshot %d: %w", id, ErrFailed)
	}
	return r.files.View(id)
}

// Forget durably deletes a snapshot. Compact reclaims its space later. Deleting a nonexistent
// snapshot is not an error.
func (r *Replica) Forget(id uint32) error {
	r.store.baseMu.Lock()
	defer r.store.baseMu.Unlock()
	if r.store.usedAsBase(r.Info().VolumeID, id) {
		return fmt.Errorf("delete snapshot %d: %w", id, ErrInUse)
	}
	return r.maintain(func() error {
		if err := r.files.Settle(); err != nil {
			return err
		}
		r.ops.Lock()
		defer r.ops.Unlock()
		return r.files.DeleteSnapshot(id)
	})
}

// maintain calls the given function, which modifies the replica's layers, unless the replica is
// closed or its disk has failed.
func (r *Replica) maintain(do func() error) error {
	r.maintenance.Lock()
	defer r.maintenance.Unlock()
	if r.closed {
		return ErrNotFound
	}
	if r.health(wire.Good) == wire.Failed {
		return ErrFailed
	}
	return r.classifyError("maintain snapshot layers", do())
}

// Compactable reports whether Compact has work to do. A replica whose disk failed is not compacted,
// because its data will be discarded anyway.
func (r *Replica) Compactable() bool {
	return r.health(wire.Good) != wire.Failed && r.files.Compactable()
}

// Compact does a bounded amount of work to reclaim the space of deleted snapshots. more reports
// whether work remains.
func (r *Replica) Compact(ctx context.Context) (more bool, err error) {
	err = r.maintain(func() error {
		if err := ctx.Err(); err != nil {
			return nil
		}
		drained, err := r.files.MoveDown()
		if err != nil || !drained {
			return err
		}
		r.ops.Lock()
		defer r.ops.Unlock()
		return r.files.DropLayer()
	})
	if err = errors.Join(err, ctx.Err()); err != nil {
		return false, fmt.Errorf("compact replica: %w", err)
	}
	return r.files.Compactable(), nil
}

// Based reports whether the replica reads unwritten blocks from an image or another volume's
// snapshot.
func (r *Replica) Based() bool { return r.files.Based() }

// Flatten copies a bounded amount of data from the base, and drops the base once it is no longer
// needed. more reports whether work remains.
func (r *Replica) Flatten(ctx context.Context) (more bool, err error) {
	err = r.maintain(func() error {
		if err := ctx.Err(); err != nil {
			return nil
		}
		whole, err := r.copyDown()
		if err != nil || !whole {
			return err
		}
		if err := r.files.Settle(); err != nil {
			return err
		}
		r.ops.Lock()
		defer r.ops.Unlock()
		return r.files.DropBase()
	})
	if err = errors.Join(err, ctx.Err()); err != nil {
		return false, fmt.Errorf("flatten replica: %w", err)
	}
	return r.files.Based(), nil
}

func (r *Replica) copyDown() (whole bool, err error) {
	r.ops.RLock()
	defer r.ops.RUnlock()
	if err := r.checkSpace(r.files.FlattenStepBytes()); err != nil {
		return false, err
	}
	return r.files.CopyDown()
}

// Flattened returns the progress of Flatten, in bytes of the volume, and whether damage in the base has stopped it.
func (r *Replica) Flattened() (bytes uint64, baseDamaged bool) {
	r.maintenance.Lock()
	defer r.maintenance.Unlock()
	return r.files.Flattened()
}

// Usage returns the bytes that the replica uses on disk, and how many of them only its snapshots
// use.
func (r *Replica) Usage() (used, snapshots uint64, err error) {
	if chans.IsClosed(r.store.suspension()) { // do not block the measurement of the other disks
		return 0, 0, ErrSuspended
	}
	r.maintenance.Lock()
	defer r.maintenance.Unlock()
	if r.closed {
		return 0, 0, ErrNotFound
	}
	return r.files.Usage()
}

// usedAsBase reports whether a snapshot of a volume is the base of a local replica. An id of 0
// matches any snapshot.
func (s *Store) usedAsBase(volumeID string, id uint32) bool {
	return s.anyBase(func(b layer.BaseRef) bool { return b.Volume == volumeID && (id == 0 || b.Snapshot == id) })
}

// RemoveImage calls the remove callback to delete an image, or returns ErrInUse if a local replica
// reads from the image. No replica can be created from the image during the call.
func (s *Store) RemoveImage(id string, remove func() error) error {
	// Do not wait for this store's lock. The goroutine that holds it may be blocked on a hung disk,
	// and the caller already holds the locks of other disks.
	if !s.baseMu.TryLock() {
		return fmt.Errorf("image %s: a replica is being created or deleted: %w", id, ErrInUse)
	}
	defer s.baseMu.Unlock()
	if s.anyBase(func(b layer.BaseRef) bool { return b.Image == id }) {
		return fmt.Errorf("image %s: %w", id, ErrInUse)
	}
	return remove()
}

func (s *Store) anyBase(is func(layer.BaseRef) bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.replicas {
		if is(r.files.Superblock().Base) {
			return true
		}
	}
	return false
}

// inUse returns ErrInUse if another replica reads from one of the volume's snapshots.
func (s *Store) inUse(volumeID string) error {
	if s.usedAsBase(volumeID, 0) {
		return fmt.Errorf("volume %s: %w", volumeID, ErrInUse)
	}
	return nil
}

// Pin marks the replica as being read until release is called. A pin does not prevent Store.Remove.
func (r *Replica) Pin() (release func()) {
	r.pins.Add(1)
	return sync.OnceFunc(func() { r.pins.Add(-1) })
}

// Pinned reports whether a reader has pinned the replica.
func (r *Replica) Pinned() bool { return r.pins.Load() > 0 }
