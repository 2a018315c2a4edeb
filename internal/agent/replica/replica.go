package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	device "github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// replicaStep is the next action for a replica on this server.
type replicaStep uint8

const (
	keep replicaStep = iota
	// fetchImage requests a copy of the replica's base image.
	fetchImage
	createReplica
	// markReplicaMissing takes a replica out of the in-sync set because its data is missing.
	markReplicaMissing
	// updateReplicaReason sets or clears record.ReasonMissing.
	updateReplicaReason
	removeReplica
	// deferReplicaRemoval postpones the deletion of a replica whose disk is unusable.
	deferReplicaRemoval
)

func (s replicaStep) String() string {
	return [...]string{"keep", "fetch image", "create", "mark missing", "update reason", "remove", "leave"}[s]
}

// observedReplica is the local state of a replica and of its base.
type observedReplica struct {
	// exists is set if the replica is stored on this server.
	exists bool
	// spare is set if the volume is detached and another in-sync replica can be read.
	spare bool
	// bad is set if the replica's disk is unusable.
	bad bool
	// pinned is set if the removal of the replica should wait for an export.
	pinned bool
	// baseRecorded is set if the volume's base has a catalog record. hasBase is set if the base is
	// also stored on this server. fetchable is set if the base is being fetched or can be fetched
	// from another server.
	baseRecorded, hasBase, fetchable bool
}

// nextForReplica returns a replica's next step. The boolean result is true if the new replica
// shares no data with the other replicas. The primary must then resync it in full.
//
// A base image is fetched before the replica is created. A replica that starts from the base lacks
// only the writes made since the volume was first attached.
//
// A new replica starts empty in two cases. In the first, the base is a snapshot of another volume
// and is not stored on this server. Snapshots are never fetched. In the second, the volume is in
// use and its base image is unavailable.
func nextForReplica(v *catalogv1.Volume, r *argonv1.Replica, seen observedReplica) (step replicaStep, behind bool) {
	fresh, base := record.Unwritten(v), record.ReplicaBase(v)
	removing := record.BeingRemoved(r)
	switch {
	case removing && seen.bad:
		return deferReplicaRemoval, false
	case removing && seen.pinned && !v.GetRemoving():
		return keep, false
	case removing:
		return removeReplica, false
	case seen.bad:
		return keep, false // the controller places another replica elsewhere
	}
	switch r.GetState() {
	case argonv1.ReplicaState_REPLICA_STATE_CREATING:
		switch {
		case base == nil:
			return createReplica, !fresh
		case !record.CreatedFromBase(v, r):
			return createReplica, true
		case seen.hasBase:
			return createReplica, false
		case base.GetImageId() == "":
			return createReplica, true
		case !fresh && !seen.fetchable:
			return createReplica, true
		case !seen.baseRecorded:
			return keep, false // the base was deleted, and the controller can see that too
		}
		return fetchImage, false
	case argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC:
		if !seen.exists {
			return createReplica, true // its disk was replaced
		}
	case argonv1.ReplicaState_REPLICA_STATE_IN_SYNC:
		// Report the missing replica now. A primary would also detect the loss, but only when the
		// volume is next attached. Until then, the volume would appear to have more redundancy than
		// it does.
		if !seen.exists && seen.spare {
			return markReplicaMissing, false
		}
		if record.Missing(r) == seen.exists {
			return updateReplicaReason, false
		}
	}
	return keep, false
}

func (p *Pass) planReplicas() {
	rc := p.rc
	disks := sync.OnceValue(func() *placement.Disks { return placement.DisksOf(p.plan.State, p.own, rc.disk.usage) })
	for v, r := range placement.ReplicasOn(p.plan.State, rc.ServerID) {
		_ = p.plan.Object(catalog.KindVolume, v.GetMeta().GetId(), func() { p.planReplica(v, r, disks) })
	}
}

func (p *Pass) planReplica(v *catalogv1.Volume, r *argonv1.Replica, disks func() *placement.Disks) {
	if v.GetRecovery() != nil && !v.GetRemoving() {
		return
	}
	rc := p.rc
	seen := p.observeBase(v, r)
	seen.bad = record.OnBadDisk(p.own, r)
	seen.exists = slices.Contains(rc.replicas[v.GetMeta().GetId()], r.GetId())
	if record.AwaitsDisk(r) && len(p.own.GetDisks()) > 1 {
		p.planDiskChoice(disks(), v, r, seen.exists)
		return
	}
	seen.spare = v.GetAttachment() == nil && driver.HasSpare(p.plan.State, v, r)
	seen.pinned = record.BeingRemoved(r) && !seen.bad && p.pinned(v, r)
	step, behind := nextForReplica(v, r, seen)
	p.addReplica(step, v, r, behind)
}

// maxPinTime is how long exports can delay the removal of a replica, and so the evacuation of its disk.
const maxPinTime = 6 * time.Hour

// pinned reports whether an export is reading a surplus replica, and may still delay its removal.
func (p *Pass) pinned(v *catalogv1.Volume, r *argonv1.Replica) bool {
	info, err := p.rc.storage.Inspect(v.GetMeta().GetId(), r.GetId())
	return err == nil && info.Pinned && p.plan.Now.Sub(r.GetSince().AsTime()) < maxPinTime
}

func replicaJob(v *catalogv1.Volume, r *argonv1.Replica) string {
	return fmt.Sprintf("replica/%s/%d", v.GetMeta().GetId(), r.GetId())
}

// observeBase checks whether a volume's base is stored on this server.
func (p *Pass) observeBase(v *catalogv1.Volume, r *argonv1.Replica) observedReplica {
	rc, base := p.rc, v.GetBase()
	if id := base.GetImageId(); id != "" {
		image := p.plan.State.Images.Get(id)
		return observedReplica{baseRecorded: image != nil, hasBase: p.images.Has(id), fetchable: p.images.Fetchable(image)}
	}
	parent := p.plan.State.Volumes.Get(base.GetVolumeId())
	snapshot := record.Snapshot(parent, base.GetSnapshotId())
	return observedReplica{
		baseRecorded: snapshot != nil,
		hasBase:      lineage.HasParent(p.plan.State, v, rc.ServerID, record.DiskOf(r)),
	}
}

func (p *Pass) addReplica(step replicaStep, v *catalogv1.Volume, r *argonv1.Replica, behind bool) {
	rc := p.rc
	j, key := reconcile.Job{Step: step.String()}, replicaJob(v, r)
	switch step {
	case keep:
		return
	case fetchImage:
		j.Run = func(ctx context.Context) error { return rc.images.Request(ctx, v.GetBase().GetImageId()) }
	case createReplica:
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.createReplica(ctx, v, r, behind) }
	case markReplicaMissing:
		j.Run = func(ctx context.Context) error { return rc.markMissing(ctx, v, r) }
	case updateReplicaReason:
		j.Run = func(ctx context.Context) error { return rc.toggleMissing(ctx, v, r) }
	case removeReplica:
		j.Run = func(ctx context.Context) error { return rc.removeReplica(ctx, v, r.GetId()) }
	case deferReplicaRemoval:
		// Use a separate key, because an earlier job for this replica may be hanging.
		key = "leave/" + key
		j.Run = func(ctx context.Context) error { return rc.deferRemoval(ctx, v, r) }
	}
	p.plan.Add(key, j)
}

func (rc *Reconciler) createReplica(ctx context.Context, v *catalogv1.Volume, r *argonv1.Replica, behind bool) error {
	volumeID, replicaID := v.GetMeta().GetId(), r.GetId()
	req := device.ReplicaSpec{
		Store: driver.ReplicaEngine(v), VolumeID: volumeID, ReplicaID: replicaID, Disk: record.DiskOf(r),
		SizeBytes: v.GetSizeBytes(), Behind: behind,
	}
	if !behind {
		req.Base = record.ReplicaBase(v)
	}
	made, err := rc.storage.Create(req)
	if err != nil {
		err = fmt.Errorf("create replica %d: %w", replicaID, err)
		rc.recordCreateFailure(ctx, v, replicaID, err.Error())
		return err
	}
	rc.ReplicaFound(volumeID, replicaID)
	return rc.recordCreated(ctx, v, req, made)
}

// recordCreated records that a replica was created. The replica is in sync if the volume was never
// attached and the replica has the same initial content as the other replicas. Otherwise the
// replica is out of sync. If the initial content is the same, the replica lacks only the writes
// made since the first attachment. If the initial content differs, the replica lacks all data.
//
// A concurrent first attachment cannot be missed. It increments the volume's epoch, which makes
// this update's compare-and-swap fail.
//
// The update also requires that the volume's record still names the base from which the replica was
// created. This check is needed because a base that no replica needs may be deleted.
func (rc *Reconciler) recordCreated(ctx context.Context, v *catalogv1.Volume, req device.ReplicaSpec, made device.CreateResult) error {
	bounded, cancel := reconcile.WriteContext(ctx, rc.Store)
	defer cancel()
	err := rc.updateReplica(bounded, v, req.ReplicaID, func(v *catalogv1.Volume, r *argonv1.Replica) error {
		if r.GetState() != argonv1.ReplicaState_REPLICA_STATE_CREATING || req.Base != nil && !proto.Equal(req.Base, v.GetBase()) {
			return reconcile.ErrStale
		}
		if record.DiskOf(r) != req.Disk { // a second disk was added during creation
			r.Disk = req.Disk
		}
		r.Incarnation, r.Based, r.EqualBefore, r.Since = made.Incarnation, req.Base != nil, 0, timestamppb.New(rc.Now())
		switch {
		case record.Unwritten(v) && !req.Behind:
			r.State, r.Reason = argonv1.ReplicaState_REPLICA_STATE_IN_SYNC, ""
		case made.EqualBefore > 0:
			r.State, r.Reason = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, "new replica, waiting for an incremental resync"
			r.EqualBefore = made.EqualBefore
		default:
			r.State, r.Reason = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, "new replica, waiting for a full resync"
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("save replica %d in the catalog: %w", req.ReplicaID, err)
	}
	rc.Emit(ctx, record.VolumeEvent(v, argonv1.Severity_SEVERITY_INFO, "replica-created", fmt.Sprintf("replica %d created", req.ReplicaID)))
	return nil
}

// recordCreateFailure records why a replica cannot be created, unless that reason is already
// recorded.
func (rc *Reconciler) recordCreateFailure(ctx context.Context, v *catalogv1.Volume, replicaID uint32, why string) {
	why = fieldlimit.Truncate(why)
	err := rc.updateReplica(ctx, v, replicaID, func(_ *catalogv1.Volume, r *argonv1.Replica) error {
		if r.GetReason() == why {
			return reconcile.ErrStale
		}
		r.Reason = why
		return nil
	})
	switch {
	case errors.Is(err, reconcile.ErrStale):
	case err != nil:
		rc.Log.Warn("failed to record replica creation error", "volume", v.GetMeta().GetName(), "replica", replicaID, "err", err)
	default:
		rc.Emit(ctx, record.VolumeEvent(v, argonv1.Severity_SEVERITY_ERROR, "replica-failed", why))
	}
}

// markMissing records that a replica's data is gone because its disk was replaced or the data is
// corrupt. The same transaction checks that the volume is still detached and that another replica
// is in sync.
func (rc *Reconciler) markMissing(ctx context.Context, v *catalogv1.Volume, missing *argonv1.Replica) error {
	const why = "missing from its server's disk and will be rebuilt"
	bounded, cancel := reconcile.WriteContext(ctx, rc.Store)
	defer cancel()
	err := rc.updateReplica(bounded, v, missing.GetId(), func(v *catalogv1.Volume, r *argonv1.Replica) error {
		other := slices.ContainsFunc(record.InSyncSet(v), func(o *argonv1.Replica) bool { return o != r && !record.Missing(o) })
		if !record.InSync(r) || r.GetIncarnation() != missing.GetIncarnation() || v.GetAttachment() != nil || !other {
			return reconcile.ErrStale
		}
		r.State, r.Reason, r.Since = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, why, timestamppb.New(rc.Now())
		return nil
	})
	if err != nil {
		return fmt.Errorf("mark replica %d as missing in the catalog: %w", missing.GetId(), err)
	}
	rc.Emit(ctx, record.VolumeEvent(v, argonv1.Severity_SEVERITY_WARNING, "replica-missing",
		fmt.Sprintf("replica %d: %s", missing.GetId(), why)))
	return nil
}

// toggleMissing records that a replica that must stay in the in-sync set has gone missing, or has returned.
func (rc *Reconciler) toggleMissing(ctx context.Context, v *catalogv1.Volume, was *argonv1.Replica) error {
	bounded, cancel := reconcile.WriteContext(ctx, rc.Store)
	defer cancel()
	err := rc.updateReplica(bounded, v, was.GetId(), func(_ *catalogv1.Volume, r *argonv1.Replica) error {
		if !proto.Equal(r, was) {
			return reconcile.ErrStale
		}
		if r.Reason = ""; !record.Missing(was) {
			r.Reason = record.ReasonMissing
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("record whether replica %d is missing: %w", was.GetId(), err)
	}
	return nil
}

func (rc *Reconciler) removeReplica(ctx context.Context, v *catalogv1.Volume, replicaID uint32) error {
	volumeID := v.GetMeta().GetId()
	if err := rc.storage.Remove(volumeID, replicaID); err != nil {
		return fmt.Errorf("delete replica %d: %w", replicaID, err)
	}
	rc.mu.Lock()
	rc.replicas[volumeID] = slices.DeleteFunc(rc.replicas[volumeID], func(id uint32) bool { return id == replicaID })
	rc.mu.Unlock()
	return rc.removeFromRecord(ctx, v, replicaID)
}

// removeFromRecord removes a replica from the volume's record.
func (rc *Reconciler) removeFromRecord(ctx context.Context, v *catalogv1.Volume, replicaID uint32) error {
	err := rc.updateReplica(ctx, v, replicaID, func(v *catalogv1.Volume, r *argonv1.Replica) error {
		if !record.BeingRemoved(r) {
			return reconcile.ErrStale
		}
		v.Replicas = slices.DeleteFunc(v.Replicas, func(o *argonv1.Replica) bool { return o == r })
		return nil
	})
	if err != nil {
		return fmt.Errorf("remove deleted replica %d from the volume record: %w", replicaID, err)
	}
	return nil
}

// updateReplica changes this server's replica in the volume's record.
func (rc *Reconciler) updateReplica(
	ctx context.Context, v *catalogv1.Volume, replicaID uint32, change func(*catalogv1.Volume, *argonv1.Replica) error,
) error {
	_, err := rc.Store.Volumes.Update(ctx, v.GetMeta().GetId(), func(v *catalogv1.Volume) error {
		for _, r := range v.GetReplicas() {
			if r.GetId() == replicaID && r.GetServerId() == rc.ServerID {
				return change(v, r)
			}
		}
		return reconcile.ErrStale
	})
	if errors.Is(err, catalog.ErrNotFound) {
		return reconcile.ErrStale
	}
	return err
}
