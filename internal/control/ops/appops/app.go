package appops

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/apiview"
	"github.com/argon-cluster/argon/internal/control/ops/networkops"
	"github.com/argon-cluster/argon/internal/control/ops/volumeops"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/quarantine"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
)

// Apps implements the operations on apps and their instances.
type Apps struct {
	Parts *ops.Parts
}

// KeptRevisions is the number of revisions kept in an app's history.
const KeptRevisions = 10

// CreateApp creates an app. It returns once the app is recorded.
func (s Apps) CreateApp(ctx context.Context, req *argonv1.CreateAppRequest) (*argonv1.CreateAppResponse, error) {
	name := req.GetName()
	if err := ops.CheckName("app", name); err != nil {
		return nil, err
	}
	if err := checkNotFileServer(name, req.GetSpec()); err != nil {
		return nil, err
	}
	view, err := s.write(ctx, name, func(st *catalog.State, txn *catalog.Txn) error { return PlanCreate(st, txn, req, nil) })
	if err != nil {
		return nil, err
	}
	return &argonv1.CreateAppResponse{App: view, Warnings: imageWarnings(s.Parts.CachedState(ctx), view.GetApp())}, nil
}

// PlanCreate validates a new app and adds its creation to a transaction. The subvolume is nil except
// for a share in a Ceph store.
func PlanCreate(st *catalog.State, txn *catalog.Txn, req *argonv1.CreateAppRequest, subvolume *argonv1.Subvolume) error {
	name := req.GetName()
	if other, ok := ops.ByName(&st.Apps, name); ok {
		return ops.AlreadyExists(resourceOf(other).Kind, name)
	}
	if _, ok := ops.ByName(&st.Machines, name); ok { // apps and machines share one namespace in networks
		return ops.AlreadyExists("machine", name)
	}
	g := &argonv1.App{
		Meta: &argonv1.Meta{Id: catalog.NewID(), Project: st.Project(), Name: name, DeletionProtection: req.GetDeletionProtection()},
		Spec: proto.CloneOf(req.GetSpec()), Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING, Revision: 1, Subvolume: subvolume,
	}
	if s := g.GetSpec(); s.GetJob() != nil {
		s.Job.Tasks = max(s.GetJob().GetTasks(), 1)
	} else if s != nil && s.GetInstances() == 0 && !s.GetEverywhere() {
		s.Instances = 1
	}
	if err := cmp.Or(ops.SetLabels(record.AppNoun(g), g.GetMeta(), req.GetLabels(), nil), planApp(st, g)); err != nil {
		return err
	}
	if err := checkJobCanRun(st, g); err != nil {
		return err
	}
	txn.Create(g)
	guardReferences(st, g, txn)
	return nil
}

// SetApp updates an app. It returns once the change is recorded.
func (s Apps) SetApp(ctx context.Context, req *argonv1.SetAppRequest) (*argonv1.SetAppResponse, error) {
	view, err := s.change(ctx, req, func(st *catalog.State, g *argonv1.App) error {
		if err := cmp.Or(checkNotShare(g), checkNotServerMount(g), checkNotFileServer(req.GetName(), req.GetSpec())); err != nil {
			return err
		}
		return s.PlanUpdate(st, g, req)
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetAppResponse{App: view, Warnings: imageWarnings(s.Parts.CachedState(ctx), view.GetApp())}, nil
}

// PlanUpdate validates a change and applies it to g, which must be a copy of the app's record.
func (s Apps) PlanUpdate(st *catalog.State, g *argonv1.App, req *argonv1.SetAppRequest) error {
	ops.SetProtection(g.GetMeta(), req.DeletionProtection)
	if err := ops.SetLabels(record.AppNoun(g), g.GetMeta(), req.GetLabels(), req.GetRemoveLabels()); err != nil || req.GetSpec() == nil {
		return err
	}
	if err := checkVolumeChanges(st, g, req.GetSpec()); err != nil {
		return err
	}
	return applySpec(st, g, req.GetSpec(), timestamppb.New(s.Parts.Now()))
}

// RollBackApp returns an app to an earlier revision. It returns once the change is recorded.
func (s Apps) RollBackApp(ctx context.Context, req *argonv1.RollBackAppRequest) (*argonv1.RollBackAppResponse, error) {
	view, err := s.change(ctx, req, func(st *catalog.State, g *argonv1.App) error {
		if err := checkNotShare(g); err != nil {
			return err
		}
		i := apps.RollbackTarget(g)
		if to := req.GetTo(); to != 0 {
			i = slices.IndexFunc(g.GetHistory(), func(r *argonv1.AppRevision) bool { return r.GetRevision() == to })
		} else if i < 0 && len(g.GetHistory()) > 0 {
			return ops.Errorf(ops.ReasonUnsuitable, "all earlier revisions of %s failed, so the target revision must be specified", ops.Resource{Kind: "app", Name: req.GetName()}).
				Suggest(ops.Remedy(ops.ActionListRevisions, "app", req.GetName()))
		}
		if i < 0 {
			return ops.Errorf(ops.ReasonUnsuitable, "%s has no such revision to roll back to", ops.Resource{Kind: "app", Name: req.GetName()}).
				Suggest(ops.Remedy(ops.ActionListRevisions, "app", req.GetName()))
		}
		return rollBackTo(st, g, g.GetHistory()[i].GetSpec(), timestamppb.New(s.Parts.Now()))
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.RollBackAppResponse{App: view}, nil
}

// applySpec replaces an app's spec. It creates a new revision if the instances must change.
func applySpec(st *catalog.State, g *argonv1.App, spec *argonv1.AppSpec, now *timestamppb.Timestamp) error {
	old := proto.CloneOf(g.GetSpec())
	g.Spec = proto.CloneOf(spec)
	if err := planApp(st, g); err != nil {
		return err
	}
	if g.GetSpec().GetSingleton() && !old.GetSingleton() {
		return ops.Errorf(ops.ReasonUnsuitable, "%s cannot become a singleton, because an instance on a disconnected server would keep running: remove the app and create it again",
			ops.Resource{Kind: "app", Name: g.GetMeta().GetName()})
	}
	// Scaling an app must not roll out a version of a secret from which the app was rolled back.
	if unchanged := withSecretVersions(st, g.GetSpec(), spec); apps.SameInstances(old, unchanged) {
		g.Spec = unchanged
	}
	startUpdate(st, g, old, now)
	return nil
}

// startUpdate records the consequences of a change from the old spec to the app's current, validated spec.
func startUpdate(st *catalog.State, g *argonv1.App, old *argonv1.AppSpec, now *timestamppb.Timestamp) {
	if g.GetSpec().GetJob() == nil {
		g.Run, g.RunStarted, g.RunEnded = 0, nil, nil
	}
	resumeUpdate(g)
	if !apps.SameInstances(old, g.GetSpec()) || !apps.SamePlacement(old, g.GetSpec()) {
		NewRevision(st, g, old, now)
	} else if g.GetUpdatePaused() && !proto.Equal(old, g.GetSpec()) {
		g.UpdatePaused, g.Problem = false, "" // the controller reevaluates the update
	}
}

// resumeUpdate lets the controller verify a revision that was created while the app ran no instance.
func resumeUpdate(g *argonv1.App) { g.Updating = g.GetUpdating() || g.GetUnverified() }

// NewRevision starts an update of an app's instances from the old spec to its current one.
func NewRevision(st *catalog.State, g *argonv1.App, old *argonv1.AppSpec, now *timestamppb.Timestamp) {
	replaced := &argonv1.AppRevision{Revision: g.GetRevision(), Spec: old, Since: now}
	replaced.Unverified = g.GetUnverified() || apps.FirstRevisionNeverRan(st, g)
	if failed := g.GetFailedUpdate(); failed.GetRevision() == g.GetRevision() {
		replaced.Failure = failed.GetReason()
	} else {
		g.FailedUpdate = nil
	}
	if g.GetUpdatePaused() {
		replaced.Failure, g.Problem = cmp.Or(g.GetProblem(), "update paused"), ""
	}
	g.History = append(g.History, replaced)
	for len(g.History) > KeptRevisions {
		oldest := 0
		if apps.RollbackTarget(g) == 0 { // keep the last good revision, which a rollback needs
			oldest = 1
		}
		g.History = slices.Delete(g.History, oldest, oldest+1)
	}
	g.Revision++
	g.Updating, g.UpdatePaused, g.Unverified = true, false, g.GetSpec().GetJob() == nil
}

// StartApp starts an app. It returns once the request is recorded.
func (s Apps) StartApp(ctx context.Context, req *argonv1.StartAppRequest) (*argonv1.StartAppResponse, error) {
	view, err := s.change(ctx, req, func(_ *catalog.State, g *argonv1.App) error {
		if g.GetSpec().GetJob() != nil && (g.GetRun() == 0 || g.GetRunEnded() != nil) { // run now, regardless of the schedule
			g.Run++
			g.RunStarted, g.RunEnded = timestamppb.New(s.Parts.Now()), nil
		}
		g.Desired = argonv1.DesiredState_DESIRED_STATE_RUNNING
		resumeUpdate(g)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.StartAppResponse{App: view}, nil
}

// StopApp stops an app. It returns once the request is recorded.
func (s Apps) StopApp(ctx context.Context, req *argonv1.StopAppRequest) (*argonv1.StopAppResponse, error) {
	view, err := s.change(ctx, req, func(_ *catalog.State, g *argonv1.App) error {
		g.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.StopAppResponse{App: view}, nil
}

// RestartApp replaces an app's instances with identical ones. It returns once the request is
// recorded.
func (s Apps) RestartApp(ctx context.Context, req *argonv1.RestartAppRequest) (*argonv1.RestartAppResponse, error) {
	view, err := s.change(ctx, req, func(_ *catalog.State, g *argonv1.App) error {
		if g.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
			return ops.Errorf(ops.ReasonNotRunning, "%s is stopped", resourceOf(g)).
				Suggest(ops.Remedy(ops.ActionStart, "app", req.GetName()))
		}
		g.Revision++
		g.Restart, g.Updating, g.UpdatePaused, g.FailedUpdate = g.GetRevision(), true, false, nil
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.RestartAppResponse{App: view}, nil
}

// change updates an app's record and returns the updated app in its API form.
func (s Apps) change(ctx context.Context, req ops.RecordRequest, change func(*catalog.State, *argonv1.App) error) (*argonv1.AppView, error) {
	return s.write(ctx, req.GetName(), func(st *catalog.State, txn *catalog.Txn) error {
		old, err := appOf(st, req)
		if err != nil {
			return err
		}
		g := proto.CloneOf(old)
		if err := change(st, g); err != nil || proto.Equal(old, g) {
			return err
		}
		if _, update := req.(*argonv1.SetAppRequest); update { // a rollback must not drop replicas
			if err := volumeops.SetAppReplicas(st, txn, old, g); err != nil {
				return err
			}
		}
		s.Parts.SetChangedBy(ctx, st, g.GetMeta())
		txn.Put(g)
		guardReferences(st, g, txn)
		return nil
	})
}

// write commits a transaction and then returns the named app in its API form.
func (s Apps) write(ctx context.Context, name string, plan func(*catalog.State, *catalog.Txn) error) (*argonv1.AppView, error) {
	st, err := s.Parts.UpdateAndRead(ctx, plan)
	if err != nil {
		return nil, err
	}
	g, ok := ops.ByName(&st.Apps, name)
	if !ok {
		return nil, ops.NotFound("app", name)
	}
	return AppView(st, g), nil
}

// appOf returns the app that a request names, or an error if the app is being removed.
func appOf(st *catalog.State, req ops.RecordRequest) (*argonv1.App, error) {
	g, ok := ops.ByName(&st.Apps, req.GetName())
	switch {
	case !ok:
		return nil, ops.NotFound("app", req.GetName())
	case g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED:
		return nil, ops.Errorf(ops.ReasonBeingRemoved, "%s is being removed", resourceOf(g))
	}
	return g, ops.CheckRevision(record.AppNoun(g), g.GetMeta(), req)
}

func (s Apps) ListApps(ctx context.Context, req *argonv1.ListAppsRequest) (*argonv1.ListAppsResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := ops.Page(req, ops.ByNames(&st.Apps, req.GetNamePrefix()), func(*argonv1.App) bool { return true })
	if err != nil {
		return nil, err
	}
	return &argonv1.ListAppsResponse{Apps: ops.MapViews(st, list, AppView), NextPageToken: next}, nil
}

func (s Apps) GetApp(ctx context.Context, req *argonv1.GetAppRequest) (*argonv1.GetAppResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	g, ok := ops.ByName(&st.Apps, req.GetName())
	if !ok {
		return nil, ops.NotFound("app", req.GetName())
	}
	return &argonv1.GetAppResponse{App: AppView(st, g)}, nil
}

// WatchApp sends the client an app's current state whenever that state changes.
func (s Apps) WatchApp(ctx context.Context, req *argonv1.WatchAppRequest, stream ops.Sender[argonv1.WatchAppResponse]) error {
	return ops.Watch(ctx, s.Parts, func(st *catalog.State) (*argonv1.AppView, error) {
		g, ok := ops.ByName(&st.Apps, req.GetName())
		if !ok {
			return nil, ops.NotFound("app", req.GetName())
		}
		return AppView(st, g), nil
	}, func(v *argonv1.AppView) error { return stream.Send(&argonv1.WatchAppResponse{App: v}) })
}

// RemoveApp removes an app and its instances, and returns once they are gone. The app's volumes are
// kept.
func (s Apps) RemoveApp(ctx context.Context, req *argonv1.RemoveAppRequest) (*argonv1.RemoveAppResponse, error) {
	return s.Remove(ctx, req, func(_ *catalog.State, g *argonv1.App) error { return checkNotShare(g) })
}

// Remove is like RemoveApp, but also removes the app of a share. It first calls check, in the same
// transaction, and fails if check does.
func (s Apps) Remove(ctx context.Context, req *argonv1.RemoveAppRequest, check func(*catalog.State, *argonv1.App) error) (*argonv1.RemoveAppResponse, error) {
	var id string
	var kept []string
	err := s.Parts.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		g, ok := ops.ByName(&st.Apps, req.GetName())
		if !ok {
			return ops.NotFound("app", req.GetName())
		}
		if err := check(st, g); err != nil {
			return err
		}
		id, kept = g.GetMeta().GetId(), nil
		for m := range st.InstancesOf(id) {
			if err := networkops.CheckNoFloatingIPs(resourceOf(g), slices.Collect(st.FloatingIPsOf(m.GetMeta().GetId()))); err != nil {
				return err
			}
			for _, v := range m.GetSpec().GetVolumeIds() {
				kept = append(kept, cmp.Or(st.Volumes.Get(v).GetMeta().GetName(), v))
			}
		}
		if err := checkInstancesStoppable(st, id, "remove app "+req.GetName()); err != nil {
			return err
		}
		if g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED {
			return nil // removal is already in progress; wait for it
		}
		if err := cmp.Or(ops.CheckRevision(resourceOf(g).Kind, g.GetMeta(), req), ops.CheckUnprotected(resourceOf(g).Kind, g.GetMeta())); err != nil {
			return err
		}
		over := g.GetRunEnded() != nil && g.GetSpec().GetJob().GetSchedule() == ""
		if g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && !over && !req.GetForce() {
			return ops.Errorf(ops.ReasonRunning, "%s is running: stop it first, or remove it with --force", ops.Resource{Kind: "app", Name: req.GetName()})
		}
		if err := ops.CheckLosses(ops.Resource{Kind: "app", Name: req.GetName()}, req, appLosses(ctx, s.Parts, st, g)); err != nil {
			return err
		}
		g = proto.CloneOf(g)
		s.Parts.SetChangedBy(ctx, st, g.GetMeta())
		g.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED
		if v := g.GetSubvolume(); v != nil {
			v.Problem = "" // from now on, only a failure to delete the subvolume matters
		}
		txn.Put(g)
		return nil
	})
	if err != nil {
		return nil, err
	}
	var held error
	_, err = s.Parts.Await(ctx, func(st *catalog.State) bool {
		held = cmp.Or(checkInstancesStoppable(st, id, "finish removing app "+req.GetName()), checkSubvolumeDeletion(st.Apps.Get(id)))
		return held != nil || st.Apps.Get(id) == nil
	})
	if err := cmp.Or(err, held); err != nil {
		return nil, err
	}
	if err := s.Parts.Instances.ForgetApp(ctx, id); err != nil { // leftover keys are harmless
		s.Parts.Log.Warn("failed to delete the app's keys", "app", req.GetName(), "err", err)
	}
	slices.Sort(kept)
	return &argonv1.RemoveAppResponse{KeptVolumes: slices.Compact(kept)}, nil
}

// checkInstancesStoppable applies ops.CheckStoppable to all instances of an app.
func checkInstancesStoppable(st *catalog.State, appID, action string) error {
	for m := range st.InstancesOf(appID) {
		if err := ops.CheckStoppable(st, m, action); err != nil {
			return err
		}
	}
	return nil
}

// crashLoop describes an instance that has crashed repeatedly and reports no current failure, or returns "".
func crashLoop(st *catalog.State, g *argonv1.App) string {
	for m := range st.InstancesOf(g.GetMeta().GetId()) {
		if s := m.GetStatus(); record.ToRun(m) && apps.InCrashLoop(m) && s.GetReason() == "" {
			return fmt.Sprintf("instance %d is in a crash loop: %s", m.GetInstanceOf().GetNumber(), s.GetLastFailure())
		}
	}
	return ""
}

func AppView(st *catalog.State, g *argonv1.App) *argonv1.AppView {
	reason := cmp.Or(quarantine.Reason(st, catalog.KindApp, g), g.GetProblem(), crashLoop(st, g))
	if reason != g.GetProblem() {
		g = proto.CloneOf(g)
		g.Problem = reason
	}
	id := g.GetSpec().GetTemplate().GetContainer().GetImageId()
	v := &argonv1.AppView{App: g, Image: cmp.Or(st.Images.Get(id).GetMeta().GetName(), id, "(bus)")}
	if record.IsShare(g) {
		v.Image = "(share)"
	} else if record.ServerMount(g.GetSpec().GetTemplate()) != nil {
		v.Image = "(mount)"
	}
	c := g.GetSpec().GetTemplate().GetContainer()
	v.UsesImageHealthCheck = !apps.HasProbe(c.GetHealth()) && apps.HealthCheck(st, c, g.GetSpec().GetJob() != nil) != nil
	if record.FormatEnum(g.GetDesired()) == "running" {
		v.Desired = uint32(len(apps.Slots(st, g)))
	}
	instances := slices.SortedFunc(st.InstancesOf(g.GetMeta().GetId()), func(a, b *argonv1.Machine) int {
		return cmp.Compare(a.GetInstanceOf().GetNumber(), b.GetInstanceOf().GetNumber())
	})
	for _, m := range instances {
		v.Instances = append(v.Instances, apiview.Machine(st, m))
		if record.Healthy(m) && placement.Alive(st, m.GetAssignment().GetServerId()) { // a lost server cannot update the status
			v.Healthy++
		}
		if g.GetSpec().GetJob() == nil {
			continue
		}
		switch apps.TaskState(g, m) {
		case apps.TaskDone:
			v.Done++
		case apps.TaskFailed:
			v.Failed++
		}
	}
	if next, err := apps.Due(g); err == nil && g.GetSpec().GetJob().GetSchedule() != "" {
		v.NextRun = timestamppb.New(next)
	}
	return v
}
