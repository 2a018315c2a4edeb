package apps

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// Service implements the operations on apps and their instances.
type Service struct {
	Env *resource.Env
}

// KeptRevisions is the number of revisions kept in an app's history.
const KeptRevisions = 10

// RollBackApp returns an app to an earlier revision. It returns once the change is recorded.
func (s Service) RollBackApp(ctx context.Context, req *argonv1.RollBackAppRequest) (*argonv1.RollBackAppResponse, error) {
	view, err := s.change(ctx, req, func(st *catalog.State, app *catalogv1.App) error {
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
func applySpec(st *catalog.State, app *catalogv1.App, spec *argonv1.AppSpec, now *timestamppb.Timestamp) error {
	old := proto.CloneOf(app.GetSpec())
	app.Spec = proto.CloneOf(spec)
	if err := planApp(st, app); err != nil {
		return err
	}
	if app.GetSpec().GetSingleton() && !old.GetSingleton() {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s cannot become a singleton, because an instance on a disconnected server would keep running: "+
				"remove the app and create it again",
			resourceOf(app))
	}
	// Scaling an app must not roll out a version of a secret from which the app was rolled back.
	if unchanged := withSecretVersions(st, app.GetSpec(), spec); appplan.SameInstances(old, unchanged) {
		app.Spec = unchanged
	}
	startUpdate(st, app, old, now)
	return nil
}

// startUpdate records the consequences of a change from the old spec to the app's current, validated spec.
func startUpdate(st *catalog.State, app *catalogv1.App, old *argonv1.AppSpec, now *timestamppb.Timestamp) {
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
func resumeUpdate(app *catalogv1.App) { app.Updating = app.GetUpdating() || app.GetUnverified() }

// NewRevision starts an update of an app's instances from the old spec to its current one.
func NewRevision(st *catalog.State, app *catalogv1.App, old *argonv1.AppSpec, now *timestamppb.Timestamp) {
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
	view, err := s.change(ctx, req, func(st *catalog.State, app *catalogv1.App) error {
		if hasEndedInstance(st, app) { // A new revision starts such instances, and leaves the others unaffected.
			app.Revision++
			app.Updating, app.UpdatePaused, app.FailedUpdate = true, false, nil
		}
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

// hasEndedInstance reports whether an app's restart policy keeps one of its instances stopped.
func hasEndedInstance(st *catalog.State, app *catalogv1.App) bool {
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		if appplan.Ending(app, m) != appplan.TaskRunning {
			return true
		}
	}
	return false
}

// StopApp stops an app. It returns once the request is recorded.
func (s Service) StopApp(ctx context.Context, req *argonv1.StopAppRequest) (*argonv1.StopAppResponse, error) {
	view, err := s.change(ctx, req, func(_ *catalog.State, app *catalogv1.App) error {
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
	view, err := s.change(ctx, req, func(_ *catalog.State, app *catalogv1.App) error {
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
	ctx context.Context, req resource.RecordRequest, change func(*catalog.State, *catalogv1.App) error,
) (*argonv1.App, error) {
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, err := appOf(st, req)
		if err != nil {
			return err
		}
		app := proto.CloneOf(old)
		if err := change(st, app); err != nil || proto.Equal(old, app) {
			return err
		}
		return standard.Write{Env: s.Env, State: st, Txn: txn}.Put(ctx, Kind(), old, app)
	})
	if err != nil {
		return nil, err
	}
	app, ok := resource.ByName(&st.Apps, req.GetName())
	if !ok {
		return nil, resource.NotFound("app", req.GetName())
	}
	return View(st, app), nil
}

// appOf returns the app that a request names, or an error if the app is being removed.
func appOf(st *catalog.State, req resource.RecordRequest) (*catalogv1.App, error) {
	app, ok := resource.ByName(&st.Apps, req.GetName())
	switch {
	case !ok:
		return nil, resource.NotFound("app", req.GetName())
	case app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED:
		return nil, resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed", resourceOf(app))
	}
	return app, resource.CheckRevision(record.AppNoun(app), app.GetMeta(), req)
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
