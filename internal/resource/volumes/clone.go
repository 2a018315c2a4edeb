package volumes

import (
	"cmp"
	"context"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
)

// CloneVolume creates a volume from a snapshot of another volume, and takes that snapshot first if
// the request names none. Unless the clone is linked, it is flattened in the background, and a
// snapshot that was taken for it is then removed.
func (s Service) CloneVolume(ctx context.Context, req *argonv1.CloneVolumeRequest) (*argonv1.CloneVolumeResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(resource.CheckName("volume", req.GetName()), checkNewName(st, req.GetClone())); err != nil {
		return nil, err
	}
	snapshot := req.GetSnapshot()
	if snapshot == "" {
		var remove func()
		if snapshot, remove, err = TemporarySnapshot(ctx, s.Env, s.Freezer, req.GetName(), "", "clone"); err != nil {
			return nil, err
		}
		defer remove()
	}
	var clone *catalogv1.Volume
	err = s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		source, ok := resource.ByName(&st.Volumes, req.GetName())
		if !ok {
			return resource.NotFound("volume", req.GetName())
		}
		if req.GetLinked() && req.GetSnapshot() == "" {
			st = WithSnapshotKept(st, source, snapshot)
		}
		clone, err = PlanCreate(s.Env, st, txn, CreateOptions{
			Name: req.GetClone(), Replicas: source.GetDesiredReplicas(), Parent: req.GetName(), Snapshot: snapshot,
			Flatten: !req.GetLinked(),
		})
		return err
	})
	if err != nil {
		return nil, err
	}
	st, err = awaitCreated(ctx, s.Env, clone.GetMeta())
	if err != nil {
		return nil, err
	}
	clone = st.Volumes.Get(clone.GetMeta().GetId())
	return &argonv1.CloneVolumeResponse{Volume: apiview.Volume(st, clone), Warnings: MissingReplicaWarnings(st, clone)}, nil
}

func checkNewName(st *catalog.State, name string) error {
	if _, ok := resource.ByName(&st.Volumes, name); ok {
		return resource.AlreadyExists("volume", name)
	}
	return resource.CheckName("volume", name)
}
