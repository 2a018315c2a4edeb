package shares

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

func storeOf(app *catalogv1.App) string {
	return cmp.Or(app.GetSubvolume().GetStore(), driver.MirrorName)
}

// chooseStore returns the store of a new share. Only the mirror has replica counts and can serve an
// existing volume, so both override the cluster's default. So does a default without a file system.
func chooseStore(st *catalog.State, name string, spec *argonv1.ShareSpec) (string, error) {
	named, source := spec.GetStore(), sharerecord.Named(st, spec.GetSnapshotShare())
	preferred := catalog.Named(&st.Stores, st.Cluster.GetSettings().GetDefaultStore())
	switch {
	case (spec.GetSnapshotShare() == "") != (spec.GetSnapshot() == ""):
		return "", resource.Invalidf("share %s: a clone needs both a source share and a snapshot", name)
	case spec.GetSnapshotShare() != "" && source == nil:
		return "", resource.NotFound(kind, spec.GetSnapshotShare())
	case source != nil && named != "" && named != storeOf(source):
		return "", resource.Invalidf("share %s: a clone must be in the store of its source, %s", name, storeOf(source))
	case source != nil:
		return storeOf(source), nil
	case named != "":
		return named, nil
	case spec.GetReplicas() != 0, catalog.Named(&st.Volumes, sharerecord.VolumeName(name)) != nil,
		preferred.GetCeph().GetFileSystem() == "":
		return driver.MirrorName, nil
	}
	return preferred.GetMeta().GetName(), nil
}

// PlanSubvolume returns the subvolume record of a new share in a Ceph store.
func PlanSubvolume(st *catalog.State, txn *catalog.Txn, name string, spec *argonv1.ShareSpec) (*argonv1.Subvolume, error) {
	storeName, size, store := spec.GetStore(), spec.GetSizeBytes(), catalog.Named(&st.Stores, spec.GetStore())
	switch {
	case store == nil:
		return nil, resource.Errorf(resource.ReasonNotFound,
			"share %s: unknown store %q (want %s or the name of a Ceph store)", name, storeName, driver.MirrorName)
	case store.GetRemoving():
		return nil, resource.Errorf(resource.ReasonBeingRemoved, "share %s: store %s is being removed", name, storeName)
	case store.GetStatus().GetFull():
		return nil, resource.Errorf(resource.ReasonNoCapacity,
			"share %s: store %s is full: add disks, or remove volumes, shares or snapshots", name, storeName)
	case store.GetCeph().GetFileSystem() == "":
		return nil, resource.Errorf(resource.ReasonUnsuitable, "share %s: store %s has no CephFS file system", name, storeName)
	case catalog.Named(&st.Volumes, sharerecord.RecoveryVolumeName(name)) != nil:
		return nil, resource.Errorf(resource.ReasonInUse, "share %s needs the volume name %s, which is taken",
			name, sharerecord.RecoveryVolumeName(name))
	}
	txn.Touch(store) // conflicts with the store's removal
	source := sharerecord.Named(st, spec.GetSnapshotShare())
	if source == nil {
		return &argonv1.Subvolume{Store: storeName, SizeBytes: cmp.Or(size, appplan.NewVolumeBytes)}, nil
	}
	from := source.GetSubvolume()
	switch s := findSnapshot(from, spec.GetSnapshot()); {
	case !s.GetTaken() || s.GetRemoving() || s.GetBackupJobId() != "" || source.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED:
		return nil, noSnapshot(spec.GetSnapshotShare(), spec.GetSnapshot())
	case size != 0 && size < from.GetSizeBytes():
		return nil, resource.Invalidf("share %s: a clone cannot be smaller than its source", name)
	}
	txn.Touch(source) // conflicts with the snapshot's removal
	return &argonv1.Subvolume{
		Store: storeName, SizeBytes: cmp.Or(size, from.GetSizeBytes()), SourceShareId: source.GetMeta().GetId(),
		SourceSnapshot: spec.GetSnapshot(),
	}, nil
}

// checkNotCopied returns an error while a clone is being copied from a share's snapshot. An empty name
// means any snapshot.
func checkNotCopied(st *catalog.State, app *catalogv1.App, snapshot string) error {
	for clone := range st.SharesIn(storeOf(app)) {
		s := clone.GetSubvolume()
		if s.GetSourceShareId() == app.GetMeta().GetId() && (snapshot == "" || snapshot == s.GetSourceSnapshot()) {
			return resource.Errorf(resource.ReasonInUse, "snapshot %s of share %s is still being copied to share %s",
				s.GetSourceSnapshot(), app.GetMeta().GetName(), clone.GetMeta().GetName())
		}
	}
	return nil
}

// changeSubvolume edits the subvolume record of a share, and waits until the leader has caught up.
func (s Service) changeSubvolume(
	ctx context.Context, name string, edit func(*catalog.State, *catalogv1.App) error, done func(*argonv1.Subvolume) bool,
) error {
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		app, err := changeable(st, name)
		if err != nil {
			return err
		}
		if app.GetSubvolume().GetPath() == "" || app.GetSubvolume().GetBackupJobId() != "" {
			return resource.Errorf(resource.ReasonUnsuitable, "share %s is still being created", name)
		}
		app = proto.CloneOf(app)
		app.Subvolume.Problem = ""
		err = edit(st, app)
		txn.Put(app)
		return err
	})
	if err != nil {
		return err
	}
	return s.awaitSubvolume(ctx, name, done)
}

// awaitSubvolume waits until a share's subvolume satisfies done, or the leader reports a failure.
func (s Service) awaitSubvolume(ctx context.Context, name string, done func(*argonv1.Subvolume) bool) error {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	id := sharerecord.Named(st, name).GetMeta().GetId()
	var v *argonv1.Subvolume
	_, err = s.Env.Await(ctx, func(st *catalog.State) bool {
		v = st.Apps.Get(id).GetSubvolume()
		return v == nil || done(v) || v.GetProblem() != ""
	})
	switch {
	case err != nil, done(v):
		return err
	case v == nil:
		return resource.NotFound(kind, name)
	}
	return resource.Errorf(resource.ReasonInterrupted,
		"share %s: the change is recorded and will be retried, but failed in store %s: %s",
		name, v.GetStore(), v.GetProblem())
}

// checkFilesDeleted returns an error if the subvolume of a removed share could not be deleted, unless it may be abandoned.
func checkFilesDeleted(ctx context.Context, env *resource.Env, id string, abandon bool) error {
	return env.CleanUp(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		app := proto.CloneOf(st.Apps.Get(id))
		switch v := app.GetSubvolume(); {
		case v.GetProblem() == "" || v.GetReleased():
			return nil
		case !abandon:
			return resource.Errorf(resource.ReasonInterrupted, "%s remains until its files are deleted from store %s or abandoned: %s",
				resource.Object{Kind: kind, Name: app.GetMeta().GetName()}, v.GetStore(), v.GetProblem())
		}
		app.Subvolume.Released = true
		txn.Put(app)
		return nil
	})
}
