package replica

import (
	"errors"
	"fmt"
	"slices"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

// PrepareSnapshot durably creates the files that the next call to Snapshot needs, so that Snapshot
// takes no longer than one small write. It returns volume.ErrNoSpace if the replica already has the
// maximum number of layers, or if compaction is far behind. The caller can thus wait before it pauses any I/O.
func (s *Session) PrepareSnapshot() error {
	return s.do(func(r *Replica) error {
		err := r.files.Prepare()
		if errors.Is(err, layer.ErrTooMany) {
			return fmt.Errorf("prepare snapshot: %w: %w", volume.ErrNoSpace, err)
		}
		return r.classifyError("prepare snapshot", err)
	})
}

// Snapshot saves the current content as a snapshot with the given ID and generation. Unflushed
// writes are not durable in the snapshot until the next Flush.
//
// A snapshot with that ID may already exist. If nothing was written after it was taken, Snapshot
// does nothing. Otherwise the new snapshot replaces the existing one. If the snapshot to be
// replaced is the base of a clone, Snapshot returns ErrInUse instead.
func (s *Session) Snapshot(id uint32, generation uint64) error {
	return s.doExclusive(func(r *Replica) error {
		exists := slices.ContainsFunc(r.Snapshots(), func(s SnapshotInfo) bool { return s.ID == id })
		if exists && r.store.usedAsBase(r.Info().VolumeID, id) {
			return fmt.Errorf("replace snapshot %d: %w", id, ErrInUse)
		}
		err := r.files.Snapshot(id, generation)
		if errors.Is(err, layer.ErrTooMany) {
			return fmt.Errorf("%w: %w", volume.ErrTooManySnapshots, err)
		}
		return r.classifyError(fmt.Sprintf("create snapshot %d", id), err)
	})
}

// ReadSnapshot reads len(p) bytes at offset off from a snapshot. Data beyond the snapshot's size
// reads as zeros.
func (s *Session) ReadSnapshot(id uint32, p []byte, off int64) error {
	return s.do(func(r *Replica) error {
		v, err := r.files.LastView(id)
		if err == nil {
			err = r.check(off, int64(len(p)))
		}
		if err == nil {
			err = r.noteReadError(v.ReadAt(p, off))
		}
		if err != nil {
			return fmt.Errorf("read %d bytes at %d of snapshot %d: %w", len(p), off, id, err)
		}
		return nil
	})
}

// ChangedSnapshot is like Changed, but for a snapshot.
func (s *Session) ChangedSnapshot(id uint32, since uint64, off, n, grain int64, bits []byte) error {
	return s.do(func(r *Replica) error {
		if err := r.checkBits(off, n, grain, bits); err != nil {
			return err
		}
		v, err := r.files.LastView(id)
		switch {
		case err != nil:
			return err
		case since == 0:
			return r.noteReadError(v.HasData(off, n, grain, bits))
		}
		return r.noteReadError(v.Changed(since, off, n, grain, bits))
	})
}

// Revert restores a range from a snapshot. Data beyond the snapshot's size becomes zeros.
func (s *Session) Revert(id uint32, off, n int64, generation uint64) error {
	return s.do(func(r *Replica) error {
		if err := r.check(off, n); err != nil {
			return err
		}
		v, err := r.files.LastView(id)
		if err != nil {
			return err
		}
		if err := r.checkSpace(n); err != nil {
			return err
		}
		return r.classifyError(fmt.Sprintf("revert %d bytes at %d to snapshot %d", n, off, id), r.files.Revert(v, off, n, generation))
	})
}

// Resize grows the volume. The new space reads as zeros. It is not an error if the volume is
// already large enough.
func (s *Session) Resize(size int64) error {
	r := s.r
	r.maintenance.Lock()
	defer r.maintenance.Unlock()
	return s.doExclusive(func(r *Replica) error {
		if err := checkSize(size); err != nil {
			return err
		}
		return r.classifyError(fmt.Sprintf("grow to %d bytes", size), r.files.Resize(size))
	})
}

// openSnapshot opens one of r's snapshots so that a clone's replica can use it as its base. A disk
// failure after the snapshot was taken does not affect the data that was flushed with the snapshot.
func (r *Replica) openSnapshot(id uint32) (*layer.View, error) {
	if r.files.Lost() {
		return nil, fmt.Errorf("snapshot %d: %w", id, ErrFailed)
	}
	return r.files.View(id)
}
