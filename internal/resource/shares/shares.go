// Package shares implements the operations of ShareService.
//
// A share is stored as a singleton app with one volume (docs/decisions/0087). This package
// translates between the two and validates shares. The lifecycle of the app belongs in apps, and
// the validation of a workload's mounts in machines.
package shares

import (
	"cmp"
	"context"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

const kind = "share"

// Service implements the operations on shares. It is safe for concurrent use.
type Service struct {
	Env *resource.Env
}

// CreateShare creates a share. It returns once the share is recorded.
func (s Service) CreateShare(ctx context.Context, req *argonv1.CreateShareRequest) (*argonv1.CreateShareResponse, error) {
	name := req.GetName()
	if err := checkName(name); err != nil {
		return nil, err
	}
	view, err := s.write(ctx, name, func(st *catalog.State, txn *catalog.Txn) error { return s.planCreate(st, txn, req) })
	if err != nil {
		return nil, err
	}
	return &argonv1.CreateShareResponse{Share: view}, nil
}

func (s Service) planCreate(st *catalog.State, txn *catalog.Txn, req *argonv1.CreateShareRequest) error {
	name := req.GetName()
	if sharerecord.Named(st, name) != nil {
		return resource.AlreadyExists(kind, name)
	}
	store, err := chooseStore(st, req)
	source := sharerecord.Named(st, req.GetSnapshotShare()).GetSpec().GetTemplate()
	spec := merge(&argonv1.ShareSpec{
		Store: store, MemoryBytes: defaultMemory, NetworkId: sharerecord.NetworkID(source), Export: &argonv1.ShareExport{},
	}, req.GetSpec())
	if err := cmp.Or(err, checkSpec(name, spec)); err != nil {
		return err
	}
	var subvolume *argonv1.Subvolume
	if store == mirrorStore {
		var v *argonv1.Volume
		v, err = s.planVolume(st, txn, req)
		spec.SizeBytes, spec.Replicas = max(spec.GetSizeBytes(), v.GetSizeBytes()), v.GetDesiredReplicas()
	} else {
		subvolume, err = PlanSubvolume(st, txn, req, store)
	}
	if err != nil {
		return err
	}
	return apps.PlanCreate(st, txn, &argonv1.CreateAppRequest{
		Name: name, Spec: appSpec(name, spec), Labels: req.GetLabels(), DeletionProtection: req.GetDeletionProtection(),
	}, subvolume)
}

// planVolume plans the creation of a new share's volume. If a volume with that name exists, such as
// an imported backup, the share uses it.
func (s Service) planVolume(st *catalog.State, txn *catalog.Txn, req *argonv1.CreateShareRequest) (*argonv1.Volume, error) {
	want := volumes.CreateOptions{
		Name: sharerecord.VolumeName(req.GetName()), Size: req.GetSpec().GetSizeBytes(),
		Replicas: req.GetSpec().GetReplicas(),
	}
	source, existing := req.GetSnapshotShare(), catalog.Named(&st.Volumes, want.Name)
	switch {
	case source != "":
		want.Parent, want.Snapshot = sharerecord.VolumeName(source), req.GetSnapshot()
	case existing == nil || existing.GetRemoving():
		want.Size, want.Store = cmp.Or(want.Size, appplan.NewVolumeBytes), argonv1.VolumeStore_VOLUME_STORE_MIRROR
	case want.Replicas != 0 && want.Replicas != existing.GetDesiredReplicas(), want.Size != 0 && want.Size < existing.GetSizeBytes():
		return nil, resource.Errorf(resource.ReasonUnsuitable,
			"share %s: its volume %s already exists with another size or replica count: omit both",
			req.GetName(), want.Name)
	default:
		return existing, volumes.CheckUnused(st, existing, "cannot create a share on")
	}
	return volumes.PlanCreate(s.Env, st, txn, want)
}

// SetShare updates a share. It returns once the change is recorded, and a new quota is in effect.
func (s Service) SetShare(ctx context.Context, req *argonv1.SetShareRequest) (*argonv1.SetShareResponse, error) {
	name := req.GetName()
	view, err := s.write(ctx, name, func(st *catalog.State, txn *catalog.Txn) error {
		old, err := changeable(st, name)
		if err != nil {
			return err
		}
		current := specOf(st, old)
		spec := merge(current, req.GetSpec())
		if err := cmp.Or(resource.CheckRevision(kind, old.GetMeta(), req), checkSpec(name, spec),
			checkChange(st, name, current, spec)); err != nil {
			return err
		}
		app, next := proto.CloneOf(old), appSpec(name, spec)
		next.Volumes[0].Storage = old.GetSpec().GetVolumes()[0].GetStorage() // older records name no store
		if v := app.GetSubvolume(); v != nil && v.GetSizeBytes() != spec.GetSizeBytes() {
			v.SizeBytes, v.Problem = spec.GetSizeBytes(), ""
		}
		err = apps.Service{Env: s.Env}.PlanUpdate(st, app, &argonv1.SetAppRequest{
			Spec: next, Labels: req.GetLabels(), RemoveLabels: req.GetRemoveLabels(), DeletionProtection: req.DeletionProtection,
		})
		if err != nil {
			return err
		}
		before := proto.CloneOf(old)
		before.Spec = appSpec(name, current) // the volume may have been changed directly
		s.Env.SetChangedBy(ctx, st, app.GetMeta())
		txn.Put(app)
		return volumes.SetAppReplicas(st, txn, before, app)
	})
	if size := req.GetSpec().GetSizeBytes(); err == nil && view.GetSubvolume().GetPath() != "" {
		err = s.awaitSubvolume(ctx, name, func(v *argonv1.Subvolume) bool { return v.GetQuotaBytes() >= size })
	}
	if err != nil {
		return nil, err
	}
	return &argonv1.SetShareResponse{Share: view}, nil
}

// changeable returns the record of a share that exists and is not being removed.
func changeable(st *catalog.State, name string) (*argonv1.App, error) {
	app := sharerecord.Named(st, name)
	switch {
	case app == nil:
		return nil, resource.NotFound(kind, name)
	case app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED:
		return nil, resource.Errorf(resource.ReasonBeingRemoved, "share %s is being removed", name)
	}
	return app, nil
}

func (s Service) get(ctx context.Context, name string) (*argonv1.ShareView, error) {
	res, err := s.GetShare(ctx, &argonv1.GetShareRequest{Name: name})
	return res.GetShare(), err
}

// write commits a transaction and then returns the named share.
func (s Service) write(ctx context.Context, name string, plan func(*catalog.State, *catalog.Txn) error) (*argonv1.ShareView, error) {
	st, err := s.Env.UpdateAndRead(ctx, plan)
	if err != nil {
		return nil, err
	}
	return viewNamed(st, name)
}

// ListShares lists shares by name.
func (s Service) ListShares(ctx context.Context, req *argonv1.ListSharesRequest) (*argonv1.ListSharesResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(req, resource.ByNames(&st.Apps, req.GetNamePrefix()), record.IsShare)
	if err != nil {
		return nil, err
	}
	return &argonv1.ListSharesResponse{Shares: resource.MapViews(st, list, View), NextPageToken: next}, nil
}

// GetShare returns a share.
func (s Service) GetShare(ctx context.Context, req *argonv1.GetShareRequest) (*argonv1.GetShareResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	view, err := viewNamed(st, req.GetName())
	if err != nil {
		return nil, err
	}
	return &argonv1.GetShareResponse{Share: view}, nil
}

// RemoveShare marks a share's file server and its volume for removal in one transaction, and returns once both are gone.
func (s Service) RemoveShare(ctx context.Context, req *argonv1.RemoveShareRequest) (*argonv1.RemoveShareResponse, error) {
	name := req.GetName()
	v, err := s.get(ctx, name)
	if err != nil {
		return nil, err
	}
	if req.GetAbandon() && v.GetSubvolume() == nil {
		return nil, resource.Invalidf("share %s: only files in a Ceph store can be abandoned", name)
	}
	removal := &argonv1.RemoveAppRequest{Name: name, Revision: req.GetRevision(), Force: true, AcceptLoss: true}
	var volumeID string
	_, err = apps.Service{Env: s.Env}.Remove(ctx, removal, func(st *catalog.State, txn *catalog.Txn, app *argonv1.App) error {
		volumeID = st.IDOfName(catalog.KindVolume, st.Project(), v.GetVolume())
		return s.planRemoval(st, txn, app, req)
	})
	if err != nil && req.GetAbandon() {
		err = s.abandon(ctx, v.GetMeta().GetId(), err)
	}
	if err != nil {
		return nil, err
	}
	_, err = s.Env.Await(ctx, func(st *catalog.State) bool { return volumes.IsRemoved(st, volumeID) })
	return &argonv1.RemoveShareResponse{}, err
}

// planRemoval checks that a share can be removed, and adds the removal of its volume to txn.
func (s Service) planRemoval(st *catalog.State, txn *catalog.Txn, app *argonv1.App, req *argonv1.RemoveShareRequest) error {
	is := resource.Object{Kind: kind, Name: req.GetName()}
	if !record.IsShare(app) {
		return resource.NotFound(kind, is.Name)
	}
	if users := sharerecord.Users(st, is.Name); len(users) > 0 {
		return resource.Errorf(resource.ReasonInUse,
			"%s is in use by %s: update each app without the share, deny each machine access, and unmount it from each server first",
			is, strings.Join(users, ", "))
	}
	if err := cmp.Or(resource.CheckUnprotected(kind, app.GetMeta()), checkNotCopied(st, app, "")); err != nil {
		return err
	}
	v := catalog.Named(&st.Volumes, volumeName(app))
	losses := []string{"the files in " + is.String()}
	if v == nil {
		return resource.CheckLosses(is, req, losses)
	}
	if err := volumes.PlanRemove(s.Env, st, txn, v); err != nil {
		return err
	}
	if app.GetSubvolume() == nil {
		losses = append(volumes.VolumeLosses(st, v), losses...)
	}
	return resource.CheckLosses(is, req, losses)
}
