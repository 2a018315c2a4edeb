package volumes

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Kind returns the rules of volumes. Their records have no spec, because the replication protocol owns those fields.
func Kind() standard.Kind {
	return standard.Rules[*catalogv1.Volume, *argonv1.Volume]{
		Derive: func(st *catalog.State, v *catalogv1.Volume) proto.Message { return apiview.VolumeSpec(st, v) },
		Check:  completeStorage, Expand: expand, Plan: checkProtectable, Delete: planDeletion, View: apiview.Volume,
	}
}

func subject(meta *argonv1.Meta) resource.Object {
	return resource.Object{Kind: catalog.KindVolume, Name: meta.GetName()}
}

// completeStorage applies the project's rules, and leaves the store and any move alone if an update names no store.
func completeStorage(_ context.Context, w standard.Write, old, v *catalogv1.Volume) error {
	v.Spec.Storage = cmp.Or(driver.WithProjectRules(w.State, v.GetSpec().GetStorage()), &argonv1.Storage{})
	v.Spec.Storage.Store = cmp.Or(v.GetSpec().GetStorage().GetStore(), old.GetSpec().GetStorage().GetStore())
	return nil
}

func expand(ctx context.Context, w standard.Write, old, v *catalogv1.Volume) error {
	defer func() { v.Spec = nil }()
	if v.GetSpec().GetAllowDamage() {
		if err := allowDamage(v); err != nil {
			return err
		}
	}
	if old == nil {
		return planCreation(ctx, w, v)
	}
	// A failed import must be able to remove its volume.
	if err := cmp.Or(CheckImportComplete(v), checkRename(w.State, old, v.GetMeta().GetName())); err != nil {
		return err
	}
	if v.GetMeta().GetName() != old.GetMeta().GetName() {
		w.Txn.Serialize(w.State.Revision) // An app may be starting to mount the old name.
	}
	if w.Sets(old, v, "spec.size_bytes") {
		if err := planResize(w, v, v.GetSpec().GetSizeBytes()); err != nil {
			return err
		}
	}
	if err := planPlacement(ctx, w, old, v); err != nil {
		return err
	}
	if w.Sets(old, v, "spec.replicas") {
		w.Report.Warnings = append(w.Report.Warnings, replicaWarnings(w.State, v)...)
	}
	return nil
}

func planCreation(ctx context.Context, w standard.Write, v *catalogv1.Volume) error {
	s, meta := v.GetSpec(), v.GetMeta()
	if s.GetTrust() && !resource.IsClusterAdmin(ctx, w.State) {
		return resource.Errorf(resource.ReasonNotAllowed,
			"%s: only a cluster admin may trust a volume, because servers then mount its file system", subject(meta))
	}
	planned, err := newVolume(w.Env, w.State, w.Txn, CreateOptions{
		Name: meta.GetName(), meta: proto.CloneOf(meta), Size: s.GetSizeBytes(), Replicas: s.GetReplicas(),
		Image: s.GetImage(), Parent: s.GetSnapshotVolume(), Snapshot: s.GetSnapshot(), trust: s.GetTrust(),
		Store: s.GetStore(), server: s.GetOn(), Storage: s.GetStorage(),
	})
	if err != nil {
		return err
	}
	proto.Merge(v, planned)
	w.Report.Warnings = append(PlacementWarnings(w.State, v), overcommitWarnings(w.State, v)...)
	w.AfterCommit(func(ctx context.Context) error {
		st, err := awaitCreated(ctx, w.Env, meta)
		if err == nil {
			w.Report.Warnings = MissingReplicaWarnings(st, st.Volumes.Get(meta.GetId()))
		}
		return err
	})
	return nil
}

// PlacementWarnings warns if too few servers could take a replica of a volume that has only been planned.
func PlacementWarnings(st *catalog.State, v *catalogv1.Volume) []string {
	if len(v.GetReplicas()) >= int(v.GetDesiredReplicas()) {
		return nil
	}
	return MissingReplicaWarnings(st, &catalogv1.Volume{
		Meta: v.GetMeta(), DesiredReplicas: v.GetDesiredReplicas(), Replicas: make([]*argonv1.Replica, len(v.GetReplicas())),
	})
}

// checkRename returns an error if a volume must keep its name. Machines refer to volumes by ID. Apps refer to them by
// name, and would replace a renamed volume with an empty one.
func checkRename(st *catalog.State, v *catalogv1.Volume, to string) error {
	what := "rename volume " + v.GetMeta().GetName()
	switch {
	case to == v.GetMeta().GetName():
		return nil
	case record.IsInstance(MachineUsing(st, v)):
		return CheckFree(st, v, what)
	}
	return cmp.Or(CheckNotInternal(st, v, what), resource.CheckRenamable(st, catalog.KindVolume, v.GetMeta()),
		checkNotReserved(st, v, what))
}

// planPlacement changes a volume's store, replica count and constraints.
func planPlacement(ctx context.Context, w standard.Write, old, v *catalogv1.Volume) error {
	want := &argonv1.VolumeSpec{Storage: v.GetSpec().GetStorage()}
	if w.Sets(old, v, "spec.replicas") {
		want.Replicas = v.GetSpec().GetReplicas()
	}
	replicas := cmp.Or(want.GetReplicas(), v.GetDesiredReplicas())
	switch moves := !schema.EqualAt(old, v, "spec.storage.store"); {
	case moves && !schema.EqualAt(old, v, "spec.size_bytes"): // A move can start only after the resize.
		w.MarkPartial()
		w.AfterCommit(func(ctx context.Context) error { return Update(ctx, w.Env, v.GetMeta(), want) })
		return planMove(w.State, nil, proto.CloneOf(old), want, w.Env.Now())
	case moves:
		return planMove(w.State, w.Txn, v, want, w.Env.Now())
	case replicas != v.GetDesiredReplicas() && v.GetMove() != nil:
		return checkNotMoving(v, "cannot change the replica count")
	case schema.EqualAt(old, v, "spec.storage"):
		return setReplicas(w.State, v, replicas)
	}
	if err := recordReplicas(v, replicas); err != nil {
		return err
	}
	clones := Drafts{}
	err := planStorage(w.State, v, driver.Constraints(want.GetStorage()), clones)
	for _, clone := range clones {
		w.Env.SetChangedBy(ctx, w.State, clone.GetMeta())
	}
	clones.Put(w.Txn)
	return err
}

// Update sets the populated fields of a spec in the volume that meta identifies.
func Update(ctx context.Context, env *resource.Env, meta *argonv1.Meta, spec *argonv1.VolumeSpec) error {
	v := &argonv1.Volume{Meta: &argonv1.Meta{Id: meta.GetId(), Name: meta.GetName()}, Spec: spec}
	_, err := standard.For(env, Kind()).UpdateResource(ctx, &argonv1.UpdateResourceRequest{Resource: schema.Wrap(v)})
	return err
}

func planDeletion(_ context.Context, w standard.Write, v *catalogv1.Volume) error {
	st, is := w.State, subject(v.GetMeta())
	w.AfterCommit(func(ctx context.Context) error { return awaitRemoval(ctx, w.Env, v.GetMeta()) })
	if v.GetRemoving() {
		return nil
	}
	if err := cmp.Or(CheckUnused(st, v, "cannot remove"), checkNoClones(st, v)); err != nil {
		return err
	}
	v.Removing = true
	return resource.CheckLosses(is, w.Deletion, append(VolumeLosses(st, v), instanceLosses(st, is.Name)...))
}

func awaitRemoval(ctx context.Context, env *resource.Env, meta *argonv1.Meta) error {
	st, err := env.Await(ctx, func(st *catalog.State) bool { return IsRemoved(st, meta.GetId()) })
	if err != nil {
		return err
	}
	if problem := driver.ImageProblem(st.Volumes.Get(meta.GetId())); problem != "" {
		return resource.Errorf(resource.ReasonInterrupted, "the removal of %s continues in the background: %s", subject(meta), problem)
	}
	return nil
}

// checkProtectable refuses deletion protection for a volume that is removed with its checkpoint or its restore job.
func checkProtectable(_ context.Context, w standard.Write, old, v *catalogv1.Volume) error {
	if v.GetMeta().GetDeletionProtection() && !old.GetMeta().GetDeletionProtection() {
		return CheckNotInternal(w.State, old, "cannot protect")
	}
	return nil
}
