package rbd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
)

// This file rebuilds a volume's record from its image after a recovery of the catalog (D3).

// rebuild ends a volume's recovery. Until then the volume cannot be attached, so the image does not change.
func (s *Store) rebuild(ctx context.Context, v *catalogv1.Volume, described *argonv1.RbdImage) error {
	i, err := s.image(ctx, described)
	if err != nil {
		return err
	}
	info, err := i.info(ctx)
	if errors.Is(err, syscall.ENOENT) {
		return errors.New("it does not exist: the volume was removed or moved to another store after the catalog was saved")
	}
	if err != nil {
		return err
	}
	snapshots, err := i.snapshotSizes(ctx)
	if err != nil {
		return err
	}
	var notes []string
	_, err = s.Catalog.UpdateVolume(ctx, v.GetMeta().GetId(), func(next *catalogv1.Volume) error {
		if next.GetRecovery() != nil && record.RBDImage(next).GetName() == described.GetName() {
			notes = rebuildRecord(next, info, snapshots, time.Now())
		}
		return nil
	})
	if err == nil && len(notes) > 0 {
		s.Log.Warn("rebuilt volume record from its RBD image", "volume", v.GetMeta().GetName(), "changes", notes)
	}
	return err
}

// snapshotSizes returns the sizes of the snapshots that Argon has taken, by generation.
func (i image) snapshotSizes(ctx context.Context) (map[uint64]uint64, error) {
	var snapshots []struct {
		Name string
		Size uint64
	}
	err := i.query(ctx, &snapshots, "snap", "ls")
	sizes := map[uint64]uint64{}
	for _, s := range snapshots {
		generation, _ := strconv.ParseUint(strings.TrimPrefix(s.Name, snapshotPrefix), 10, 64)
		if i.at(generation).snapshot == s.Name {
			sizes[generation] = s.Size
		}
	}
	return sizes, err
}

// rebuildRecord makes a record describe its image, and returns the changes that the operator should know.
func rebuildRecord(v *catalogv1.Volume, info imageInfo, snapshots map[uint64]uint64, now time.Time) (notes []string) {
	image, saved := record.RBDImage(v), v.GetRecovery().GetGeneration()
	v.Recovery = nil
	if info.Size > v.GetSizeBytes() {
		v.SizeBytes = info.Size
		notes = append(notes, fmt.Sprintf("the size is %d bytes", info.Size))
	}
	if info.Parent == nil {
		v.Base, image.BaseImageId = nil, ""
	}
	v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s *argonv1.Snapshot) bool {
		size, exists := snapshots[s.GetGeneration()]
		if !exists {
			notes = append(notes, fmt.Sprintf("snapshot %s does not exist", s.GetName()))
		}
		s.State, s.SizeBytes = argonv1.SnapshotState_SNAPSHOT_STATE_READY, size
		return !exists
	})
	image.SnapshotGenerations = slices.Sorted(maps.Keys(snapshots))
	for _, generation := range image.GetSnapshotGenerations() {
		if generation <= saved { // The record has this snapshot, or has deleted it.
			continue
		}
		v.NextSnapshotId = max(v.GetNextSnapshotId(), 1)
		s := volume.RecoveredSnapshot(v, v.GetNextSnapshotId(), now)
		s.State, s.Generation, s.SizeBytes = argonv1.SnapshotState_SNAPSHOT_STATE_READY, generation, snapshots[generation]
		v.Snapshots = append(v.Snapshots, s)
		v.NextSnapshotId++
		notes = append(notes, fmt.Sprintf("snapshot %s was found", s.GetName()))
	}
	return notes
}
