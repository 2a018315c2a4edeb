package sim

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// This file simulates operator requests (snapshots, rollbacks, resizes, scrubs and replica
// retirement) and the agents' handling of them.

const (
	// maxSectors is the maximum size that a volume grows to.
	maxSectors = sectors + 16
	// maxSnapshots is the maximum number of snapshots of a volume.
	maxSnapshots = 4
	// The operators constant is a fake primary number. The consistency checker attributes every
	// operation to a numbered primary, so an operator's actions are attributed to this number.
	operators = 0
)

// savedSnapshot holds a snapshot's contents at the time it became ready.
type savedSnapshot struct {
	content    []byte // nil if no replica could be read
	read       opID
	generation uint64
}

// randomRequest issues one random operator request and schedules the next.
func (w *world) randomRequest() {
	if w.quiet {
		return
	}
	v := w.catalog.volume
	switch p := w.rng.Float64(); {
	case p < 0.45 && len(v.GetSnapshots()) < maxSnapshots:
		w.requestSnapshot()
	case p < 0.65 && len(v.GetSnapshots()) > 0:
		w.deleteSnapshot(v.GetSnapshots()[w.rng.IntN(len(v.GetSnapshots()))].GetId())
	case p < 0.75:
		w.requestRollback()
	case p < 0.85 && v.GetSizeBytes() < maxSectors*volume.SectorSize:
		w.change("resize requested", func(v *catalogv1.Volume) {
			// Never lower the desired size, because a replica may already have grown to it.
			v.DesiredSizeBytes = max(v.GetDesiredSizeBytes(), v.GetSizeBytes()+uint64(1+w.rng.IntN(6))*volume.SectorSize)
			v.DesiredSizeBytes = min(v.DesiredSizeBytes, maxSectors*volume.SectorSize)
		})
	default:
		w.change("scrub requested", func(v *catalogv1.Volume) {
			if v.Scrub == nil {
				v.Scrub = &argonv1.Scrub{}
			}
			v.Scrub.Requested++
		})
	}
	w.after(w.between(100*time.Millisecond, 4*time.Second), w.randomRequest)
}

// change traces an operator request and applies it to the volume record immediately, as an API
// handler would.
func (w *world) change(what string, change func(*catalogv1.Volume)) {
	w.trace("%s", what)
	w.catalog.alter(change)
}

// requestRetirement asks a replica to leave the in-sync set, and cancels the request after a while.
// The primary keeps the replica in the set if no other replica could take its place.
func (w *world) requestRetirement() {
	if w.quiet {
		return
	}
	replicas := w.catalog.volume.GetReplicas()
	id := replicas[w.rng.IntN(len(replicas))].GetId()
	retire := func(yes bool) func(*catalogv1.Volume) {
		return func(v *catalogv1.Volume) {
			v.DesiredReplicas = uint32(len(v.GetReplicas()))
			for _, r := range v.GetReplicas() {
				if r.Retiring = yes && r.GetId() == id; r.GetRetiring() {
					v.DesiredReplicas = max(1, v.GetDesiredReplicas()-1)
				}
			}
		}
	}
	w.change("replica retirement requested", retire(true))
	w.after(w.between(50*time.Millisecond, 4*time.Second), func() {
		w.change("cancel replica retirement", retire(false))
		w.after(w.between(100*time.Millisecond, 4*time.Second), w.requestRetirement)
	})
}

func (w *world) requestSnapshot() {
	id := max(w.catalog.volume.GetNextSnapshotId(), 1)
	w.kept[id] = &savedSnapshot{read: w.checker.Read(operators, 0, maxSectors)}
	w.change("snapshot requested", func(v *catalogv1.Volume) {
		v.NextSnapshotId = id + 1
		v.Snapshots = append(v.Snapshots, &argonv1.Snapshot{Id: id, State: argonv1.SnapshotState_SNAPSHOT_STATE_CREATING})
	})
}

func (w *world) deleteSnapshot(id uint32) {
	if w.catalog.volume.GetRollbackTo() == id {
		return
	}
	w.change("snapshot deleted", func(v *catalogv1.Volume) {
		v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s *argonv1.Snapshot) bool { return s.GetId() == id })
	})
}

// requestRollback detaches the volume, and requests a rollback once the volume is unused.
func (w *world) requestRollback() {
	w.detach()
	w.after(w.between(10*time.Millisecond, time.Second), func() {
		v := w.catalog.volume
		if w.quiet || v.GetAttachment() != nil || v.GetRollbackTo() != 0 || w.violation != nil {
			return
		}
		for _, s := range v.GetSnapshots() {
			if k := w.kept[s.GetId()]; s.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_READY && k.content != nil {
				w.rollBackTo(s.GetId(), k.content)
				return
			}
		}
	})
}

// rollBackTo requests a rollback and records it in the checker as a write of the snapshot's
// contents to every sector.
func (w *world) rollBackTo(id uint32, content []byte) {
	for i := range maxSectors {
		v := value(0)
		if off := i * volume.SectorSize; off < len(content) {
			v, _ = valueOf(content[off : off+volume.SectorSize])
		}
		w.rollback = append(w.rollback, w.checker.Write(operators, i, 1, v, true))
	}
	w.change("rollback requested", func(v *catalogv1.Volume) { v.RollbackTo = id })
}

// onVolumeChange updates the checker and the statistics after the volume record has changed.
func (w *world) onVolumeChange(before, after *catalogv1.Volume) {
	if before.GetRollbackTo() != 0 && after.GetRollbackTo() == 0 {
		w.trace("rollback complete")
		for _, id := range w.rollback {
			w.checker.Answered(id, nil)
		}
		w.rollback = nil
		w.stats.Rollbacks++
	}
	if after.GetScrub().GetFinished() > before.GetScrub().GetFinished() {
		w.stats.Scrubs++
		if s := after.GetScrub(); s.GetRepaired()+s.GetUnresolved() > 0 && !w.corruptionInjected {
			w.fail("scrub found a mismatch although no corruption was injected: %v", s)
		}
	}
	if after.GetSizeBytes() > before.GetSizeBytes() {
		w.stats.Grown++
	}
	for i, r := range after.GetReplicas() {
		in := argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
		if r.GetRetiring() && r.GetState() != in && before.GetReplicas()[i].GetState() == in {
			w.stats.Retired++
		}
	}
	for _, s := range after.GetSnapshots() {
		ready := argonv1.SnapshotState_SNAPSHOT_STATE_READY
		if s.GetState() == ready && !slices.ContainsFunc(before.GetSnapshots(), func(b *argonv1.Snapshot) bool {
			return b.GetId() == s.GetId() && b.GetState() == ready
		}) {
			w.ready(s)
		}
	}
}

// ready checks a snapshot as soon as the snapshot becomes ready. The snapshot must equal the
// volume's contents at some instant after the snapshot was requested. It must never change
// afterwards.
func (w *world) ready(s *argonv1.Snapshot) {
	w.stats.Snapshots++
	k := w.kept[s.GetId()]
	w.trace("snapshot %d is ready in generation %d", s.GetId(), s.GetGeneration())
	w.compareSnapshot(s)
	if k.content == nil {
		return
	}
	got := make([]value, maxSectors)
	for i := range len(k.content) / volume.SectorSize {
		v, err := valueOf(k.content[i*volume.SectorSize : (i+1)*volume.SectorSize])
		if err != nil {
			w.fail("snapshot %d: %w", s.GetId(), err)
			return
		}
		got[i] = v
	}
	w.checker.Answered(k.read, got)
	if w.chance(0.1) && !w.quiet { // cut the power to a replica, to expose snapshot data that is not yet durable
		srv := w.servers[s.GetReplicaIds()[w.rng.IntN(len(s.GetReplicaIds()))]-1]
		w.after(w.between(0, 5*time.Millisecond), func() { srv.crash(true) })
	}
}

// compareSnapshot checks that every replica with the snapshot still has the same, unchanged
// contents.
func (w *world) compareSnapshot(s *argonv1.Snapshot) {
	k := w.kept[s.GetId()]
	for _, id := range s.GetReplicaIds() {
		srv := w.servers[id-1]
		if !srv.up || srv.diskBroken {
			continue
		}
		b, err := srv.snapshot(s.GetId(), s.GetSizeBytes())
		if srv.excused(err) {
			continue
		}
		if err != nil {
			w.fail("read snapshot %d on %s: %w", s.GetId(), srv.name, err)
			return
		}
		if k.content == nil {
			k.content, k.generation = b, s.GetGeneration()
		}
		if i := firstDifference(k.content, b); i >= 0 || len(b) != len(k.content) {
			w.fail("snapshot %d on %s has changed: sector %d differs", s.GetId(), srv.name, i/volume.SectorSize)
			return
		}
		if err := w.checkStamps(srv, s.GetId()); err != nil {
			w.fail("snapshot %d on %s: %w", s.GetId(), srv.name, err)
		}
	}
}

// checkStamps checks what an incremental backup relies on: a replica reports every region in which a
// snapshot differs from an earlier one, even a deleted one, and every region that is not all zeros.
func (w *world) checkStamps(srv *server, id uint32) error {
	view, err := srv.openSnapshot(id)
	if err != nil {
		return err
	}
	defer view.Close()
	content := w.kept[id].content
	size := int64(len(content))
	for earlier := range id {
		bits, old := make([]byte, size/grain/8+1), make([]byte, size)
		if k := w.kept[earlier]; k == nil || k.content == nil {
			err = view.HasData(0, size, grain, bits)
		} else {
			copy(old, k.content)
			err = view.Changed(k.generation, 0, size, grain, bits)
		}
		for r := range volume.SplitRanges([]volume.Range{{End: size}}, grain) {
			if i := r.Start / grain; err != nil || bits[i/8]&(1<<(i%8)) == 0 && !bytes.Equal(old[r.Start:r.End], content[r.Start:r.End]) {
				return cmp.Or(err, fmt.Errorf("region %d has changed since snapshot %d, but is not reported", i, earlier))
			}
		}
	}
	return nil
}

func (s *server) openSnapshot(id uint32) (*layer.View, error) {
	r, err := s.store.Get(volumeID, uint32(s.number))
	if err != nil {
		return nil, err
	}
	return r.OpenSnapshot(id)
}

// snapshot returns the contents of a snapshot on the server.
func (s *server) snapshot(id uint32, size uint64) ([]byte, error) {
	view, err := s.openSnapshot(id)
	if err != nil {
		return nil, err
	}
	b := make([]byte, size)
	return b, errors.Join(view.ReadAt(b, 0), view.Close())
}

// maintenance periodically simulates the agent's work on a server's replica: it drops the snapshots
// that the agent knows to be deleted, and reclaims their space.
func (w *world) maintenance(s *server) {
	w.after(w.between(20*time.Millisecond, 500*time.Millisecond), func() {
		if s.up && s.view != nil && !w.uncompacted {
			// Ignore disk failures here, because the primary is responsible for detecting them.
			err := errors.Join(s.compact(), s.flatten(), s.recompute())
			if err != nil && !s.dead && !s.excused(err) && !errors.Is(err, volume.ErrNoSpace) && !errors.Is(err, replica.ErrFailed) {
				w.fail("%s: reclaim space: %w", s.name, err)
			}
		}
		w.maintenance(s)
	})
}

func (s *server) compact() error {
	r, err := s.store.Get(volumeID, uint32(s.number))
	if err != nil {
		return err
	}
	for _, here := range r.Snapshots() {
		wanted := slices.ContainsFunc(s.view.GetSnapshots(), func(x *argonv1.Snapshot) bool { return x.GetId() == here.ID })
		if !wanted && here.ID < s.view.GetNextSnapshotId() {
			s.w.trace("%s drops snapshot %d", s.name, here.ID)
			if err := r.Forget(here.ID); err != nil {
				return err
			}
		}
	}
	_, err = r.Compact(context.Background())
	return err
}

// requestsDone reports whether all operator requests are complete.
func requestsDone(v *catalogv1.Volume) bool {
	return v.GetRollbackTo() == 0 && v.GetDesiredSizeBytes() <= v.GetSizeBytes() &&
		v.GetScrub().GetRequested() == v.GetScrub().GetFinished() &&
		!slices.ContainsFunc(v.GetSnapshots(), func(s *argonv1.Snapshot) bool {
			return s.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_CREATING
		})
}

func firstDifference(a, b []byte) int {
	if bytes.Equal(a, b) {
		return -1
	}
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return i
		}
	}
	return min(len(a), len(b))
}
