package replica

import (
	"fmt"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// withContent calls use with a snapshot or, if snapshot is 0, with the volume. It first checks the range.
func (s *Session) withContent(snapshot uint32, off, n int64, use func(*Replica, layer.Content) error) error {
	return s.do(func(r *Replica) error {
		if err := r.check(off, n); err != nil {
			return err
		}
		if snapshot == 0 {
			return use(r, r.files)
		}
		v, err := r.files.LastView(snapshot)
		if err != nil {
			return err
		}
		return use(r, v)
	})
}

// Sums verifies a range of a snapshot or, if snapshot is 0, of the volume. It stores one hash per region in out. The
// range must start with a region, and must not be written concurrently.
func (s *Session) Sums(snapshot uint32, off, n int64, out []wire.Sum) error {
	return s.withContent(snapshot, off, n, func(r *Replica, c layer.Content) (err error) {
		size := s.grain()
		if off%size != 0 || int64(len(out))*size < n {
			return fmt.Errorf("%d bytes at offset %d are not %d regions of %d bytes: %w", n, off, len(out), size, volume.ErrRange)
		}
		if snapshot == 0 && off == 0 {
			r.files.BeginScrub()
		}
		for at := int64(0); at < n && err == nil; at += size {
			out[at/size], err = r.files.Sum(c, off+at, min(size, n-at))
		}
		return r.noteReadError(err)
	})
}

// Salvage reads from a snapshot or, if snapshot is 0, from the volume. Damaged sectors read as the wire.Marker.
func (s *Session) Salvage(snapshot uint32, p []byte, off int64) error {
	return s.withContent(snapshot, off, int64(len(p)), func(r *Replica, c layer.Content) error {
		return r.noteReadError(r.files.Salvage(c, p, off))
	})
}

// Repair applies layer.Files.Repair to a snapshot or, if snapshot is 0, to the volume. Intact data never changes, so a
// hostile primary cannot use a repair to alter what the clones of a snapshot read.
func (s *Session) Repair(snapshot uint32, p []byte, off int64, ifRecorded bool) error {
	s.r.maintenance.Lock()
	defer s.r.maintenance.Unlock()
	return s.withContent(snapshot, off, int64(len(p)), func(r *Replica, c layer.Content) error {
		if err := r.checkSpace(int64(len(p))); err != nil {
			return err
		}
		r.syncing.Lock() // The repair's sync must not hide a writeback error from a flush.
		defer r.syncing.Unlock()
		return r.classifyError("repair", r.files.Repair(c, off, p, ifRecorded))
	})
}

// NeedsScrub reports whether the replica has found damage that only a scrub would repair.
func (r *Replica) NeedsScrub() bool { return r.files.NeedsScrub() }

// Unverified reports whether Recompute has work to do.
func (r *Replica) Unverified() bool {
	return r.health(wire.Good) != wire.Failed && r.files.Unverified()
}

// Recompute computes a bounded number of the checksums that are missing after an upgrade or a power failure. more
// reports whether work remains.
func (r *Replica) Recompute() (more bool, err error) {
	err = r.maintain(func() error {
		r.ops.RLock()
		defer r.ops.RUnlock()
		if err := r.checkSpace(pageSize); err != nil {
			return err
		}
		if err := r.files.Recompute(); err != nil || r.files.Unverified() {
			return err
		}
		return r.checkpoint()
	})
	return r.Unverified(), err
}

// checkpoint is like sync, and also makes the checksums durable.
func (r *Replica) checkpoint() error { return r.failOn(r.files.Checkpoint(r.sync)) }
