package driver

import (
	"fmt"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// This file maintains the snapshots and bases that replicas hold.

// PlanSnapshots implements Driver. It removes deleted replicas from the snapshot records, and drops
// each snapshot that no replica holds any longer. It also drops each snapshot that is marked for
// removal, once no clone depends on that snapshot.
func (replicaStore) PlanSnapshots(p Pass, v *catalogv1.Volume) []*argonv1.Event {
	var events []*argonv1.Event
	v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s *argonv1.Snapshot) bool {
		if !record.Taken(s) {
			return false
		}
		s.ReplicaIds = slices.DeleteFunc(s.ReplicaIds, func(id uint32) bool { return record.Replica(v, id) == nil })
		lost := len(s.GetReplicaIds()) == 0
		if lost {
			events = append(events, loseSnapshot(v, s))
		}
		return lost
	})
	events = append(events, p.dropRemovedSnapshots(v)...)
	dropUnusedBase(v)
	return events
}

// dropRemovedSnapshots drops the snapshots that are marked for removal and have no clones.
func (p Pass) dropRemovedSnapshots(v *catalogv1.Volume) (events []*argonv1.Event) {
	v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s *argonv1.Snapshot) bool {
		unused := record.Taken(s) && s.GetRemoving() && len(lineage.Clones(p.State, v.GetMeta().GetId(), s.GetId())) == 0
		if unused {
			events = append(events, record.VolumeEvent(v, argonv1.Severity_SEVERITY_INFO, "snapshot-removed",
				fmt.Sprintf("snapshot %s removed: no volume depends on it", s.GetName())))
		}
		return unused
	})
	return events
}

// loseSnapshot handles a snapshot that was lost because its last replica is gone. It cancels any
// pending rollback to the snapshot, and returns an event that reports the loss.
func loseSnapshot(v *catalogv1.Volume, s *argonv1.Snapshot) *argonv1.Event {
	message := fmt.Sprintf("snapshot %s lost: all replicas that held it are gone", s.GetName())
	if v.GetRollbackTo() == s.GetId() {
		v.RollbackTo = 0
		message += "; the pending rollback to it was canceled and the volume keeps its current data"
	}
	return record.VolumeEvent(v, argonv1.Severity_SEVERITY_ERROR, "snapshot-lost", message)
}

// hasDependents reports whether a replica must be kept even if its volume does not need it. That is
// the case if a clone's replica on the same server reads from this replica, or if this replica
// holds the only copy of a snapshot.
func (p Pass) hasDependents(v *catalogv1.Volume, r *argonv1.Replica) bool {
	if lineage.ParentNeeded(p.State, v.GetMeta().GetId(), r) {
		return true
	}
	return slices.ContainsFunc(v.GetSnapshots(), func(s *argonv1.Snapshot) bool {
		if !slices.Contains(s.GetReplicaIds(), r.GetId()) {
			return false
		}
		return !slices.ContainsFunc(v.GetReplicas(), func(o *argonv1.Replica) bool {
			return o.GetId() != r.GetId() && !record.BeingRemoved(o) && slices.Contains(s.GetReplicaIds(), o.GetId())
		})
	})
}

// dropUnusedBase removes a clone's reference to its base (an image or snapshot) once no replica
// reads from the base. If the volume has never been attached (epoch 0), dropUnusedBase also
// advances the volume to epoch 1. This is needed because a new replica at epoch 0 is created from
// the base and is assumed to be in sync. Without a base, that assumption would be wrong. From epoch
// 1 on, a new replica is resynced instead.
func dropUnusedBase(v *catalogv1.Volume) {
	if !baseUnused(v) {
		return
	}
	v.Base = nil
	if v.GetEpoch() == 0 {
		v.Epoch, v.Clean = 1, true
	}
}

func baseUnused(v *catalogv1.Volume) bool {
	return v.GetBase() != nil && record.AnyInSync(v) && !slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		return record.CreatedFromBase(v, r) || r.GetBased() && !record.BeingRemoved(r)
	})
}
