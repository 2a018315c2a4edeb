package apply

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file passes ports and volumes from one app to another within a plan.

// appSpec returns the desired spec of a step's app, or nil for another kind.
func (s Step) appSpec() *argonv1.AppSpec {
	app, _ := s.desired.(*argonv1.App)
	return app.GetSpec()
}

// takesPort reports whether the step of another app publishes one of app's ports.
func takesPort(steps []Step, app *catalogv1.App, port *argonv1.PublishedPort) bool {
	return slices.ContainsFunc(steps, func(s Step) bool {
		return s.Name != app.GetMeta().GetName() && workload.Publishes(s.appSpec().GetTemplate(), port)
	})
}

// mountsVolumeOf reports whether a step's app mounts a volume that app reserves.
func (s Step) mountsVolumeOf(st *catalog.State, app *catalogv1.App) bool {
	return slices.ContainsFunc(s.appSpec().GetVolumes(), func(v *argonv1.AppVolume) bool {
		return appplan.Reserves(st, app, appplan.VolumeName(v, 1))
	})
}

// blocksSteps reports whether a resource without a document is an app whose port or volume a step needs.
func blocksSteps(st *catalog.State, r resource.Object, steps []Step) bool {
	app := catalog.NamedIn(&st.Apps, st.Project(), r.Name)
	if r.Kind != catalog.KindApp || app == nil {
		return false
	}
	taken := func(port *argonv1.PublishedPort) bool { return takesPort(steps, app, port) }
	return slices.ContainsFunc(app.GetSpec().GetTemplate().GetPorts(), taken) ||
		slices.ContainsFunc(steps, func(s Step) bool { return s.mountsVolumeOf(st, app) })
}

// removeBlockers marks the removals that must precede the steps, and returns the state after those removals.
func removeBlockers(st *catalog.State, steps []Step, removals []*argonv1.PruneStep) *catalog.State {
	next := st.Clone()
	for _, r := range removals {
		r.BeforeSteps = blocksSteps(st, keyOf(r.GetResource()), steps)
		if !r.GetBeforeSteps() {
			continue
		}
		id := catalog.NamedIn(&st.Apps, st.Project(), r.GetResource().GetName()).GetMeta().GetId()
		next.Apps.Delete(id)
		for m := range st.InstancesOf(id) {
			next.Machines.Delete(m.GetMeta().GetId())
		}
	}
	return next
}

// interimApp returns a step's app with the part of its update that other steps depend on, or nil if there is
// no such part. The app releases the ports that move to other apps, and awaits the new jobs that need its volumes.
func interimApp(st *catalog.State, s Step, steps []Step) *catalogv1.App {
	old := catalog.NamedIn(&st.Apps, st.Project(), s.Name)
	if old == nil || s.appSpec() == nil {
		return nil
	}
	app := proto.CloneOf(old)
	app.Spec.Template.Ports = slices.DeleteFunc(app.Spec.Template.Ports, func(port *argonv1.PublishedPort) bool {
		return !workload.Publishes(s.appSpec().GetTemplate(), port) && takesPort(steps, app, port)
	})
	for _, d := range s.appSpec().GetDependsOn() {
		listed := func(other *argonv1.AppDependency) bool { return other.GetApp() == d.GetApp() }
		needsVolume := func(job Step) bool {
			return job.Name == d.GetApp() && len(job.changes) == 0 && job.mountsVolumeOf(st, app)
		}
		if !slices.ContainsFunc(app.Spec.DependsOn, listed) && slices.ContainsFunc(steps, needsVolume) {
			app.Spec.DependsOn = append(app.Spec.DependsOn, d)
		}
	}
	if proto.Equal(old, app) {
		return nil
	}
	return app
}

// assumeHandovers returns the state that handOver would leave.
func assumeHandovers(st *catalog.State, steps []Step) *catalog.State {
	next := st.Clone()
	for _, s := range steps {
		app := interimApp(st, s, steps)
		if app == nil {
			continue
		}
		next.Apps.Put(app.GetMeta().GetId(), app)
		for m := range st.InstancesOf(app.GetMeta().GetId()) {
			m = proto.CloneOf(m)
			m.Spec.Ports = app.GetSpec().GetTemplate().GetPorts()
			next.Machines.Put(m.GetMeta().GetId(), m)
		}
	}
	return next
}

// handOver makes the updates that interimApp describes, and advances the revisions that the steps expect.
func (c Service) handOver(ctx context.Context, now *State, steps []Step) error {
	st := c.Env.CachedState(ctx)
	for i, s := range steps {
		app := interimApp(st, s, steps)
		if app == nil {
			continue
		}
		req := &argonv1.UpdateResourceRequest{
			Resource:   schema.Wrap(&argonv1.App{Meta: &argonv1.Meta{Name: s.Name, Revision: s.revision}, Spec: apps.Spec(app)}),
			UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{schema.SpecPath}},
		}
		res, err := mutate(now.pin(ctx, s), c, c.Resources.UpdateResource, req)
		if err != nil {
			return err
		}
		steps[i].revision = res.GetResource().GetApp().GetMeta().GetRevision()
		if revision := res.GetResource().GetApp().GetStatus().GetRevision(); revision != app.GetRevision() {
			steps[i].interim = revision
		}
		if err := c.awaitPortRelease(ctx, app, steps); err != nil {
			return fmt.Errorf("wait for %s to release its ports: %w", s.Object, err)
		}
	}
	return nil
}

// awaitPortRelease waits until no instance of app publishes a port that another step needs.
func (c Service) awaitPortRelease(ctx context.Context, app *catalogv1.App, steps []Step) error {
	ctx, cancel := context.WithTimeout(ctx, rolloutTimeout(c.Env.CachedState(ctx), app))
	defer cancel()
	taken := func(port *argonv1.PublishedPort) bool { return takesPort(steps, app, port) }
	_, err := c.Env.Await(ctx, func(st *catalog.State) bool {
		for m := range st.InstancesOf(app.GetMeta().GetId()) {
			if slices.ContainsFunc(m.GetSpec().GetPorts(), taken) {
				return false
			}
		}
		return true
	})
	return err
}

// awaitVolumeRelease waits while an outdated instance of an app has a volume that is about to be pruned.
func (c Service) awaitVolumeRelease(ctx context.Context, name string) error {
	holder := func(st *catalog.State) *catalogv1.App {
		m := volumes.MachineUsing(st, catalog.NamedIn(&st.Volumes, resource.ProjectFrom(ctx), name))
		app := st.Apps.Get(m.GetInstanceOf().GetAppId())
		idle := app.GetRunEnded() != nil || app.GetUpdatePaused() || app.GetFailedUpdate().GetRolledBack()
		if idle && !resource.IsDeleting(app) {
			return nil // No update will replace the instance, so the deletion reports that the volume is in use.
		}
		return app
	}
	st := c.Env.CachedState(ctx)
	app := holder(st)
	if app == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, rolloutTimeout(st, app))
	defer cancel()
	if _, err := c.Env.Await(ctx, func(st *catalog.State) bool { return holder(st) == nil }); err != nil {
		return fmt.Errorf("wait for the old instances of app %s to release volume %s: %w", app.GetMeta().GetName(), name, err)
	}
	return nil
}

// rolloutTimeout returns how long an update may take to replace all instances of an app.
func rolloutTimeout(st *catalog.State, app *catalogv1.App) time.Duration {
	perInstance := appplan.UpdateDeadline(app.GetSpec()) + app.GetSpec().GetTemplate().GetStopTimeout().AsDuration()
	instances := len(appplan.Slots(st, app)) + 1 // The update may start a surge instance.
	return time.Duration(instances) * perInstance
}

// forgetInterim removes the revision that handOver created from an app's history, because a rollback to that
// revision would leave the app without its ports.
func (c Service) forgetInterim(ctx context.Context, s Step) error {
	if s.interim == 0 {
		return nil
	}
	return c.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if app := proto.CloneOf(catalog.NamedIn(&st.Apps, st.Project(), s.Name)); app != nil {
			app.History = slices.DeleteFunc(app.History, func(r *argonv1.AppRevision) bool { return r.GetRevision() == s.interim })
			txn.Put(app)
		}
		return nil
	})
}
