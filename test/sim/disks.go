package sim

import (
	"context"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/controller/whatif"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// This file simulates volumes whose replicas hold no data and exist only as entries in the volume's
// catalog record. The simulated primaries update that record as internal/volume/mirror does.

// attach attaches a volume for a machine, and drops its unreachable replicas.
func (s *server) attach(ctx context.Context, volumeID, machineID string) error {
	_, err := s.store.Volumes.Update(ctx, volumeID, func(v *catalogv1.Volume) error {
		_, err := mirror.Take(v, volume.Primary{ServerID: s.id, MachineID: machineID}, s.w.Now())
		return err
	})
	if err != nil {
		return err
	}
	_, err = s.store.Volumes.Update(ctx, volumeID, func(v *catalogv1.Volume) error {
		return whatif.Resync(v, s.w.reaches, false, s.w.Now())
	})
	if err != nil {
		return err
	}
	return s.store.PutVolumeStatus(ctx, serving(volumeID))
}

// shouldResync reports whether this server is responsible for updating a volume's replicas. If the
// volume is attached, its primary is responsible. Otherwise the server with the first in-sync
// replica is responsible.
func (s *server) shouldResync(v *catalogv1.Volume) bool {
	primary := v.GetAttachment().GetServerId()
	if primary == "" || primary != s.id && !s.w.reaches(primary) && v.GetAttachment().GetMachineId() == "" {
		for _, r := range v.GetReplicas() {
			if record.InSync(r) && s.w.reaches(r.GetServerId()) {
				primary = r.GetServerId()
				break
			}
		}
	}
	if primary != s.id || v.GetRemoving() {
		return false
	}
	return whatif.NeedsResync(v, s.w.reaches)
}

// resync drops unreachable replicas and resyncs stale ones, which takes no time in the simulation.
func (s *server) resync(ctx context.Context, v *catalogv1.Volume) error {
	id, maintenance := v.GetMeta().GetId(), v.GetAttachment().GetMachineId() == ""
	if maintenance {
		_, err := s.store.Volumes.Update(ctx, id, func(v *catalogv1.Volume) error {
			if !s.shouldResync(v) {
				return catalog.ErrUnchanged
			}
			_, err := mirror.Take(v, volume.Primary{ServerID: s.id}, s.w.Now())
			return err
		})
		if err != nil {
			return err
		}
	}
	_, err := s.store.Volumes.Update(ctx, id, func(v *catalogv1.Volume) error {
		if v.GetAttachment().GetServerId() != s.id {
			return catalog.ErrUnchanged
		}
		return whatif.Resync(v, s.w.reaches, maintenance, s.w.Now())
	})
	return err
}

// reconcileReplica creates or deletes this server's replica of a volume.
func (s *server) reconcileReplica(ctx context.Context, volumeID string) error {
	_, err := s.store.Volumes.Update(ctx, volumeID, func(v *catalogv1.Volume) error {
		v.Replicas = slices.DeleteFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
			return r.GetServerId() == s.id && record.BeingRemoved(r)
		})
		for _, r := range v.GetReplicas() {
			if r.GetServerId() == s.id && record.BeingCreated(r) {
				r.State = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
			}
		}
		return nil
	})
	return err
}

// roll advances the generation of one of the volumes that this server's machines write to.
func (s *server) roll(ctx context.Context) error {
	id := s.actor.anyAttachedVolume()
	if id == "" {
		return nil
	}
	_, err := s.store.Volumes.Update(ctx, id, func(v *catalogv1.Volume) error {
		if v.GetAttachment().GetServerId() != s.id {
			return catalog.ErrUnchanged
		}
		p := mirror.Proposal{Epoch: v.GetEpoch(), Generation: v.GetGeneration() + 1}
		for _, r := range record.InSyncSet(v) {
			p.InSync = append(p.InSync, mirror.Member{ID: r.GetId(), Incarnation: r.GetIncarnation()})
		}
		return mirror.Apply(v, p, s.w.Now())
	})
	return err
}
