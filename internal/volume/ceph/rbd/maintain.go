package rbd

import (
	"context"
	"errors"
	"fmt"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file implements the work on an image that needs no attachment. A volume's maintenance server
// does it. Two servers may briefly do the same work, which R3 makes harmless.

// Task is a kind of maintenance work on an image.
type Task string

// These are the tasks. TaskNone means that the image matches its record.
const (
	TaskNone    Task = ""
	TaskCreate  Task = "create"
	TaskInspect Task = "inspect"
	TaskPrune   Task = "delete snapshots of"
	TaskFlatten Task = "flatten"
	TaskRemove  Task = "delete"
)

// NextTask returns the work that one of a volume's images needs next.
func NextTask(v *catalogv1.Volume, i *argonv1.RbdImage) Task {
	switch {
	case i.GetState() == record.RBDRemoving:
		return TaskRemove
	case i.GetState() == record.RBDCreating:
		return TaskCreate
	case i == record.RBDImage(v) && v.GetRecovery() != nil:
		return TaskInspect
	case len(unusedSnapshots(v, i)) > 0:
		return TaskPrune
	case i == record.RBDImage(v) && v.GetBase().GetFlattening():
		return TaskFlatten
	}
	return TaskNone
}

// unusedSnapshots returns the generations of the snapshots in Ceph that the volume no longer has. A
// generation never comes back into use.
func unusedSnapshots(v *catalogv1.Volume, i *argonv1.RbdImage) []uint64 {
	return slices.DeleteFunc(slices.Clone(i.GetSnapshotGenerations()), func(generation uint64) bool {
		return slices.ContainsFunc(v.GetSnapshots(), func(s *argonv1.Snapshot) bool { return s.GetGeneration() == generation })
	})
}

// Maintain does the next task for an image, and writes the result or the problem to the volume's record.
func (s *Store) Maintain(ctx context.Context, v *catalogv1.Volume, i *argonv1.RbdImage) error {
	task, problem := NextTask(v, i), ""
	var err error
	if task == TaskInspect {
		err = s.rebuild(ctx, v, i)
	} else {
		err = s.execute(ctx, task, v, i)
	}
	if err != nil {
		err = fmt.Errorf("%s RBD image in store %s: %w", task, i.GetStore(), err)
		if problem = fieldlimit.Truncate(err.Error()); problem == i.GetProblem() || ctx.Err() != nil {
			return err
		}
	}
	_, recordErr := s.Catalog.UpdateVolume(ctx, v.GetMeta().GetId(), func(next *catalogv1.Volume) error {
		if now := findImage(next, i.GetName()); now.GetState() == i.GetState() {
			if now.Problem = problem; err == nil {
				recordTask(task, next, now, unusedSnapshots(v, i))
			}
		}
		return nil
	})
	return errors.Join(err, recordErr)
}

// recordTask applies the result of a completed task to the volume's record.
func recordTask(task Task, v *catalogv1.Volume, i *argonv1.RbdImage, pruned []uint64) {
	switch task {
	case TaskCreate:
		i.State = argonv1.RbdImageState_RBD_IMAGE_STATE_READY
	case TaskPrune:
		i.SnapshotGenerations = slices.DeleteFunc(i.SnapshotGenerations, func(g uint64) bool { return slices.Contains(pruned, g) })
	case TaskFlatten:
		v.Base, i.BaseImageId = nil, ""
	case TaskRemove:
		v.RbdImages = slices.DeleteFunc(v.RbdImages, func(other *argonv1.RbdImage) bool { return other == i })
	}
}

func (s *Store) execute(ctx context.Context, task Task, v *catalogv1.Volume, described *argonv1.RbdImage) error {
	i, err := s.image(ctx, described)
	if err != nil {
		return err
	}
	switch task {
	case TaskCreate:
		return s.create(ctx, i, v, described)
	case TaskPrune:
		for _, generation := range unusedSnapshots(v, described) {
			if err := i.at(generation).removeSnapshot(ctx); err != nil {
				return err
			}
		}
		return nil
	case TaskFlatten:
		err = i.flatten(ctx)
	case TaskRemove:
		if err = i.fence(ctx, described.GetClient()); err == nil {
			err = i.remove(ctx)
		}
	}
	if err != nil || described.GetBaseImageId() == "" {
		return err
	}
	return s.releaseBase(ctx, i, described.GetBaseImageId())
}

// create creates an empty image or a clone. The target of a move is always empty.
func (s *Store) create(ctx context.Context, i image, v *catalogv1.Volume, described *argonv1.RbdImage) (err error) {
	switch base := v.GetBase(); {
	case base == nil || described != record.RBDImage(v):
		err = i.create(ctx, v.GetSizeBytes())
	case base.GetImageId() != "":
		err = s.cloneBase(ctx, i, base.GetImageId())
	default:
		parent := s.View.Volume(base.GetVolumeId())
		snapshot := record.Snapshot(parent, base.GetSnapshotId())
		if snapshot == nil {
			return errors.New("the parent snapshot no longer exists")
		}
		err = i.cloneFrom(ctx, i.sibling(record.RBDImage(parent).GetName()).at(snapshot.GetGeneration()))
	}
	if err != nil {
		return err
	}
	return i.grow(ctx, v.GetSizeBytes())
}
