package apps

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// Kind returns the rules of apps.
func Kind() standard.Kind {
	rules := Rules()
	rules.Check = func(ctx context.Context, w standard.Write, old, app *catalogv1.App) error {
		if err := resource.CheckRequestedGrants(ctx, w.State, old.GetSpec().GetTemplate(), app.GetSpec().GetTemplate()); err != nil {
			return err
		}
		return cmp.Or(checkNotShare(old), checkNotServerMount(old), checkNotFileServer(app.GetMeta().GetName(), app.GetSpec()))
	}
	rules.Derive = func(_ *catalog.State, app *catalogv1.App) proto.Message { return Spec(app) }
	rules.Default = func(_ context.Context, st *catalog.State, app *catalogv1.App) error {
		defaultInstances(app.GetSpec(), 1)
		mountImageVolumes(st, app)
		return nil
	}
	rules.Expand = expandRunState
	rules.Delete = func(ctx context.Context, w standard.Write, app *catalogv1.App) error {
		if err := checkNotShare(app); err != nil {
			return err
		}
		return planDeletion(ctx, w, app)
	}
	return rules
}

// Rules is like Kind, but also admits the privileged apps that serve and mount shares.
func Rules() standard.Rules[*catalogv1.App, *argonv1.App] {
	return standard.Rules[*catalogv1.App, *argonv1.App]{
		Expand: expand, Plan: plan, Delete: planDeletion, Unlisted: record.IsShare, View: View,
	}
}

// Spec returns a copy of an app's spec as clients write it, with IDs in its references.
func Spec(app *catalogv1.App) *argonv1.AppSpec {
	s := cmp.Or(proto.CloneOf(app.GetSpec()), &argonv1.AppSpec{})
	s.Stopped = app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_STOPPED
	defaultInstances(s, 0) // Older records store no zero.
	return s
}

func defaultInstances(s *argonv1.AppSpec, count uint32) {
	switch counted := s.GetJob() == nil && !s.GetEverywhere(); {
	case counted && s.Instances == nil:
		s.Instances = &count
	case !counted && s.GetInstances() == 0:
		s.Instances = nil
	}
}

// expandRunState is like expand for a result of Spec. Starting or stopping an app does not validate its spec again.
func expandRunState(ctx context.Context, w standard.Write, old, app *catalogv1.App) error {
	wasStopped, stopped := old.GetSpec().GetStopped(), app.GetSpec().GetStopped()
	app.Spec.Stopped = false
	if old != nil {
		old.Spec.Stopped = false
	}
	if stopped {
		app.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
	} else if wasStopped {
		app.Desired = argonv1.DesiredState_DESIRED_STATE_RUNNING
		resumeUpdate(app)
	}
	return expand(ctx, w, old, app)
}

// warnOfReplicas reports the replica counts that have no effect, because a new mount names an existing volume.
func warnOfReplicas(w standard.Write, old, app *catalogv1.App) {
	for _, mount := range appplan.DistinctVolumes(app.GetSpec().GetVolumes()) {
		v := catalog.Named(&w.State.Volumes, appplan.VolumeName(mount, 1))
		isNew := appplan.IndexOfVolume(old.GetSpec().GetVolumes(), mount) < 0
		if has, want := v.GetDesiredReplicas(), mount.GetReplicas(); isNew && has > 0 && want > 0 && has != want {
			w.Warnf("volume %s exists, and keeps its replica count of %d: set %d on the volume itself", v.GetMeta().GetName(), has, want)
		}
	}
}

func expand(ctx context.Context, w standard.Write, old, app *catalogv1.App) (err error) {
	switch {
	case old == nil:
		err = planCreation(w.State, app)
	case w.Sets(old, app, schema.SpecPath):
		err = PlanUpdate(ctx, w, old, app)
	}
	warnOfReplicas(w, old, app)
	w.Report.Warnings = append(w.Report.Warnings, imageWarnings(w.State, old, app)...)
	return err
}

func plan(_ context.Context, w standard.Write, old, app *catalogv1.App) error {
	guardReferences(w, old, app)
	isService := app.GetSpec().GetJob() == nil && !record.IsShare(app)
	if old != nil && old.GetRevision() != app.GetRevision() && isService && app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING {
		w.ReportUpdate(app.GetMeta().GetName(), app.GetRevision())
	}
	return nil
}

func planCreation(st *catalog.State, app *catalogv1.App) error {
	if name := app.GetMeta().GetName(); catalog.Named(&st.Machines, name) != nil { // They share one namespace in networks.
		return resource.AlreadyExists(catalog.KindMachine, name)
	}
	app.Desired, app.Revision = cmp.Or(app.GetDesired(), argonv1.DesiredState_DESIRED_STATE_RUNNING), 1
	if s := app.GetSpec(); s.GetJob() != nil {
		s.Job.Tasks = max(s.GetJob().GetTasks(), 1)
	}
	defaultInstances(app.GetSpec(), 1)
	if err := planApp(st, app); err != nil || app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
		return err
	}
	return checkJobCanRun(st, app)
}

// PlanUpdate validates an app's new spec, starts its rollout, and passes new replica counts on to its volumes.
func PlanUpdate(ctx context.Context, w standard.Write, old, app *catalogv1.App) error {
	if err := checkVolumeChanges(w.State, old, app.GetSpec()); err != nil {
		return err
	}
	spec := app.GetSpec()
	app.Spec = old.GetSpec()
	if err := applySpec(w.State, app, spec, timestamppb.New(w.Env.Now())); err != nil {
		return err
	}
	return volumes.SetAppReplicas(ctx, w, old, app)
}

// planDeletion marks an app and its instances for removal. The app's volumes are kept.
func planDeletion(ctx context.Context, w standard.Write, app *catalogv1.App) error {
	st, id, is := w.State, app.GetMeta().GetId(), resourceOf(app)
	kept := map[string]bool{}
	for m := range st.InstancesOf(id) {
		if err := networks.CheckNoFloatingIPs(is, slices.Collect(st.FloatingIPsOf(m.GetMeta().GetId()))); err != nil {
			return err
		}
		for _, v := range m.GetSpec().GetVolumeIds() {
			kept[cmp.Or(st.Volumes.Get(v).GetMeta().GetName(), v)] = true
		}
	}
	w.Report.KeptVolumes = slices.Sorted(maps.Keys(kept))
	w.AfterCommit(func(ctx context.Context) error { return awaitRemoval(ctx, w.Env, app) })
	if err := checkInstancesStoppable(st, id, "remove "+is.String()); err != nil || resource.IsDeleting(app) {
		return err
	}
	over := app.GetRunEnded() != nil && app.GetSpec().GetJob().GetSchedule() == ""
	if app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && !over && !w.Deletion.GetForce() {
		return resource.Errorf(resource.ReasonRunning, "%s is running: stop it first, or remove it with --force", is)
	}
	app.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED
	if v := app.GetSubvolume(); v != nil {
		v.Problem = "" // From now on, only a failure to delete the subvolume matters.
	}
	return resource.CheckLosses(is, w.Deletion, appLosses(ctx, w.Env, st, app))
}

// awaitRemoval waits until an app is gone, or until the deletion of its subvolume has failed.
func awaitRemoval(ctx context.Context, env *resource.Env, app *catalogv1.App) error {
	var held error
	id := app.GetMeta().GetId()
	_, err := env.Await(ctx, func(st *catalog.State) bool {
		held = checkInstancesStoppable(st, id, "finish removing "+resourceOf(app).String())
		return held != nil || !st.Apps.Has(id) || st.Apps.Get(id).GetSubvolume().GetProblem() != ""
	})
	if err := cmp.Or(err, held); err != nil {
		return err
	}
	if err := env.Instances.ForgetApp(ctx, id); err != nil { // Leftover keys are harmless.
		env.Log.Warn("failed to delete the app's keys", "app", app.GetMeta().GetName(), "err", err)
	}
	return nil
}
