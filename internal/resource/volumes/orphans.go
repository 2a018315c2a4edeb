package volumes

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/oklog/ulid/v2"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// ListOrphanedVolumes lists the volumes that have replicas but no record.
func (s Service) ListOrphanedVolumes(
	ctx context.Context, req *argonv1.ListOrphanedVolumesRequest,
) (*argonv1.ListOrphanedVolumesResponse, error) {
	inv, err := s.findOrphans(ctx)
	if err != nil {
		return nil, err
	}
	var orphans []*argonv1.OrphanedVolume
	for id, reports := range inv.reports {
		orphan := &argonv1.OrphanedVolume{Id: id, Created: timestamppb.New(ulid.MustParse(id).Timestamp())}
		for _, r := range reports {
			orphan.SizeBytes = max(orphan.GetSizeBytes(), r.GetSizeBytes())
			orphan.Servers = append(orphan.Servers, resource.ServerName(inv.st, r.ServerID))
		}
		orphans = append(orphans, orphan)
	}
	page, next, err := resource.Page(ctx, req, resource.FromSlice(orphans, (*argonv1.OrphanedVolume).GetId),
		func(*argonv1.OrphanedVolume) bool { return true })
	if err != nil {
		return nil, err
	}
	res := &argonv1.ListOrphanedVolumesResponse{Volumes: page, NextPageToken: next}
	for _, id := range slices.Concat(inv.silent, inv.partial) {
		res.Warnings = append(res.Warnings,
			fmt.Sprintf("server %s may have more: it is down, or one of its disks is missing", resource.ServerName(inv.st, id)))
	}
	return res, nil
}

// findOrphans returns an inventory of the volumes that had no record, in any project, before and after it was taken.
func (s Service) findOrphans(ctx context.Context) (*Inventory, error) {
	before, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	inv := TakeInventory(ctx, s.Env, before)
	after, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(inv.reports, func(id string, _ []mirror.Report) bool {
		_, err := ulid.ParseStrict(id)
		return err != nil || before.Volumes.Has(id) || after.Volumes.Has(id)
	})
	return inv, nil
}

// AdoptVolume creates the record of an orphaned volume.
func (s Service) AdoptVolume(ctx context.Context, req *argonv1.AdoptVolumeRequest) (*argonv1.AdoptVolumeResponse, error) {
	inv, err := s.findOrphans(ctx)
	if err != nil {
		return nil, err
	}
	var v *catalogv1.Volume
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if err := checkNewName(st, req.GetName()); err != nil {
			return err
		}
		if len(inv.reports[req.GetId()]) == 0 || st.Volumes.Has(req.GetId()) {
			return resource.Errorf(resource.ReasonNotFound, "no running server has an orphaned volume with the ID %.40q", req.GetId()).
				Suggest(resource.Remedy(argonv1.RemedyAction_REMEDY_ACTION_ADOPT, "volume", ""))
		}
		v = orphanRecord(st.NewMeta(req.GetName()), inv.reports[req.GetId()])
		if err := SetStorage(st, v, driver.WithProjectRules(st, nil)); err != nil {
			return err
		}
		inv.Recover(v, s.Env.Now())
		txn.Create(v)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.AdoptVolumeResponse{Volume: apiview.Volume(st, v)}, nil
}

// corroborated returns the reports of servers with the vote role, followed by the others that their rosters list. A former
// holder of the volume could otherwise invent a newer replica. If no such server has a replica, all reports count.
func corroborated(reports []mirror.Report) []mirror.Report {
	trusted := slices.DeleteFunc(slices.Clone(reports), func(r mirror.Report) bool { return r.Confined })
	newest, ok := newestComplete(trusted)
	for _, r := range reports {
		if r.Confined && (!ok || slices.Contains(newest.GetRosterReplicaIds(), r.GetReplicaId())) {
			trusted = append(trusted, r)
		}
	}
	return trusted
}

// orphanRecord returns a record that is older than any roster. It has no base, which may belong to another project,
// so each replica copies the data of its own base.
func orphanRecord(meta *argonv1.Meta, reports []mirror.Report) *catalogv1.Volume {
	v := &catalogv1.Volume{Meta: meta, Epoch: 1, Trust: argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED}
	reports = corroborated(reports)
	meta.Id = reports[0].GetVolumeId()
	if reports[0].GetLocal() {
		v.Store = driver.DefaultLocal
	}
	for _, r := range reports {
		if record.Replica(v, r.GetReplicaId()) != nil {
			continue
		}
		v.SizeBytes = max(v.GetSizeBytes(), r.GetSizeBytes())
		v.Replicas = append(v.Replicas, &argonv1.Replica{
			Id: r.GetReplicaId(), ServerId: r.ServerID, Disk: r.GetDisk(), Incarnation: r.GetIncarnation(),
			State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC,
		})
	}
	newest, _ := newestComplete(reports)
	v.DesiredReplicas = min(uint32(max(len(v.GetReplicas()), len(newest.GetRosterReplicaIds()))), resource.MaxReplicas)
	mirror.BeginRecovery(v)
	return v
}
