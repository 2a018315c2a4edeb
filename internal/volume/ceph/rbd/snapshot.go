package rbd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
)

const (
	// rollbackChunk is the unit in which a rollback compares and copies data.
	rollbackChunk = 1 << 20
	// rollbackDepth is the number of chunks that a rollback copies concurrently.
	rollbackDepth = 8
)

// takeSnapshots takes the snapshots that the volume's record requests.
func (a *attachment) takeSnapshots(s *session) error {
	for _, requested := range a.record.GetSnapshots() {
		if record.Taken(requested) {
			continue
		}
		if err := a.takeSnapshot(s, requested); err != nil {
			return fmt.Errorf("take snapshot %s: %w", requested.GetName(), err)
		}
	}
	return nil
}

// takeSnapshot gives each attempt a new generation, and so a new name in Ceph. The late result of an
// earlier attempt can therefore not be mistaken for the snapshot (R3).
func (a *attachment) takeSnapshot(s *session, requested *argonv1.Snapshot) error {
	var generation uint64
	track := func(i *argonv1.RbdImage) {
		if !slices.Contains(i.GetSnapshotGenerations(), generation) {
			i.SnapshotGenerations = append(i.SnapshotGenerations, generation)
		}
	}
	err := a.update(func(v *catalogv1.Volume, i *argonv1.RbdImage) {
		v.Generation++
		generation = v.GetGeneration()
		track(i)
		if snapshot := record.Snapshot(v, requested.GetId()); snapshot != nil {
			snapshot.Generation = generation
		}
	})
	if err != nil {
		return err
	}
	if err := a.freeze(s.image.at(generation), requested); err != nil {
		return err
	}
	return a.update(func(v *catalogv1.Volume, i *argonv1.RbdImage) {
		track(i) // If the request was withdrawn meanwhile, the snapshot must still be deleted.
		if snapshot := record.Snapshot(v, requested.GetId()); snapshot != nil {
			snapshot.State, snapshot.SizeBytes, snapshot.Created = argonv1.SnapshotState_SNAPSHOT_STATE_READY,
				v.GetSizeBytes(), timestamppb.Now()
		}
	})
}

// freeze creates a snapshot in Ceph while the volume, and any other volume of its group, is paused.
func (a *attachment) freeze(snapshot image, requested *argonv1.Snapshot) error {
	defer a.resume()
	if requested.GetGroup() == "" || a.record.GetAttachment().GetMachineId() == "" {
		a.pause()
	} else if err := a.store.Barrier.PauseTogether(a.ctx, requested, a.pause); err != nil {
		return err
	}
	return snapshot.createSnapshot(a.ctx)
}

// rollBack carries out the rollback that the volume's record requests, if any. It writes through the
// gateway instead of running "rbd snap rollback" (R3), which also keeps the volume's size.
func (a *attachment) rollBack(s *session) error {
	to := record.Snapshot(a.record, a.record.GetRollbackTo())
	if to == nil {
		return nil
	}
	a.waiting.Store(new("for the rollback to snapshot " + to.GetName()))
	a.pause()
	defer a.rollbackTotal.Store(0)
	defer a.rollbackDone.Store(0)
	if err := a.restore(s, s.image.at(to.GetGeneration())); err != nil {
		return fmt.Errorf("roll back to snapshot %s: %w", to.GetName(), err)
	}
	return a.update(func(v *catalogv1.Volume, _ *argonv1.RbdImage) {
		if v.GetRollbackTo() == to.GetId() {
			v.RollbackTo = 0
		}
	})
}

// restore makes the image equal to one of its snapshots.
func (a *attachment) restore(s *session, snapshot image) error {
	ranges, err := s.image.changes(a.ctx, snapshot.snapshot)
	if err != nil {
		return err
	}
	source, err := openGateway(a.ctx, a.store.Dir, snapshot)
	if err != nil {
		return err
	}
	defer source.close()
	a.rollbackTotal.Store(volume.TotalLen(ranges))
	chunks := volume.SplitRanges(ranges, rollbackChunk)
	return volume.ForEachRange(a.ctx, chunks, rollbackDepth, func(_ context.Context, chunk volume.Range) error {
		defer a.rollbackDone.Add(chunk.Len())
		data, err := readIfDifferent(source, s.gateway, chunk)
		if data == nil {
			return err
		}
		return s.gateway.do(volume.SparseWrite(chunk.Start, data))
	})
}

// readIfDifferent returns the data of one image in a range, or nil if another image has the same.
func readIfDifferent(from, other *gateway, r volume.Range) ([]byte, error) {
	data, otherData := make([]byte, r.Len()), make([]byte, r.Len())
	if err := errors.Join(from.read(data, r.Start), other.read(otherData, r.Start)); err != nil || bytes.Equal(data, otherData) {
		return nil, err
	}
	return data, nil
}

// Snapshot reads a snapshot for an export. It implements stream.Snapshot.
type Snapshot struct {
	data *gateway
	// openBase returns the gateway to the earlier snapshot of an incremental export, and is otherwise nil.
	// Its first call sets base.
	openBase func() (*gateway, error)
	base     *gateway
	ranges   []volume.Range
}

// OpenSnapshot opens a snapshot of v until ctx is done. If base is not nil, Snapshot.Changed reports the
// changes since that earlier snapshot. The caller must close the result.
func (s *Store) OpenSnapshot(ctx context.Context, v *catalogv1.Volume, snapshot, base *argonv1.Snapshot) (*Snapshot, error) {
	i, err := s.image(ctx, record.RBDImage(v))
	if err != nil {
		return nil, err
	}
	i, opened := i.at(snapshot.GetGeneration()), &Snapshot{}
	if opened.data, err = openGateway(ctx, s.Dir, i); err != nil {
		return nil, err
	}
	if base == nil {
		opened.ranges, err = i.changes(ctx, "")
	} else {
		opened.openBase = sync.OnceValues(func() (_ *gateway, err error) {
			opened.base, err = openGateway(ctx, s.Dir, i.at(base.GetGeneration()))
			return opened.base, err
		})
		opened.ranges, err = i.changes(ctx, i.at(base.GetGeneration()).snapshot)
	}
	if err != nil {
		return nil, errors.Join(err, opened.Close())
	}
	return opened, nil
}

// ReadAt implements stream.Snapshot.
func (s *Snapshot) ReadAt(p []byte, off int64) error { return s.data.read(p, off) }

// Written returns the ranges that were written since the base snapshot. Without a base snapshot, it
// returns the allocated ranges. Unlike Changed, Written reads no data.
func (s *Snapshot) Written() []volume.Range { return s.ranges }

// Changed implements stream.Snapshot for the base that was given to OpenSnapshot. It omits ranges
// that were rewritten with the same data, so that a volume counts as unmodified after a rollback.
func (s *Snapshot) Changed(_ uint64, off, n, grain int64, bits []byte) error {
	for chunk := range volume.SplitRanges([]volume.Range{{Start: off, End: off + n}}, grain) {
		if !volume.Overlaps(s.ranges, chunk) {
			continue
		}
		if s.openBase != nil {
			base, err := s.openBase()
			if err != nil {
				return err
			}
			data, err := readIfDifferent(s.data, base, chunk)
			if err != nil {
				return err
			}
			if data == nil {
				continue
			}
		}
		index := (chunk.Start - off) / grain
		bits[index/8] |= 1 << (index % 8)
	}
	return nil
}

// Close releases the snapshot.
func (s *Snapshot) Close() error {
	if s.base != nil {
		return errors.Join(s.data.close(), s.base.close())
	}
	return s.data.close()
}
