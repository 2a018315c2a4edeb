package apps

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// Service implements the operations on apps and their instances.
type Service struct {
	Env *resource.Env
}

// KeptRevisions is the number of revisions kept in an app's history.
const KeptRevisions = 10

// CreateApp creates an app. It returns once the app is recorded.
func (s Service) CreateApp(ctx context.Context, req *argonv1.CreateAppRequest) (*argonv1.CreateAppResponse, error) {
	name := req.GetName()
	if err := resource.CheckName("app", name); err != nil {
		return nil, err
	}
	if err := checkNotFileServer(name, req.GetSpec()); err != nil {
		return nil, err
	}
	view, err := s.write(ctx, name, func(st *catalog.State, txn *catalog.Txn) error { return PlanCreate(st, txn, req, nil) })
	if err != nil {
		return nil, err
	}
	return &argonv1.CreateAppResponse{App: view, Warnings: imageWarnings(s.Env.CachedState(ctx), view.GetApp())}, nil
}

// PlanCreate validates a new app and adds its creation to a transaction. The subvolume is nil except
// for a share in a Ceph store.
func PlanCreate(st *catalog.State, txn *catalog.Txn, req *argonv1.CreateAppRequest, subvolume *argonv1.Subvolume) error {
	name := req.GetName()
	if other, ok := resource.ByName(&st.Apps, name); ok {
		return resource.AlreadyExists(resourceOf(other).Kind, name)
	}
	if _, ok := resource.ByName(&st.Machines, name); ok { // apps and machines share one namespace in networks
		return resource.AlreadyExists("machine", name)
	}
	app := &argonv1.App{
		Meta: &argonv1.Meta{Id: catalog.NewID(), Project: st.Project(), Name: name, DeletionProtection: req.GetDeletionProtection()},
		Spec: proto.CloneOf(req.GetSpec()), Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING, Revision: 1, Subvolume: subvolume,
	}
	if s := app.GetSpec(); s.GetJob() != nil {
		s.Job.Tasks = max(s.GetJob().GetTasks(), 1)
	} else if s != nil && s.GetInstances() == 0 && !s.GetEverywhere() {
		s.Instances = 1
	}
	if err := resource.SetLabels(record.AppNoun(app), app.GetMeta(), req.GetLabels(), nil); err != nil {
		return err
	}
	if err := planApp(st, app); err != nil {
		return err
	}
	if err := checkJobCanRun(st, app); err != nil {
		return err
	}
	txn.Create(app)
	guardReferences(st, app, txn)
	return nil
}

// SetApp updates an app. It returns once the change is recorded.
func (s Service) SetApp(ctx context.Context, req *argonv1.SetAppRequest) (*argonv1.SetAppResponse, error) {
	view, err := s.change(ctx, req, func(st *catalog.State, app *argonv1.App) error {
		if err := cmp.Or(checkNotShare(app), checkNotServerMount(app), checkNotFileServer(req.GetName(), req.GetSpec())); err != nil {
			return err
		}
		return s.PlanUpdate(st, app, req)
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetAppResponse{App: view, Warnings: imageWarnings(s.Env.CachedState(ctx), view.GetApp())}, nil
}

// PlanUpdate validates a change and applies it to app, which must be a copy of the app's record.
func (s Service) PlanUpdate(st *catalog.State, app *argonv1.App, req *argonv1.SetAppRequest) error {
	resource.SetProtection(app.GetMeta(), req.DeletionProtection)
	if err := resource.SetLabels(record.AppNoun(app), app.GetMeta(), req.GetLabels(),
		req.GetRemoveLabels()); err != nil || req.GetSpec() == nil {
		return err
	}
	if err := checkVolumeChanges(st, app, req.GetSpec()); err != nil {
		return err
	}
	return applySpec(st, app, req.GetSpec(), timestamppb.New(s.Env.Now()))
}

// RollBackApp returns an app to an earlier revision. It returns once the change is recorded.
func (s Service) RollBackApp(ctx context.Context, req *argonv1.RollBackAppRequest) (*argonv1.RollBackAppResponse, error) {
	view, err := s.change(ctx, req, func(st *catalog.State, app *argonv1.App) error {
		if err := checkNotShare(app); err != nil {
			return err
		}
		i := appplan.RollbackTarget(app)
		if to := req.GetTo(); to != 0 {
			i = slices.IndexFunc(app.GetHistory(), func(r *argonv1.AppRevision) bool { return r.GetRevision() == to })
		} else if i < 0 && len(app.GetHistory()) > 0 {
			return resource.Errorf(resource.ReasonUnsuitable,
				"all earlier revisions of %s failed, so the target revision must be specified",
				resource.Object{Kind: "app", Name: req.GetName()}).
				Suggest(resource.Remedy(resource.ActionListRevisions, "app", req.GetName()))
		}
		if i < 0 {
			return resource.Errorf(resource.ReasonUnsuitable, "%s has no such revision to roll back to",
				resource.Object{Kind: "app", Name: req.GetName()}).
				Suggest(resource.Remedy(resource.ActionListRevisions, "app", req.GetName()))
		}
		return rollBackTo(st, app, app.GetHistory()[i].GetSpec(), timestamppb.New(s.Env.Now()))
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.RollBackAppResponse{App: view}, nil
}

// applySpec replaces an app's spec. It creates a new revision if the instances must change.
func applySpec(st *catalog.State, app *argonv1.App, spec *argonv1.AppSpec, now *timestamppb.Timestamp) error {
	old := proto.CloneOf(app.GetSpec())
	app.Spec = proto.CloneOf(spec)
	if err := planApp(st, app); err != nil {
		return err
	}
	if app.GetSpec().GetSingleton() && !old.GetSingleton() {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s cannot become a singleton, because an instance on a disconnected server would keep running: remove the app and create it again",
			resource.Object{Kind: "app", Name: app.GetMeta().GetName()})
	}
	// Scaling an app must not roll out a version of a secret from which the app was rolled back.
	if unchanged := withSecretVersions(st, app.GetSpec(), spec); appplan.SameInstances(old, unchanged) {
		app.Spec = unchanged
	}
	startUpdate(st, app, old, now)
	return nil
}

// startUpdate records the consequences of a change from the old spec to the app's current, validated spec.
func startUpdate(st *catalog.State, app *argonv1.App, old *argonv1.AppSpec, now *timestamppb.Timestamp) {
	if app.GetSpec().GetJob() == nil {
		app.Run, app.RunStarted, app.RunEnded = 0, nil, nil
	}
	resumeUpdate(app)
	if !appplan.SameInstances(old, app.GetSpec()) || !appplan.SamePlacement(old, app.GetSpec()) {
		NewRevision(st, app, old, now)
	} else if app.GetUpdatePaused() && !proto.Equal(old, app.GetSpec()) {
		app.UpdatePaused, app.Problem = false, "" // the controller reevaluates the update
	}
}

// resumeUpdate lets the controller verify a revision that was created while the app ran no instance.
func resumeUpdate(app *argonv1.App) { app.Updating = app.GetUpdating() || app.GetUnverified() }

// NewRevision starts an update of an app's instances from the old spec to its current one.
func NewRevision(st *catalog.State, app *argonv1.App, old *argonv1.AppSpec, now *timestamppb.Timestamp) {
	replaced := &argonv1.AppRevision{Revision: app.GetRevision(), Spec: old, Since: now}
	replaced.Unverified = app.GetUnverified() || appplan.FirstRevisionNeverRan(st, app)
	if failed := app.GetFailedUpdate(); failed.GetRevision() == app.GetRevision() {
		replaced.Failure = failed.GetReason()
	} else {
		app.FailedUpdate = nil
	}
	if app.GetUpdatePaused() {
		replaced.Failure, app.Problem = cmp.Or(app.GetProblem(), "update paused"), ""
	}
	app.History = append(app.History, replaced)
	for len(app.History) > KeptRevisions {
		oldest := 0
		if appplan.RollbackTarget(app) == 0 { // keep the last good revision, which a rollback needs
			oldest = 1
		}
		app.History = slices.Delete(app.History, oldest, oldest+1)
	}
	app.Revision++
	app.Updating, app.UpdatePaused, app.Unverified = true, false, app.GetSpec().GetJob() == nil
}

// StartApp starts an app. It returns once the request is recorded.
func (s Service) StartApp(ctx context.Context, req *argonv1.StartAppRequest) (*argonv1.StartAppResponse, error) {
	view, err := s.change(ctx, req, func(_ *catalog.State, app *argonv1.App) error {
		if app.GetSpec().GetJob() != nil && (app.GetRun() == 0 || app.GetRunEnded() != nil) { // run now, regardless of the schedule
			app.Run++
			app.RunStarted, app.RunEnded = timestamppb.New(s.Env.Now()), nil
		}
		app.Desired = argonv1.DesiredState_DESIRED_STATE_RUNNING
		resumeUpdate(app)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.StartAppResponse{App: view}, nil
}

// StopApp stops an app. It returns once the request is recorded.
func (s Service) StopApp(ctx context.Context, req *argonv1.StopAppRequest) (*argonv1.StopAppResponse, error) {
	view, err := s.change(ctx, req, func(_ *catalog.State, app *argonv1.App) error {
		app.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.StopAppResponse{App: view}, nil
}

// RestartApp replaces an app's instances with identical ones. It returns once the request is
// recorded.
func (s Service) RestartApp(ctx context.Context, req *argonv1.RestartAppRequest) (*argonv1.RestartAppResponse, error) {
	view, err := s.change(ctx, req, func(_ *catalog.State, app *argonv1.App) error {
		if app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
			return resource.Errorf(resource.ReasonNotRunning, "%s is stopped", resourceOf(app)).
				Suggest(resource.Remedy(resource.ActionStart, "app", req.GetName()))
		}
		app.Revision++
		app.Restart, app.Updating, app.UpdatePaused, app.FailedUpdate = app.GetRevision(), true, false, nil
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.RestartAppResponse{App: view}, nil
}

// change updates an app's record and returns the updated app in its API form.
func (s Service) change(
	ctx context.Context, req resource.RecordRequest, change func(*catalog.State, *argonv1.App) error,
) (*argonv1.AppView, error) {
	return s.write(ctx, req.GetName(), func(st *catalog.State, txn *catalog.Txn) error {
		old, err := appOf(st, req)
		if err != nil {
			return err
		}
		app := proto.CloneOf(old)
		if err := change(st, app); err != nil || proto.Equal(old, app) {
			return err
		}
		if _, update := req.(*argonv1.SetAppRequest); update { // a rollback must not drop replicas
			if err := volumes.SetAppReplicas(st, txn, old, app); err != nil {
				return err
			}
		}
		s.Env.SetChangedBy(ctx, st, app.GetMeta())
		txn.Put(app)
		guardReferences(st, app, txn)
		return nil
	})
}

// write commits a transaction and then returns the named app in its API form.
func (s Service) write(ctx context.Context, name string, plan func(*catalog.State, *catalog.Txn) error) (*argonv1.AppView, error) {
	st, err := s.Env.UpdateAndRead(ctx, plan)
	if err != nil {
		return nil, err
	}
	app, ok := resource.ByName(&st.Apps, name)
	if !ok {
		return nil, resource.NotFound("app", name)
	}
	return AppView(st, app), nil
}

// appOf returns the app that a request names, or an error if the app is being removed.
func appOf(st *catalog.State, req resource.RecordRequest) (*argonv1.App, error) {
	app, ok := resource.ByName(&st.Apps, req.GetName())
	switch {
	case !ok:
		return nil, resource.NotFound("app", req.GetName())
	case app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED:
		return nil, resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed", resourceOf(app))
	}
	return app, resource.CheckRevision(record.AppNoun(app), app.GetMeta(), req)
}

func (s Service) ListApps(ctx context.Context, req *argonv1.ListAppsRequest) (*argonv1.ListAppsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(req, resource.ByNames(&st.Apps, req.GetNamePrefix()), func(*argonv1.App) bool { return true })
	if err != nil {
		return nil, err
	}
	return &argonv1.ListAppsResponse{Apps: resource.MapViews(st, list, AppView), NextPageToken: next}, nil
}

func (s Service) GetApp(ctx context.Context, req *argonv1.GetAppRequest) (*argonv1.GetAppResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	app, ok := resource.ByName(&st.Apps, req.GetName())
	if !ok {
		return nil, resource.NotFound("app", req.GetName())
	}
	return &argonv1.GetAppResponse{App: AppView(st, app)}, nil
}

// WatchApp sends the client an app's current state whenever that state changes.
func (s Service) WatchApp(ctx context.Context, req *argonv1.WatchAppRequest, stream resource.Sender[argonv1.WatchAppResponse]) error {
	return resource.Watch(ctx, s.Env, func(st *catalog.State) (*argonv1.AppView, error) {
		app, ok := resource.ByName(&st.Apps, req.GetName())
		if !ok {
			return nil, resource.NotFound("app", req.GetName())
		}
		return AppView(st, app), nil
	}, func(v *argonv1.AppView) error { return stream.Send(&argonv1.WatchAppResponse{App: v}) })
}

// RemoveApp removes an app and its instances, and returns once they are gone. The app's volumes are
// kept.
func (s Service) RemoveApp(ctx context.Context, req *argonv1.RemoveAppRequest) (*argonv1.RemoveAppResponse, error) {
	return s.Remove(ctx, req, func(_ *catalog.State, _ *catalog.Txn, app *argonv1.App) error { return checkNotShare(app) })
}

// Remove is like RemoveApp, but also removes the app of a share. It first calls plan, in the same transaction.
func (s Service) Remove(
	ctx context.Context, req *argonv1.RemoveAppRequest, plan func(*catalog.State, *catalog.Txn, *argonv1.App) error,
) (*argonv1.RemoveAppResponse, error) {
	var id string
	var kept []string
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		app, ok := resource.ByName(&st.Apps, req.GetName())
		if !ok {
			return resource.NotFound("app", req.GetName())
		}
		if err := plan(st, txn, app); err != nil {
			return err
		}
		id, kept = app.GetMeta().GetId(), nil
		for m := range st.InstancesOf(id) {
			if err := networks.CheckNoFloatingIPs(resourceOf(app), slices.Collect(st.FloatingIPsOf(m.GetMeta().GetId()))); err != nil {
				return err
			}
			for _, v := range m.GetSpec().GetVolumeIds() {
				kept = append(kept, cmp.Or(st.Volumes.Get(v).GetMeta().GetName(), v))
			}
		}
		if err := checkInstancesStoppable(st, id, "remove app "+req.GetName()); err != nil {
			return err
		}
		if app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED {
			return nil // removal is already in progress; wait for it
		}
		if err := cmp.Or(resource.CheckRevision(resourceOf(app).Kind, app.GetMeta(), req),
			resource.CheckUnprotected(resourceOf(app).Kind, app.GetMeta())); err != nil {
			return err
		}
		over := app.GetRunEnded() != nil && app.GetSpec().GetJob().GetSchedule() == ""
		if app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && !over && !req.GetForce() {
			return resource.Errorf(resource.ReasonRunning, "%s is running: stop it first, or remove it with --force",
				resource.Object{Kind: "app", Name: req.GetName()})
		}
		if err := resource.CheckLosses(resource.Object{Kind: "app", Name: req.GetName()}, req, appLosses(ctx, s.Env, st, app)); err != nil {
			return err
		}
		app = proto.CloneOf(app)
		s.Env.SetChangedBy(ctx, st, app.GetMeta())
		app.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED
		if v := app.GetSubvolume(); v != nil {
			v.Problem = "" // from now on, only a failure to delete the subvolume matters
		}
		txn.Put(app)
		return nil
	})
	if err != nil {
		return nil, err
	}
	var held error
	_, err = s.Env.Await(ctx, func(st *catalog.State) bool {
		held = cmp.Or(checkInstancesStoppable(st, id, "finish removing app "+req.GetName()), checkSubvolumeDeletion(st.Apps.Get(id)))
		return held != nil || st.Apps.Get(id) == nil
	})
	if err := cmp.Or(err, held); err != nil {
		return nil, err
	}
	if err := s.Env.Instances.ForgetApp(ctx, id); err != nil { // leftover keys are harmless
		s.Env.Log.Warn("failed to delete the app's keys", "app", req.GetName(), "err", err)
	}
	slices.Sort(kept)
	return &argonv1.RemoveAppResponse{KeptVolumes: slices.Compact(kept)}, nil
}

// checkInstancesStoppable applies resource.CheckStoppable to all instances of an app.
func checkInstancesStoppable(st *catalog.State, appID, action string) error {
	for m := range st.InstancesOf(appID) {
		if err := resource.CheckStoppable(st, m, action); err != nil {
			return err
		}
	}
	return nil
}

// crashLoop describes an instance that has crashed repeatedly and reports no current failure, or returns "".
func crashLoop(st *catalog.State, app *argonv1.App) string {
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		if s := m.GetStatus(); record.ToRun(m) && appplan.InCrashLoop(m) && s.GetReason() == "" {
			return fmt.Sprintf("instance %d is in a crash loop: %s", m.GetInstanceOf().GetNumber(), s.GetLastFailure())
		}
	}
	return ""
}

func AppView(st *catalog.State, app *argonv1.App) *argonv1.AppView {
	reason := cmp.Or(quarantine.Reason(st, catalog.KindApp, app), app.GetProblem(), crashLoop(st, app))
	if reason != app.GetProblem() {
		app = proto.CloneOf(app)
		app.Problem = reason
	}
	id := app.GetSpec().GetTemplate().GetContainer().GetImageId()
	v := &argonv1.AppView{App: app, Image: cmp.Or(st.Images.Get(id).GetMeta().GetName(), id, "(bus)")}
	if record.IsShare(app) {
		v.Image = "(share)"
	} else if record.ServerMount(app.GetSpec().GetTemplate()) != nil {
		v.Image = "(mount)"
	}
	c := app.GetSpec().GetTemplate().GetContainer()
	v.UsesImageHealthCheck = !appplan.HasProbe(c.GetHealth()) && appplan.HealthCheck(st, c, app.GetSpec().GetJob() != nil) != nil
	if record.FormatEnum(app.GetDesired()) == "running" {
		v.Desired = uint32(len(appplan.Slots(st, app)))
	}
	instances := slices.SortedFunc(st.InstancesOf(app.GetMeta().GetId()), func(a, b *argonv1.Machine) int {
		return cmp.Compare(a.GetInstanceOf().GetNumber(), b.GetInstanceOf().GetNumber())
	})
	for _, m := range instances {
		v.Instances = append(v.Instances, apiview.Machine(st, m))
		if record.Healthy(m) && placement.Alive(st, m.GetAssignment().GetServerId()) { // a lost server cannot update the status
			v.Healthy++
		}
		if app.GetSpec().GetJob() == nil {
			continue
		}
		switch appplan.TaskState(app, m) {
		case appplan.TaskDone:
			v.Done++
		case appplan.TaskFailed:
			v.Failed++
		}
	}
	if next, err := appplan.Due(app); err == nil && app.GetSpec().GetJob().GetSchedule() != "" {
		v.NextRun = timestamppb.New(next)
	}
	return v
}
