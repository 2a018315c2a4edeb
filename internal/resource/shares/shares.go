// Package shares implements the rules and the actions of shares.
//
// A share is stored as a singleton app with one volume (docs/decisions/0087). This package
// translates between the two and validates shares. The lifecycle of the app belongs in apps, and
// the validation of a workload's mounts in machines.
package shares

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

const kind = catalog.KindShare

// Service implements the operations on shares. It is safe for concurrent use.
type Service struct {
	Env *resource.Env
}

// Kind returns the rules of shares.
func Kind() standard.Kind {
	return standard.Rules[*argonv1.Share, *argonv1.Share]{
		Records: records, CheckName: checkName, Check: setDefaults, Expand: expand, Delete: planDeletion,
		Validate: func(s *argonv1.Share) error { return checkSpec(s.GetMeta().GetName(), s.GetSpec()) },
		View: func(st *catalog.State, s *argonv1.Share) *argonv1.Share {
			return View(st, st.Apps.Get(s.GetMeta().GetId()))
		},
	}
}

func records(st *catalog.State) iter.Seq[*argonv1.Share] {
	var all []*argonv1.Share
	for app := range st.Apps.InProject() {
		if record.IsShare(app) {
			s := &argonv1.Share{Meta: proto.CloneOf(app.GetMeta()), Spec: specOf(st, app)}
			s.Meta.Deleting = resource.IsDeleting(app)
			all = append(all, s)
		}
	}
	return slices.Values(all)
}

func setDefaults(_ context.Context, w standard.Write, old, share *argonv1.Share) (err error) {
	s := share.GetSpec()
	s.Export = cmp.Or(s.GetExport(), &argonv1.ShareExport{})
	if old == nil {
		source := sharerecord.Named(w.State, s.GetSnapshotShare()).GetSpec().GetTemplate()
		s.NetworkId = cmp.Or(s.GetNetworkId(), sharerecord.NetworkID(source))
		s.Store, err = chooseStore(w.State, share.GetMeta().GetName(), s)
	}
	return err
}

func expand(ctx context.Context, w standard.Write, old, share *argonv1.Share) (err error) {
	if old != nil {
		return planUpdate(ctx, w, old, share)
	}
	name, spec, app := share.GetMeta().GetName(), share.GetSpec(), &catalogv1.App{Meta: proto.CloneOf(share.GetMeta())}
	if spec.GetStore() == driver.MirrorName {
		var v *catalogv1.Volume
		v, err = planVolume(w, name, spec)
		spec.SizeBytes, spec.Replicas = max(spec.GetSizeBytes(), v.GetSizeBytes()), v.GetDesiredReplicas()
	} else {
		app.Subvolume, err = PlanSubvolume(w.State, w.Txn, name, spec)
	}
	if err != nil {
		return err
	}
	app.Spec = appSpec(name, spec)
	return w.Insert(ctx, apps.Rules(), app)
}

// planVolume plans the creation of a new share's volume. If a volume with that name exists, such as
// an imported backup, the share uses it.
func planVolume(w standard.Write, name string, spec *argonv1.ShareSpec) (*catalogv1.Volume, error) {
	st := w.State
	want := volumes.CreateOptions{
		Name: sharerecord.VolumeName(name), Size: spec.GetSizeBytes(),
		Replicas: spec.GetReplicas(),
	}
	source, existing := spec.GetSnapshotShare(), catalog.Named(&st.Volumes, want.Name)
	switch {
	case source != "":
		want.Parent, want.Snapshot = sharerecord.VolumeName(source), spec.GetSnapshot()
	case existing == nil || existing.GetRemoving():
		want.Size, want.Store = cmp.Or(want.Size, appplan.NewVolumeBytes), argonv1.VolumeStore_VOLUME_STORE_MIRROR
	case want.Replicas != 0 && want.Replicas != existing.GetDesiredReplicas(), want.Size != 0 && want.Size < existing.GetSizeBytes():
		return nil, resource.Errorf(resource.ReasonUnsuitable,
			"share %s: its volume %s already exists with another size or replica count: omit both",
			name, want.Name)
	default:
		return existing, volumes.CheckUnused(st, existing, "cannot create a share on")
	}
	return volumes.PlanCreate(w.Env, st, w.Txn, want)
}

// planUpdate changes a share without interrupting its clients. The call waits until a new quota is in effect.
func planUpdate(ctx context.Context, w standard.Write, old, share *argonv1.Share) error {
	name, spec, stored := share.GetMeta().GetName(), share.GetSpec(), w.State.Apps.Get(old.GetMeta().GetId())
	if err := checkChange(w.State, name, old.GetSpec(), spec); err != nil {
		return err
	}
	volume := catalog.Named(&w.State.Volumes, volumeName(stored)).GetMeta()
	if err := w.CheckRevision(catalog.KindVolume, volume); err != nil && spec.GetReplicas() != old.GetSpec().GetReplicas() {
		return err
	}
	app, before := proto.CloneOf(stored), proto.CloneOf(stored)
	app.Meta, app.Spec = share.GetMeta(), appSpec(name, spec)
	app.Spec.Volumes[0].Storage = stored.GetSpec().GetVolumes()[0].GetStorage() // Older records name no store.
	before.Spec.Volumes[0].Replicas = old.GetSpec().GetReplicas()               // The volume may have been changed directly.
	if v := app.GetSubvolume(); v != nil && v.GetSizeBytes() != spec.GetSizeBytes() {
		v.SizeBytes, v.Problem = spec.GetSizeBytes(), ""
	}
	if app.GetSubvolume().GetPath() != "" && w.Sets(old, share, "spec.size_bytes") {
		w.AfterCommit(func(ctx context.Context) error {
			inEffect := func(v *argonv1.Subvolume) bool { return v.GetQuotaBytes() >= spec.GetSizeBytes() }
			return Service{Env: w.Env}.awaitSubvolume(ctx, name, inEffect)
		})
	}
	if err := apps.PlanUpdate(ctx, w, before, app); err != nil {
		return err
	}
	return w.Put(ctx, apps.Rules(), stored, app)
}

// changeable returns the record of a share that exists and is not being removed.
func changeable(st *catalog.State, name string) (*catalogv1.App, error) {
	app := sharerecord.Named(st, name)
	switch {
	case app == nil:
		return nil, resource.NotFound(kind, name)
	case app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED:
		return nil, resource.Errorf(resource.ReasonBeingRemoved, "share %s is being removed", name)
	}
	return app, nil
}

func (s Service) get(ctx context.Context, name string) (*argonv1.Share, error) {
	res, err := standard.For(s.Env, Kind()).GetResource(ctx, &argonv1.GetResourceRequest{Kind: kind, Name: name})
	return res.GetResource().GetShare(), err
}

// planDeletion marks a share's file server and its volume for removal. The call waits until both are gone.
func planDeletion(ctx context.Context, w standard.Write, share *argonv1.Share) error {
	st, req, is := w.State, w.Deletion, resource.Object{Kind: kind, Name: share.GetMeta().GetName()}
	app := st.Apps.Get(share.GetMeta().GetId())
	if req.GetAbandon() && app.GetSubvolume() == nil {
		return resource.Invalidf("%s: only files in a Ceph store can be abandoned", is)
	}
	v, losses := catalog.Named(&st.Volumes, volumeName(app)), []string{"the files in " + is.String()}
	if v != nil {
		if err := volumes.PlanRemove(st, w.Txn, v); err != nil {
			return err
		}
	}
	if app.GetSubvolume() == nil {
		losses = append(volumes.VolumeLosses(st, v), losses...)
	}
	if err := cmp.Or(checkNotCopied(st, app, ""), resource.CheckLosses(is, req, losses)); err != nil {
		return err
	}
	w.Deletion = &argonv1.DeleteResourceRequest{Force: true, AcceptLoss: true}
	_, err := w.Delete(ctx, apps.Rules(), &argonv1.Meta{Name: is.Name})
	w.Report.KeptVolumes = nil
	if req.GetAbandon() {
		w.MarkPartial()
	}
	w.AfterCommit(func(ctx context.Context) error {
		if err := checkFilesDeleted(ctx, w.Env, app.GetMeta().GetId(), req.GetAbandon()); err != nil {
			return err
		}
		_, err := w.Env.Await(ctx, func(st *catalog.State) bool {
			return !st.Apps.Has(app.GetMeta().GetId()) && volumes.IsRemoved(st, v.GetMeta().GetId())
		})
		return err
	})
	return err
}
