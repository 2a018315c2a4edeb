package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	device "github.com/argon-cluster/argon/internal/volume"
)

// replicaStep is what to do next with a replica on this server.
type replicaStep uint8

const (
	keep replicaStep = iota
	// fetchImage asks for a copy of the image that it is made from.
	fetchImage
	createReplica
	// giveUpReplica takes what does not lie here off the in-sync set.
	giveUpReplica
	removeReplica
	// leaveReplica has one deleted later: its disk can't be used.
	leaveReplica
)

func (s replicaStep) String() string {
	return [...]string{"keep", "fetch image", "create", "give up", "remove", "leave"}[s]
}

// replicaSeen is what is known here of a replica, and of what it could be made
// from.
type replicaSeen struct {
	// exists: it lies here.
	exists bool
	// spare: nobody has the volume attached, and another replica is in sync, on
	// a server that lives.
	spare bool
	// bad: the disk here can't be used.
	bad bool
	// baseRecorded: the volume's base has a record; hasBase: it lies here, too;
	// fetchable: it is on its way here, or can be fetched from another server.
	baseRecorded, hasBase, fetchable bool
}

// nextForReplica names a replica's next step. behind: the new replica has nothing
// in common with the others, and the holder copies all to it.
//
// A replica that begins with the volume's base is equal to all others but for what
// was written since the first attachment. An image is fetched for that; a snapshot of
// another volume is where it is, and where it is not the replica is made empty. So is
// one of a volume that is in use, if its image can't be had.
func nextForReplica(v *argonv1.Volume, r *argonv1.Replica, seen replicaSeen) (step replicaStep, behind bool) {
	fresh, base := v.GetEpoch() == 0, v.GetBase()
	removing := record.BeingRemoved(r)
	switch {
	case removing && seen.bad:
		return leaveReplica, false
	case removing:
		return removeReplica, false
	case seen.bad:
		return keep, false // the controller has another one made elsewhere
	}
	switch r.GetState() {
	case argonv1.ReplicaState_REPLICA_STATE_CREATING:
		switch {
		case base == nil:
			return createReplica, !fresh
		case !record.MadeFromBase(v, r):
			return createReplica, true
		case seen.hasBase:
			return createReplica, false
		case base.GetImageId() == "":
			return createReplica, true
		case !fresh && !seen.fetchable:
			return createReplica, true
		case !seen.baseRecorded:
			return keep, false // nothing to make it from; the controller knows
		}
		return fetchImage, false
	case argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC:
		if !seen.exists {
			return createReplica, true // its disk was replaced
		}
	case argonv1.ReplicaState_REPLICA_STATE_IN_SYNC:
		// A holder would find out; until there is one, the volume would pass for
		// one that survives a loss.
		if !seen.exists && seen.spare {
			return giveUpReplica, false
		}
	}
	return keep, false
}

func (p *Pass) planReplicas() {
	rc := p.rc
	disks := sync.OnceValue(func() *placement.Disks { return placement.DisksOf(p.plan.State, p.own, rc.disk.usage) })
	for v, r := range placement.ReplicasOn(p.plan.State, rc.ServerID) {
		seen := p.seeBase(v, r)
		seen.bad = record.OnBadDisk(p.own, r)
		seen.exists = slices.Contains(rc.replicas[v.GetMeta().GetId()], r.GetId())
		if record.AwaitsDisk(r) && len(p.own.GetDisks()) > 1 {
			p.planChoice(disks(), v, r, seen.exists)
			continue
		}
		seen.spare = v.GetAttachment() == nil && slices.ContainsFunc(v.GetReplicas(), func(o *argonv1.Replica) bool {
			return o.GetId() != r.GetId() && record.InSync(o) && placement.Alive(p.plan.State, o.GetServerId())
		})
		step, behind := nextForReplica(v, r, seen)
		p.addReplica(step, v, r, behind)
	}
}

func replicaJob(v *argonv1.Volume, r *argonv1.Replica) string {
	return fmt.Sprintf("replica/%s/%d", v.GetMeta().GetId(), r.GetId())
}

// seeBase looks whether what a volume is made from lies here.
func (p *Pass) seeBase(v *argonv1.Volume, r *argonv1.Replica) replicaSeen {
	rc, base := p.rc, v.GetBase()
	if id := base.GetImageId(); id != "" {
		image := p.plan.State.Images.Get(id)
		return replicaSeen{baseRecorded: image != nil, hasBase: p.images.Has(id), fetchable: p.images.Fetchable(image)}
	}
	parent := p.plan.State.Volumes.Get(base.GetVolumeId())
	snapshot := record.Snapshot(parent, base.GetSnapshotId())
	return replicaSeen{
		baseRecorded: snapshot != nil,
		hasBase:      placement.HasParent(p.plan.State, v, rc.ServerID, record.DiskOf(r)),
	}
}

func (p *Pass) addReplica(step replicaStep, v *argonv1.Volume, r *argonv1.Replica, behind bool) {
	rc := p.rc
	j, key := reconcile.Job{Step: step.String()}, replicaJob(v, r)
	switch step {
	case keep:
		return
	case fetchImage:
		j.Run = func(ctx context.Context) error { return rc.images.Request(ctx, v.GetBase().GetImageId()) }
	case createReplica:
		j.Waits, j.Run = true, func(ctx context.Context) error { return rc.createReplica(ctx, v, r, behind) }
	case giveUpReplica:
		j.Run = func(ctx context.Context) error { return rc.giveUpReplica(ctx, v, r) }
	case removeReplica:
		j.Run = func(ctx context.Context) error { return rc.removeReplica(ctx, v, r.GetId()) }
	case leaveReplica:
		// What was begun with it before may hang.
		key = "leave/" + key
		j.Run = func(ctx context.Context) error { return rc.leaveReplica(ctx, v, r) }
	}
	p.plan.Add(key, j)
}

func (rc *Reconciler) createReplica(ctx context.Context, v *argonv1.Volume, r *argonv1.Replica, behind bool) error {
	volumeID, replicaID := v.GetMeta().GetId(), r.GetId()
	req := device.ReplicaSpec{Store: v.GetStore(), VolumeID: volumeID, ReplicaID: replicaID, Disk: record.DiskOf(r), SizeBytes: v.GetSizeBytes(), Behind: behind}
	if !behind {
		req.Base = v.GetBase()
	}
	made, err := rc.storage.Create(req)
	if err != nil {
		err = fmt.Errorf("make replica %d: %w", replicaID, err)
		rc.explain(ctx, v, replicaID, err.Error())
		return err
	}
	rc.ReplicaFound(volumeID, replicaID)
	return rc.enlist(ctx, v, req, made)
}

// enlist records that a replica has been made. One that begins as all others did
// equals them as long as nobody ever attached the volume; the compare-and-swap
// makes sure of that, since attaching takes the first epoch. Else it lacks what was
// written since, or, if it has nothing in common with them, all. The base that it
// reads from must still be the record's: what no replica needs may be deleted.
func (rc *Reconciler) enlist(ctx context.Context, v *argonv1.Volume, req device.ReplicaSpec, made device.Made) error {
	bounded, cancel := reconcile.WriteContext(ctx)
	defer cancel()
	_, err := rc.updateReplica(bounded, v, req.ReplicaID, func(v *argonv1.Volume, r *argonv1.Replica) error {
		if r.GetState() != argonv1.ReplicaState_REPLICA_STATE_CREATING || req.Base != nil && !proto.Equal(req.Base, v.GetBase()) {
			return reconcile.ErrOvertaken
		}
		if record.DiskOf(r) != req.Disk { // the second disk came while it was made
			r.Disk = req.Disk
		}
		r.Incarnation, r.Based, r.EqualBefore, r.Since = made.Incarnation, req.Base != nil, 0, timestamppb.New(rc.Now())
		switch {
		case v.GetEpoch() == 0 && !req.Behind:
			r.State, r.Reason = argonv1.ReplicaState_REPLICA_STATE_IN_SYNC, ""
		case made.EqualBefore > 0:
			r.State, r.Reason = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, "new: it is given next what was written meanwhile"
			r.EqualBefore = made.EqualBefore
		default:
			r.State, r.Reason = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, "new: it is copied to next"
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("record replica %d: %w", req.ReplicaID, err)
	}
	rc.Emit(ctx, record.VolumeEvent(v, argonv1.Severity_SEVERITY_INFO, "replica-created", fmt.Sprintf("replica %d was made", req.ReplicaID)))
	return nil
}

// explain records why a replica can't be made, once.
func (rc *Reconciler) explain(ctx context.Context, v *argonv1.Volume, replicaID uint32, why string) {
	_, err := rc.updateReplica(ctx, v, replicaID, func(_ *argonv1.Volume, r *argonv1.Replica) error {
		if r.GetReason() == why {
			return reconcile.ErrOvertaken
		}
		r.Reason = why
		return nil
	})
	switch {
	case errors.Is(err, reconcile.ErrOvertaken):
	case err != nil:
		rc.Log.Warn("the record does not say why a replica can't be made", "volume", v.GetMeta().GetName(), "replica", replicaID, "err", err)
	default:
		rc.Emit(ctx, record.VolumeEvent(v, argonv1.Severity_SEVERITY_ERROR, "replica-failed", why))
	}
}

// giveUpReplica records that a replica does not lie here any more: its disk was
// replaced, or what was found there is damaged. That nobody attached the volume
// meanwhile, and that another replica is in sync, is part of the change.
func (rc *Reconciler) giveUpReplica(ctx context.Context, v *argonv1.Volume, missing *argonv1.Replica) error {
	const why = "it does not lie on its server's disk any more; a new one is made"
	bounded, cancel := reconcile.WriteContext(ctx)
	defer cancel()
	_, err := rc.updateReplica(bounded, v, missing.GetId(), func(v *argonv1.Volume, r *argonv1.Replica) error {
		other := slices.ContainsFunc(v.GetReplicas(), func(o *argonv1.Replica) bool { return o != r && record.InSync(o) })
		if !record.InSync(r) || r.GetIncarnation() != missing.GetIncarnation() || v.GetAttachment() != nil || !other {
			return reconcile.ErrOvertaken
		}
		r.State, r.Reason, r.Since = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, why, timestamppb.New(rc.Now())
		return nil
	})
	if err != nil {
		return fmt.Errorf("record that replica %d is missing: %w", missing.GetId(), err)
	}
	rc.Emit(ctx, record.VolumeEvent(v, argonv1.Severity_SEVERITY_WARNING, "replica-missing", fmt.Sprintf("replica %d: %s", missing.GetId(), why)))
	return nil
}

func (rc *Reconciler) removeReplica(ctx context.Context, v *argonv1.Volume, replicaID uint32) error {
	volumeID := v.GetMeta().GetId()
	if err := rc.storage.Remove(volumeID, replicaID); err != nil {
		return fmt.Errorf("delete replica %d: %w", replicaID, err)
	}
	rc.mu.Lock()
	rc.replicas[volumeID] = slices.DeleteFunc(rc.replicas[volumeID], func(id uint32) bool { return id == replicaID })
	rc.mu.Unlock()
	return rc.strikeReplica(ctx, v, replicaID)
}

// strikeReplica takes one off the record.
func (rc *Reconciler) strikeReplica(ctx context.Context, v *argonv1.Volume, replicaID uint32) error {
	_, err := rc.updateReplica(ctx, v, replicaID, func(v *argonv1.Volume, r *argonv1.Replica) error {
		if !record.BeingRemoved(r) {
			return reconcile.ErrOvertaken
		}
		v.Replicas = slices.DeleteFunc(v.Replicas, func(o *argonv1.Replica) bool { return o == r })
		return nil
	})
	if err != nil {
		return fmt.Errorf("take deleted replica %d off the record: %w", replicaID, err)
	}
	return nil
}

// updateReplica changes this server's replica in the volume's record.
func (rc *Reconciler) updateReplica(ctx context.Context, v *argonv1.Volume, replicaID uint32, change func(*argonv1.Volume, *argonv1.Replica) error) (*argonv1.Volume, error) {
	v, err := rc.Store.Volumes.Update(ctx, v.GetMeta().GetId(), func(v *argonv1.Volume) error {
		for _, r := range v.GetReplicas() {
			if r.GetId() == replicaID && r.GetServerId() == rc.ServerID {
				return change(v, r)
			}
		}
		return reconcile.ErrOvertaken
	})
	if errors.Is(err, catalog.ErrNotFound) {
		return nil, reconcile.ErrOvertaken
	}
	return v, err
}
