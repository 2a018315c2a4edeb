package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	device "github.com/argon-cluster/argon/internal/volume"
)

// This file maintains the contents of local replicas. It deletes snapshots that are no longer
// recorded, reclaims their space, flattens replicas, and computes missing checksums.

// maintenanceStep is the next maintenance action for a replica.
type maintenanceStep uint8

const (
	settled maintenanceStep = iota
	// forgetSnapshots unlinks the snapshots that are no longer in the volume's record.
	forgetSnapshots
	// recordFlattened records that the replica no longer reads from its base.
	recordFlattened
	// copyBase copies the data that the replica still reads from its base.
	copyBase
	// compact reclaims the space of deleted snapshots.
	compact
	// recompute computes the checksums that are missing after an upgrade or a power failure.
	recompute
	// requestScrub has the primary repair damage that the replica has found on its own.
	requestScrub
)

func (s maintenanceStep) String() string {
	return [...]string{
		"rest", "forget snapshots", "record flattened", "copy base", "compact all", "compute checksums", "request scrub",
	}[s]
}

// nextMaintenance returns a replica's next maintenance step and the snapshots to delete. Those
// snapshots exist locally but were removed from the volume's record.
//
// The cached record can be older than a local snapshot. A snapshot is therefore kept if the record
// has not allocated its ID yet.
func nextMaintenance(v *catalogv1.Volume, r *argonv1.Replica, seen device.ReplicaInfo) (step maintenanceStep, forget []uint32) {
	for _, id := range seen.Snapshots {
		recorded := slices.ContainsFunc(v.GetSnapshots(), func(s *argonv1.Snapshot) bool { return s.GetId() == id })
		if !recorded && id < v.GetNextSnapshotId() {
			forget = append(forget, id)
		}
	}
	switch {
	case v.GetRecovery() != nil:
		return settled, nil
	case v.GetRemoving() || record.BeingRemoved(r) || r.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING:
		return settled, nil
	case seen.NeedsScrub && record.InSync(r) && !record.ScrubPending(v):
		return requestScrub, nil
	case len(forget) > 0:
		return forgetSnapshots, forget
	case r.GetBased() && !seen.Based:
		return recordFlattened, nil
	case seen.Unverified && seen.Compactable: // On a full disk, only compaction can make progress.
		return compact, nil
	case seen.Unverified:
		return recompute, nil
	case seen.Based && (v.GetBase().GetFlattening() || v.GetBase() == nil): // An adopted volume has no recorded base.
		return copyBase, nil
	case seen.Compactable:
		return compact, nil
	}
	return settled, nil
}

// scrubPause returns the minimum time before a replica requests another scrub. Lost data is found again and again.
func scrubPause(v *catalogv1.Volume) time.Duration {
	if len(record.DamagedRanges(v)) > 0 {
		return 24 * time.Hour
	}
	return time.Minute
}

func (p *Pass) planMaintenance() {
	rc := p.rc
	for v, r := range placement.ReplicasOn(p.plan.State, rc.ServerID) {
		if slices.Contains(rc.replicas[v.GetMeta().GetId()], r.GetId()) {
			_ = p.plan.Object(catalog.KindVolume, v.GetMeta().GetId(), func() { p.planReplicaMaintenance(v, r) })
		}
	}
}

func (p *Pass) planReplicaMaintenance(v *catalogv1.Volume, r *argonv1.Replica) {
	rc, id := p.rc, v.GetMeta().GetId()
	key := fmt.Sprintf("upkeep/%s/%d", id, r.GetId())
	seen, err := rc.storage.Inspect(id, r.GetId())
	if err != nil {
		return // the replica was just removed
	}
	seen.NeedsScrub = seen.NeedsScrub && p.plan.Now.Sub(v.GetScrub().GetFinishedAt().AsTime()).Abs() >= scrubPause(v)
	step, forget := nextMaintenance(v, r, seen)
	j := reconcile.Job{Step: step.String()}
	switch step {
	case settled:
		return
	case forgetSnapshots:
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.forgetSnapshots(ctx, id, r.GetId(), forget) }
	case recordFlattened:
		j.Run = func(ctx context.Context) error { return rc.recordFlattened(ctx, v, r.GetId()) }
	case copyBase:
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.copyBase(ctx, v, r.GetId()) }
	case compact:
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.compact(ctx, id, r.GetId()) }
	case recompute:
		j.Cancelable, j.Run = true, func(ctx context.Context) error {
			return rc.runThrottled(ctx, func() (bool, error) { return rc.storage.Recompute(id, r.GetId()) })
		}
	case requestScrub:
		j.Run = func(ctx context.Context) error { return rc.requestScrub(ctx, v, r.GetId()) }
	}
	p.plan.Add(key, j)
}

func (rc *Reconciler) requestScrub(ctx context.Context, v *catalogv1.Volume, replicaID uint32) error {
	err := rc.updateReplica(ctx, v, replicaID, func(v *catalogv1.Volume, _ *argonv1.Replica) error {
		record.RequestScrub(v)
		return nil
	})
	if err != nil {
		return fmt.Errorf("request a scrub: %w", err)
	}
	return nil
}

func (rc *Reconciler) compact(ctx context.Context, volumeID string, replicaID uint32) error {
	return rc.runThrottled(ctx, func() (bool, error) { return rc.storage.Compact(ctx, volumeID, replicaID) })
}

// forgetSnapshots deletes as many snapshots as it can. A snapshot that a local clone still reads
// cannot be deleted, and must not block deleting the others or reclaiming their space.
func (rc *Reconciler) forgetSnapshots(ctx context.Context, volumeID string, replicaID uint32, ids []uint32) error {
	var failed error
	for _, id := range ids {
		if err := rc.storage.DeleteSnapshot(volumeID, replicaID, id); err != nil {
			failed = errors.Join(failed, fmt.Errorf("delete snapshot %d: %w", id, err))
		}
	}
	if failed != nil {
		failed = errors.Join(failed, rc.compact(ctx, volumeID, replicaID))
	}
	return failed
}

func (rc *Reconciler) copyBase(ctx context.Context, v *catalogv1.Volume, replicaID uint32) error {
	err := rc.runThrottled(ctx, func() (bool, error) { return rc.storage.Flatten(ctx, v.GetMeta().GetId(), replicaID) })
	if err != nil {
		return fmt.Errorf("flatten replica %d: %w", replicaID, err)
	}
	return rc.recordFlattened(ctx, v, replicaID)
}

func (rc *Reconciler) recordFlattened(ctx context.Context, v *catalogv1.Volume, replicaID uint32) error {
	err := rc.updateReplica(ctx, v, replicaID, func(_ *catalogv1.Volume, r *argonv1.Replica) error {
		if !r.GetBased() {
			return reconcile.ErrStale
		}
		r.Based = false
		return nil
	})
	if err != nil {
		return fmt.Errorf("mark replica %d as flattened in the catalog: %w", replicaID, err)
	}
	return nil
}

// runThrottled runs a long disk operation step by step. Such operations take turns on this server.
// After each step, runThrottled pauses for as long as the step took. This leaves at least half of the
// disk's time to guests.
func (rc *Reconciler) runThrottled(ctx context.Context, step func() (more bool, err error)) (err error) {
	for more := true; more && err == nil; {
		more, err = rc.runTurn(ctx, step)
	}
	return err
}

func (rc *Reconciler) runTurn(ctx context.Context, step func() (more bool, err error)) (more bool, err error) {
	select {
	case rc.throttleSem <- struct{}{}:
		defer func() { <-rc.throttleSem }()
	case <-ctx.Done():
		return false, ctx.Err()
	}
	for end := rc.Now().Add(throttleTurn); rc.Now().Before(end); {
		started := rc.Now()
		if more, err := step(); err != nil || !more {
			return false, err
		}
		pause := min(max(rc.Now().Sub(started), minThrottlePause), maxThrottlePause)
		if err := backoff.Sleep(ctx, pause); err != nil {
			return false, err
		}
	}
	return true, nil
}
