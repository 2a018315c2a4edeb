package replica

import (
	"fmt"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Sums computes the checksum of each region in a range and stores the checksums in the "out" slice.
// The range must consist of whole regions, except that the volume's last region may be short.
//
// Sums also saves a region's checksum on disk if the region has no valid saved checksum and was
// last written before the given generation. All writes of earlier generations must be durable, and
// the range must not be written concurrently.
func (s *Session) Sums(off, n int64, generation uint64, out []wire.Sum) error {
	return s.do(func(r *Replica) error {
		first, regions, err := r.regions(off, n, r.files.Size())
		if err != nil {
			return err
		}
		return r.noteReadError(fillSums(out, regions, func(i int) (wire.Sum, error) { return r.files.Sum(first+i, generation) }))
	})
}

// SnapshotSums is like Sums for a snapshot, which must be durable. Missing checksums are stored.
func (s *Session) SnapshotSums(id uint32, off, n int64, out []wire.Sum) error {
	return s.do(func(r *Replica) error {
		v, first, regions, err := r.snapshotRegions(id, off, n)
		if err != nil {
			return err
		}
		size := int64(r.files.Superblock().RegionSize)
		return r.noteReadError(fillSums(out, regions, func(i int) (wire.Sum, error) {
			return r.files.SnapshotSum(v, first+i, min(size, n-int64(i)*size))
		}))
	})
}

func fillSums(out []wire.Sum, regions int, sum func(i int) (wire.Sum, error)) (err error) {
	if len(out) < regions {
		return fmt.Errorf("buffer holds %d checksums, need %d: %w", len(out), regions, volume.ErrRange)
	}
	for i := range regions {
		if out[i], err = sum(i); err != nil {
			return err
		}
	}
	return nil
}

// ReadVerified is like ReadAt for whole regions. It returns volume.ErrDamaged if a region does not
// match its stored checksum.
func (s *Session) ReadVerified(p []byte, off int64) error {
	return s.do(func(r *Replica) error {
		first, regions, err := r.regions(off, int64(len(p)), r.files.Size())
		if err != nil {
			return err
		}
		if err := r.noteReadError(r.files.ReadAt(p, off)); err != nil {
			return fmt.Errorf("read %d bytes at %d: %w", len(p), off, err)
		}
		size := int64(r.files.Superblock().RegionSize)
		for i := range regions {
			at := int64(i) * size
			ok, err := r.files.Verify(first+i, p[at:min(at+size, int64(len(p)))])
			if err != nil {
				return err
			}
			if !ok {
				return fmt.Errorf("region %d at offset %d: %w", first+i, off+at, volume.ErrDamaged)
			}
		}
		return nil
	})
}

// ReadSnapshotVerified is like ReadVerified for a snapshot.
func (s *Session) ReadSnapshotVerified(id uint32, p []byte, off int64) error {
	return s.do(func(r *Replica) error {
		v, _, _, err := r.snapshotRegions(id, off, int64(len(p)))
		if err == nil {
			err = r.noteReadError(v.ReadVerified(p, off))
		}
		if err != nil {
			return fmt.Errorf("read %d bytes at %d of snapshot %d: %w", len(p), off, id, err)
		}
		return nil
	})
}

// Repair durably restores whole regions of a snapshot to their original content, which is given in
// p. It returns volume.ErrDamaged if the damage is in the volume's base or if p cannot be verified.
//
// If the volume has a clone on this server, p must match the checksums that this replica has
// recorded. The check is needed because any snapshot may share blocks with the clone's base, so an
// unverified repair could alter another workload's data.
func (s *Session) Repair(id uint32, p []byte, off int64) error {
	r := s.r
	r.maintenance.Lock()
	defer r.maintenance.Unlock()
	return s.do(func(r *Replica) error {
		v, _, _, err := r.snapshotRegions(id, off, int64(len(p)))
		if err == nil {
			err = r.checkSpace(int64(len(p)))
		}
		if err == nil && r.store.usedAsBase(r.Info().VolumeID, 0) {
			err = v.MatchesRecorded(p, off)
		}
		if err != nil {
			return err
		}
		return r.classifyError(fmt.Sprintf("repair snapshot %d", id), r.files.Repair(v, off, p))
	})
}

// snapshotRegions returns the regions of a snapshot that a range covers. The range may end at the
// snapshot size that the catalog records, even if this replica's copy of the snapshot is larger.
// The copy is larger if the replica had already started to grow when the snapshot was taken.
func (r *Replica) snapshotRegions(id uint32, off, n int64) (v *layer.View, first, count int, err error) {
	if v, err = r.files.LastView(id); err == nil {
		first, count, err = r.regions(off, n, off+n)
	}
	return v, first, count, err
}

// regions returns the regions that a range covers. The last argument is the volume's size in bytes.
func (r *Replica) regions(off, n, of int64) (first, count int, err error) {
	if err := r.check(off, n); err != nil {
		return 0, 0, err
	}
	size, end := int64(r.files.Superblock().RegionSize), off+n
	if off%size != 0 || end > of || end%size != 0 && end != of {
		return 0, 0, fmt.Errorf("%d bytes at offset %d are not aligned to the region size %d: %w", n, off, size, volume.ErrRange)
	}
	return int(off / size), int((n + size - 1) / size), nil
}
