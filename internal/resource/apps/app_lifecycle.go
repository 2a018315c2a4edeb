package apps

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// This file validates health checks, the update order, dependencies, and volumes that a job shares
// with another app.

func checkHealth(st *catalog.State, is resource.Object, c *argonv1.Container) error {
	h := c.GetHealth()
	switch path := h.GetHttpPath(); {
	case h == nil, proto.Equal(h, &argonv1.HealthCheck{Disabled: true}), proto.Equal(h, &argonv1.HealthCheck{NoRestart: true}):
		return nil
	case h.GetDisabled():
		return resource.Invalidf("%s: invalid health check: a disabled check cannot have a probe or options", is)
	case len(h.GetCommand()) > 0 && (h.GetPort() != 0 || path != ""):
		return resource.Invalidf("%s: invalid health check (want only one of HTTP, port or command)", is)
	case len(h.GetCommand()) > 0 && h.GetCommand()[0] == "":
		return resource.Invalidf("%s: invalid health check: the command is empty", is)
	case path != "" && h.GetPort() == 0:
		return resource.Invalidf("%s: invalid health check port %d (want 1 to 65535)", is, h.GetPort())
	case path != "" && !strings.HasPrefix(path, "/"):
		return resource.Invalidf("%s: invalid health check path %q (want a path that starts with /)", is, path)
	case !appplan.HasProbe(h) && appplan.HealthCheck(st, c, false) == nil:
		return resource.Invalidf("%s: invalid health check: "+
			"the image has no HEALTHCHECK, so an HTTP, port or command probe is required", is)
	}
	return nil
}

func checkUpdateOrder(_ *catalog.State, app *catalogv1.App) error {
	switch order := app.GetSpec().GetUpdateOrder(); {
	case order != argonv1.UpdateOrder_UPDATE_ORDER_UNSPECIFIED && app.GetSpec().GetJob() != nil:
		return resource.Invalidf("%s: a job has no rolling updates: remove the update order", resourceOf(app))
	case order == argonv1.UpdateOrder_UPDATE_ORDER_START_FIRST:
		if err := appplan.CheckStartFirst(app.GetSpec()); err != nil {
			return resource.Invalidf("%s: cannot use the update order start-first: %w", resourceOf(app), err)
		}
	}
	return nil
}

func checkDependencies(st *catalog.State, app *catalogv1.App) error {
	is, list := resourceOf(app), app.GetSpec().GetDependsOn()
	for i, d := range list {
		if err := resource.CheckName("dependency", d.GetApp()); err != nil {
			return err
		}
		if listsApp(list[:i], d.GetApp()) {
			return resource.Invalidf("%s: dependency %s is listed twice", is, d.GetApp())
		}
	}
	if cycle := appplan.DependencyCycle(st, app); cycle != nil {
		return resource.Invalidf("%s: dependency cycle: %s", is, strings.Join(cycle, " -> "))
	}
	return nil
}

// checkAwaitedJobs rejects an app that waits for a service to complete.
func checkAwaitedJobs(st *catalog.State, app *catalogv1.App) error {
	for _, d := range app.GetSpec().GetDependsOn() {
		completes := d.GetCondition() == argonv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED
		if other, exists := resource.ByName(&st.Apps, d.GetApp()); exists && completes && other.GetSpec().GetJob() == nil {
			return resource.Invalidf(
				"%s: dependency %s is not a job and never completes: use the condition started or healthy",
				resourceOf(app), d.GetApp())
		}
	}
	return nil
}

func listsApp(list []*argonv1.AppDependency, name string) bool {
	return slices.ContainsFunc(list, func(d *argonv1.AppDependency) bool { return d.GetApp() == name })
}

// checkVolumeUser returns an error if an app cannot get a volume from its current user, which may
// be nil. Any number of jobs and one other app can take turns in using a volume.
func checkVolumeUser(st *catalog.State, app *catalogv1.App, volume string, user *catalogv1.Machine) error {
	ownerID := user.GetInstanceOf().GetAppId()
	if user == nil || ownerID == app.GetMeta().GetId() || appplan.MayShareVolumes(app, st.Apps.Get(ownerID)) {
		return nil
	}
	return resource.Errorf(resource.ReasonInUse, "%s: volume %s belongs to %s: choose another volume",
		resourceOf(app), volume, volumes.DescribeOwner(user))
}

// checkJobCanRun rejects a new job that should run at once, but whose volume a running service holds. An
// existing or restored job waits for the volume instead.
func checkJobCanRun(st *catalog.State, app *catalogv1.App) error {
	if job := app.GetSpec().GetJob(); job == nil || job.GetSchedule() != "" {
		return nil
	}
	is := resourceOf(app)
	for _, mount := range app.GetSpec().GetVolumes() {
		v, ok := resource.ByName(&st.Volumes, appplan.VolumeName(mount, 1))
		if !ok {
			continue
		}
		owner := st.Apps.Get(volumes.MachineUsing(st, v).GetInstanceOf().GetAppId())
		serving := owner.GetSpec().GetJob() == nil && owner.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING
		if serving && !listsApp(owner.GetSpec().GetDependsOn(), is.Name) {
			return resource.Errorf(resource.ReasonInUse,
				"%s: volume %s is in use by %s: stop that app first, or use a clone of the volume",
				is, v.GetMeta().GetName(), resourceOf(owner))
		}
	}
	return nil
}
