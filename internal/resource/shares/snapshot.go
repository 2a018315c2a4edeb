package shares

import (
	"cmp"
	"context"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// maxSubvolumeSnapshots is the default of Ceph's mds_max_snaps_per_dir.
const maxSubvolumeSnapshots = 100

// CreateShareSnapshot takes a snapshot of a share. It returns once the snapshot exists.
func (s Service) CreateShareSnapshot(
	ctx context.Context, req *argonv1.CreateShareSnapshotRequest,
) (*argonv1.CreateShareSnapshotResponse, error) {
	name, snapshot := req.GetName(), req.GetSnapshot()
	v, err := s.get(ctx, name)
	if err := cmp.Or(err, resource.CheckName("snapshot", snapshot)); err != nil {
		return nil, err
	}
	if v.GetStatus().GetSubvolume() == nil {
		_, err = volumes.Snapshots{Env: s.Env}.CreateSnapshot(ctx, &argonv1.CreateSnapshotRequest{
			Volume: v.GetStatus().GetVolume(), Name: snapshot,
		})
	} else {
		err = s.changeSubvolume(ctx, name,
			func(_ *catalog.State, app *catalogv1.App) error { return addSnapshot(app, snapshot) },
			func(v *argonv1.Subvolume) bool { return findSnapshot(v, snapshot).GetTaken() })
	}
	if err == nil {
		v, err = s.get(ctx, name)
	}
	if err != nil {
		return nil, err
	}
	return &argonv1.CreateShareSnapshotResponse{Share: v}, nil
}

// SnapshotForBackup snapshots a share in a Ceph store, and removes the job's earlier snapshots. The
// controller removes the new snapshot when the job ends.
func (s Service) SnapshotForBackup(ctx context.Context, name, snapshot, jobID string) error {
	return s.changeSubvolume(ctx, name, func(_ *catalog.State, app *catalogv1.App) error {
		for _, old := range app.GetSubvolume().GetSnapshots() {
			old.Removing = old.GetRemoving() || old.GetBackupJobId() == jobID
		}
		err := addSnapshot(app, snapshot)
		if err == nil {
			findSnapshot(app.GetSubvolume(), snapshot).BackupJobId = jobID
		}
		return err
	}, func(v *argonv1.Subvolume) bool { return findSnapshot(v, snapshot).GetTaken() })
}

func addSnapshot(app *catalogv1.App, name string) error {
	v := app.GetSubvolume()
	switch {
	case findSnapshot(v, name) != nil:
		return resource.AlreadyExists("snapshot", name)
	case len(v.GetSnapshots()) >= maxSubvolumeSnapshots:
		return resource.Errorf(resource.ReasonUnsuitable, "share %s has too many snapshots (limit %d)",
			app.GetMeta().GetName(), maxSubvolumeSnapshots)
	}
	v.Snapshots = append(v.Snapshots, &argonv1.SubvolumeSnapshot{Name: name})
	return nil
}

// RemoveShareSnapshot removes a snapshot of a share.
func (s Service) RemoveShareSnapshot(
	ctx context.Context, req *argonv1.RemoveShareSnapshotRequest,
) (*argonv1.RemoveShareSnapshotResponse, error) {
	name, snapshot := req.GetName(), req.GetSnapshot()
	v, err := s.get(ctx, name)
	if err != nil {
		return nil, err
	}
	if v.GetStatus().GetSubvolume() == nil {
		_, err = volumes.Snapshots{Env: s.Env}.RemoveSnapshot(ctx, &argonv1.RemoveSnapshotRequest{
			Volume: v.GetStatus().GetVolume(), Name: snapshot, AcceptLoss: true,
		})
	} else {
		err = s.changeSubvolume(ctx, name,
			func(st *catalog.State, app *catalogv1.App) error { return markRemoved(st, app, snapshot) },
			func(v *argonv1.Subvolume) bool { return findSnapshot(v, snapshot) == nil })
	}
	if err != nil {
		return nil, err
	}
	return &argonv1.RemoveShareSnapshotResponse{}, nil
}

func markRemoved(st *catalog.State, app *catalogv1.App, name string) error {
	snapshot := findSnapshot(app.GetSubvolume(), name)
	if snapshot == nil || snapshot.GetBackupJobId() != "" {
		return noSnapshot(app.GetMeta().GetName(), name)
	}
	snapshot.Removing = true
	return checkNotCopied(st, app, name)
}

func findSnapshot(v *argonv1.Subvolume, name string) *argonv1.SubvolumeSnapshot {
	for _, s := range v.GetSnapshots() {
		if s.GetName() == name {
			return s
		}
	}
	return nil
}

func noSnapshot(share, snapshot string) error {
	return resource.Errorf(resource.ReasonNotFound, "share %s has no snapshot %q", share, snapshot)
}
