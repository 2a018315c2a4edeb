package apps

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// View returns the public form of an app.
func View(st *catalog.State, app *catalogv1.App) *argonv1.App {
	id := app.GetSpec().GetTemplate().GetContainer().GetImageId()
	v := resource.Present(st, &argonv1.App{Status: schema.Pick(&argonv1.AppStatus{}, proto.CloneOf(app))}, app, Spec(app))
	for _, r := range v.GetStatus().GetHistory() {
		schema.RewriteReferences(r, st.TargetName)
	}
	v.Status.Problem = cmp.Or(quarantine.Reason(st, catalog.KindApp, app), appplan.Exited(st, app), app.GetProblem(), crashLoop(st, app))
	v.Status.Image = cmp.Or(st.Images.Get(id).GetMeta().GetName(), id, "(none)")
	if app.GetSpec().GetTemplate().GetContainer().GetBus() {
		v.Status.Image = "(bus)"
	} else if record.IsShare(app) {
		v.Status.Image, v.Meta.ManagedBy = "(share)", "share "+app.GetMeta().GetName()
	} else if record.ServerMount(app.GetSpec().GetTemplate()) != nil {
		v.Status.Image, v.Meta.ManagedBy = "(mount)", "a server's mount of a share"
	}
	c := app.GetSpec().GetTemplate().GetContainer()
	v.Status.UsesImageHealthCheck = !appplan.HasProbe(c.GetHealth()) && appplan.HealthCheck(st, c, app.GetSpec().GetJob() != nil) != nil
	if app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING {
		v.Status.DesiredInstances = uint32(len(appplan.Slots(st, app)))
	}
	instances := slices.SortedFunc(st.InstancesOf(app.GetMeta().GetId()), func(a, b *catalogv1.Machine) int {
		return cmp.Compare(a.GetInstanceOf().GetNumber(), b.GetInstanceOf().GetNumber())
	})
	for _, m := range instances {
		v.Status.Instances = append(v.Status.Instances, apiview.Machine(st, m))
		if record.Healthy(m) && placement.Alive(st, m.GetAssignment().GetServerId()) { // a lost server cannot update the status
			v.Status.Healthy++
		}
		switch outcome(app, m) {
		case appplan.TaskDone:
			v.Status.Done++
		case appplan.TaskFailed:
			v.Status.Failed++
		}
	}
	if next, err := appplan.Due(app); err == nil && app.GetSpec().GetJob().GetSchedule() != "" {
		v.Status.NextRun = timestamppb.New(next)
	}
	pending, failure := progress(v)
	schema.SetConditions(v, pending, failure)
	ready := schema.Condition(v, schema.Ready)
	for _, m := range instances {
		if since := m.GetStatus().GetSince(); record.Running(m) && since.AsTime().After(ready.GetSince().AsTime()) {
			ready.Since = proto.CloneOf(since)
		}
	}
	return v
}

// outcome returns the state of a task. An instance that its restart policy keeps stopped counts as a task that has ended.
func outcome(app *catalogv1.App, m *catalogv1.Machine) appplan.TaskPhase {
	if app.GetSpec().GetJob() != nil {
		return appplan.TaskState(app, m)
	}
	return appplan.Ending(app, m)
}

// crashLoop describes an instance that has crashed repeatedly and reports no current failure, or returns "".
func crashLoop(st *catalog.State, app *catalogv1.App) string {
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		if s := m.GetStatus(); record.ToRun(m) && appplan.InCrashLoop(m.GetStatus()) && s.GetReason() == "" {
			return fmt.Sprintf("instance %d is in a crash loop: %s", m.GetInstanceOf().GetNumber(), s.GetLastFailure())
		}
	}
	return ""
}

// progress returns the arguments of schema.SetConditions. A job is ready when it has completed or awaits its schedule.
func progress(app *argonv1.App) (pending, failure string) {
	s, job := app.GetStatus(), app.GetSpec().GetJob()
	placed := func(m *argonv1.Machine) bool { return m.GetStatus().GetAssignedServerId() != "" }
	switch {
	case s.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING:
		if slices.ContainsFunc(s.GetInstances(), placed) {
			return "stopping", ""
		}
	case job != nil && s.GetRunEnded() == nil && (job.GetSchedule() == "" || s.GetRun() > 0):
		return cmp.Or(appplan.Blocker(s), fmt.Sprintf("%d of %d tasks done", s.GetDone(), s.GetDesiredInstances())), ""
	case job != nil && s.GetFailed() > 0:
		return "", fmt.Sprintf("%d of %d tasks failed", s.GetFailed(), s.GetDesiredInstances())
	case job != nil:
	case s.GetFailedUpdate().GetRolledBack():
		return "", "update failed: " + s.GetFailedUpdate().GetReason() + "; the next update or restart clears this failure"
	case s.GetUpdatePaused():
		return "", "update failed: " + cmp.Or(s.GetFailedUpdate().GetReason(), s.GetProblem())
	case !s.GetUpdating() && (instanceFailure(s) != "" || s.GetFailed() > 0):
		return "", cmp.Or(s.GetProblem(), instanceFailure(s))
	case s.GetHealthy()+s.GetDone() != s.GetDesiredInstances() || len(s.GetInstances()) != int(s.GetDesiredInstances()):
		return cmp.Or(appplan.Blocker(s), fmt.Sprintf("%d of %d instances healthy", s.GetHealthy(), s.GetDesiredInstances())), ""
	case s.GetUpdating():
		return cmp.Or(appplan.Blocker(s), "updating"), ""
	}
	return "", ""
}

// instanceFailure describes an instance that cannot start, keeps crashing or could not grow a volume, or returns "".
func instanceFailure(app *argonv1.AppStatus) string {
	for _, m := range app.GetInstances() {
		s, failed := m.GetStatus(), schema.Condition(m, schema.Failed)
		switch {
		case s.GetState() == argonv1.MachineState_MACHINE_STATE_FAILED && appplan.InCrashLoop(s):
			return strings.TrimSuffix("an instance is in a crash loop: "+s.GetReason(), ": ")
		case failed.GetHolds() && s.GetCrashes() == 0:
			return fmt.Sprintf("instance %d has failed: %s", s.GetInstanceOf().GetNumber(), failed.GetMessage())
		}
		for _, d := range s.GetDiskSizes() {
			if d.GetError() != "" {
				return fmt.Sprintf("the online resize of volume %s has failed: %s", d.GetVolumeId(), d.GetError())
			}
		}
	}
	return ""
}
