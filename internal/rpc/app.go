package rpc

import (
	"cmp"
	"context"
	"slices"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
)

type appService struct{ *API }

// keptRevisions is how many revisions of a program are kept.
const keptRevisions = 10

// CreateApp answers once the program is recorded.
func (s appService) CreateApp(ctx context.Context, req *connect.Request[argonv1.CreateAppRequest]) (*connect.Response[argonv1.CreateAppResponse], error) {
	name := req.Msg.GetName()
	if err := checkName("app", name); err != nil {
		return nil, err
	}
	view, err := s.write(ctx, name, func(st *catalog.State, txn *catalog.Txn) error {
		if _, ok := byName(&st.Apps, name); ok {
			return exists("app", name)
		}
		if _, ok := byName(&st.Machines, name); ok { // networks know both by their names
			return exists("machine", name)
		}
		g := &argonv1.App{
			Meta: &argonv1.Meta{Id: catalog.NewID(), Name: name, DeletionProtection: req.Msg.GetDeletionProtection()},
			Spec: proto.CloneOf(req.Msg.GetSpec()), Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING, Revision: 1,
		}
		if s := g.GetSpec(); s.GetJob() != nil {
			s.Job.Tasks = max(s.GetJob().GetTasks(), 1)
		} else if s != nil && s.GetInstances() == 0 && !s.GetEverywhere() {
			s.Instances = 1
		}
		if err := cmp.Or(setLabels("app", g.GetMeta(), req.Msg.GetLabels(), nil), planApp(st, g)); err != nil {
			return err
		}
		// Who publishes ports meets at the oldest server's record; see planMachine.
		txn.Create(g).Put(proto.CloneOf(oldest(st)))
		holdGroupOwner(st, g, txn)
		holdSecrets(st, g.GetSpec().GetTemplate(), txn)
		return nil
	})
	return answer(&argonv1.CreateAppResponse{App: view}, err)
}

// SetApp answers once the change is recorded.
func (s appService) SetApp(ctx context.Context, req *connect.Request[argonv1.SetAppRequest]) (*connect.Response[argonv1.SetAppResponse], error) {
	view, err := s.change(ctx, req.Msg, func(st *catalog.State, g *argonv1.App) error {
		setProtection(g.GetMeta(), req.Msg.DeletionProtection)
		if err := setLabels("app", g.GetMeta(), req.Msg.GetLabels(), req.Msg.GetRemoveLabels()); err != nil || req.Msg.GetSpec() == nil {
			return err
		}
		if err := checkVolumeChanges(st, g, req.Msg.GetSpec()); err != nil {
			return err
		}
		return become(st, g, req.Msg.GetSpec(), s.now())
	})
	return answer(&argonv1.SetAppResponse{App: view}, err)
}

// RollBackApp answers once the change is recorded.
func (s appService) RollBackApp(ctx context.Context, req *connect.Request[argonv1.RollBackAppRequest]) (*connect.Response[argonv1.RollBackAppResponse], error) {
	view, err := s.change(ctx, req.Msg, func(st *catalog.State, g *argonv1.App) error {
		i := apps.LastGood(g)
		if to := req.Msg.GetTo(); to != 0 {
			i = slices.IndexFunc(g.GetHistory(), func(r *argonv1.AppRevision) bool { return r.GetRevision() == to })
		} else if i < 0 && len(g.GetHistory()) > 0 {
			return failure(reasonUnsuitable, "all earlier revisions of %s failed: choose one from `argon app history %s` with --to", resource{"app", req.Msg.GetName()}, req.Msg.GetName())
		}
		if i < 0 {
			return failure(reasonUnsuitable, "%s has no such revision: see `argon app history %s`", resource{"app", req.Msg.GetName()}, req.Msg.GetName())
		}
		return become(st, g, apps.RolledBack(g.GetSpec(), g.GetHistory()[i].GetSpec()), s.now())
	})
	return answer(&argonv1.RollBackAppResponse{App: view}, err)
}

// become gives a program another spec. If its copies are to be others it has another revision.
func become(st *catalog.State, g *argonv1.App, spec *argonv1.AppSpec, now *timestamppb.Timestamp) error {
	old := proto.CloneOf(g.GetSpec())
	g.Spec = proto.CloneOf(spec)
	if err := planApp(st, g); err != nil {
		return err
	}
	if !apps.Alike(old, g.GetSpec()) || !apps.SamePlacement(old, g.GetSpec()) {
		revise(g, old, now)
	} else if g.GetUpdatePaused() && !proto.Equal(old, spec) {
		g.UpdatePaused, g.Problem = false, "" // the controller judges the update again
	}
	return nil
}

// revise has a program's copies become what its spec is now, instead of what it was.
func revise(g *argonv1.App, old *argonv1.AppSpec, now *timestamppb.Timestamp) {
	replaced := &argonv1.AppRevision{Revision: g.GetRevision(), Spec: old, Since: now}
	if g.GetUpdatePaused() {
		replaced.Failure, g.Problem = cmp.Or(g.GetProblem(), "update paused"), ""
	}
	g.History = append(g.History, replaced)
	for len(g.History) > keptRevisions {
		oldest := 0
		if apps.LastGood(g) == 0 { // a rollback needs it
			oldest = 1
		}
		g.History = slices.Delete(g.History, oldest, oldest+1)
	}
	g.Revision++
	g.Updating, g.UpdatePaused = true, false
}

// StartApp answers once it is recorded.
func (s appService) StartApp(ctx context.Context, req *connect.Request[argonv1.StartAppRequest]) (*connect.Response[argonv1.StartAppResponse], error) {
	view, err := s.change(ctx, req.Msg, func(_ *catalog.State, g *argonv1.App) error {
		if g.GetSpec().GetJob() != nil && (g.GetRun() == 0 || g.GetRunEnded() != nil) { // now, whatever its time is
			g.Run++
			g.RunStarted, g.RunEnded = s.now(), nil
		}
		g.Desired = argonv1.DesiredState_DESIRED_STATE_RUNNING
		return nil
	})
	return answer(&argonv1.StartAppResponse{App: view}, err)
}

// StopApp answers once it is recorded.
func (s appService) StopApp(ctx context.Context, req *connect.Request[argonv1.StopAppRequest]) (*connect.Response[argonv1.StopAppResponse], error) {
	view, err := s.change(ctx, req.Msg, func(_ *catalog.State, g *argonv1.App) error {
		g.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
		return nil
	})
	return answer(&argonv1.StopAppResponse{App: view}, err)
}

// RestartApp answers once it is recorded: its copies are replaced by the same.
func (s appService) RestartApp(ctx context.Context, req *connect.Request[argonv1.RestartAppRequest]) (*connect.Response[argonv1.RestartAppResponse], error) {
	view, err := s.change(ctx, req.Msg, func(_ *catalog.State, g *argonv1.App) error {
		if g.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
			return failure(reasonNotRunning, "%s is stopped: start it with `argon app start %s`", resource{"app", req.Msg.GetName()}, req.Msg.GetName())
		}
		g.Revision++
		g.Restart, g.Updating, g.UpdatePaused = g.GetRevision(), true, false
		return nil
	})
	return answer(&argonv1.RestartAppResponse{App: view}, err)
}

// change changes a program's record, and shows it as it is then.
func (s appService) change(ctx context.Context, req ofRecord, change func(*catalog.State, *argonv1.App) error) (*argonv1.AppView, error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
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
			if err := setAppReplicas(st, txn, old, g); err != nil {
				return err
			}
		}
		p.sign(ctx, st, g.GetMeta())
		txn.Put(g)
		holdGroupOwner(st, g, txn)
		holdSecrets(st, g.GetSpec().GetTemplate(), txn)
		if len(g.GetSpec().GetTemplate().GetPorts()) > 0 {
			txn.Put(proto.CloneOf(oldest(st)))
		}
		return nil
	})
}

// write records a program, and shows it.
func (s appService) write(ctx context.Context, name string, plan func(*catalog.State, *catalog.Txn) error) (*argonv1.AppView, error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	st, err := p.changed(ctx, plan)
	if err != nil {
		return nil, err
	}
	g, ok := byName(&st.Apps, name)
	if !ok {
		return nil, notFound("app", name)
	}
	return appView(st, g), nil
}

func (s appService) now() *timestamppb.Timestamp {
	if p := s.local.Parts(); p != nil {
		return timestamppb.New(p.Now())
	}
	return timestamppb.Now()
}

// appOf is the program that a request is about, unless it is being removed.
func appOf(st *catalog.State, req ofRecord) (*argonv1.App, error) {
	g, ok := byName(&st.Apps, req.GetName())
	switch {
	case !ok:
		return nil, notFound("app", req.GetName())
	case g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED:
		return nil, failure(reasonBeingRemoved, "%s is being removed", resource{"app", req.GetName()})
	}
	return g, unchanged("app", g.GetMeta(), req)
}

func (s appService) ListApps(ctx context.Context, req *connect.Request[argonv1.ListAppsRequest]) (*connect.Response[argonv1.ListAppsResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := page(req.Msg, byNames(&st.Apps, req.Msg.GetNamePrefix()), func(*argonv1.App) bool { return true })
	return answer(&argonv1.ListAppsResponse{Apps: views(st, list, appView), NextPageToken: next}, err)
}

func (s appService) GetApp(ctx context.Context, req *connect.Request[argonv1.GetAppRequest]) (*connect.Response[argonv1.GetAppResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	g, ok := byName(&st.Apps, req.Msg.GetName())
	if !ok {
		return nil, notFound("app", req.Msg.GetName())
	}
	return answer(&argonv1.GetAppResponse{App: appView(st, g)}, nil)
}

// WatchApp implements the call.
func (s appService) WatchApp(ctx context.Context, req *connect.Request[argonv1.WatchAppRequest], stream *connect.ServerStream[argonv1.WatchAppResponse]) error {
	p, err := s.parts()
	if err != nil {
		return err
	}
	return watch(ctx, p, func(st *catalog.State) (*argonv1.AppView, error) {
		g, ok := byName(&st.Apps, req.Msg.GetName())
		if !ok {
			return nil, notFound("app", req.Msg.GetName())
		}
		return appView(st, g), nil
	}, func(v *argonv1.AppView) error { return stream.Send(&argonv1.WatchAppResponse{App: v}) })
}

// RemoveApp answers once nothing of the program is left but its volumes.
func (s appService) RemoveApp(ctx context.Context, req *connect.Request[argonv1.RemoveAppRequest]) (*connect.Response[argonv1.RemoveAppResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	var id string
	var kept []string
	err = p.change(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		g, ok := byName(&st.Apps, req.Msg.GetName())
		if !ok {
			return notFound("app", req.Msg.GetName())
		}
		id, kept = g.GetMeta().GetId(), nil
		for m := range st.CopiesOf(id) {
			if err := keptBy(resource{"app", req.Msg.GetName()}, slices.Collect(st.AddressesTo(m.GetMeta().GetId()))); err != nil {
				return err
			}
			for _, v := range m.GetSpec().GetVolumeIds() {
				kept = append(kept, cmp.Or(st.Volumes.Get(v).GetMeta().GetName(), v))
			}
		}
		if g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED {
			return nil // somebody else has begun; wait with them
		}
		if err := cmp.Or(unchanged("app", g.GetMeta(), req.Msg), checkUnprotected("app", g.GetMeta())); err != nil {
			return err
		}
		over := g.GetRunEnded() != nil && g.GetSpec().GetJob().GetSchedule() == ""
		if g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && !over && !req.Msg.GetForce() {
			return failure(reasonRunning, "%s runs: stop it first, or remove it with --force", resource{"app", req.Msg.GetName()})
		}
		if err := checkLosses(resource{"app", req.Msg.GetName()}, req.Msg, p.appLosses(ctx, st, g)); err != nil {
			return err
		}
		g = proto.CloneOf(g)
		p.sign(ctx, st, g.GetMeta())
		g.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED
		txn.Put(g)
		return nil
	})
	if err != nil {
		return nil, err
	}
	if _, err = p.await(ctx, func(st *catalog.State) bool { return st.Apps.Get(id) == nil }); err != nil {
		return nil, err
	}
	if err := p.Copies.ForgetApp(ctx, id); err != nil { // they are in nobody's way
		p.Log.Warn("a program's keys are left", "app", req.Msg.GetName(), "err", err)
	}
	slices.Sort(kept)
	return answer(&argonv1.RemoveAppResponse{KeptVolumes: slices.Compact(kept)}, err)
}

func appView(st *catalog.State, g *argonv1.App) *argonv1.AppView {
	id := g.GetSpec().GetTemplate().GetContainer().GetImageId()
	v := &argonv1.AppView{App: g, Image: cmp.Or(st.Images.Get(id).GetMeta().GetName(), id, "(bus)")}
	if record.Word(g.GetDesired()) == "running" {
		v.Desired = uint32(len(apps.Places(st, g)))
	}
	copies := slices.SortedFunc(st.CopiesOf(g.GetMeta().GetId()), func(a, b *argonv1.Machine) int {
		return cmp.Compare(a.GetInstanceOf().GetNumber(), b.GetInstanceOf().GetNumber())
	})
	for _, m := range copies {
		v.Instances = append(v.Instances, machineView(st, m))
		if record.Well(m) && placement.Alive(st, m.GetAssignment().GetServerId()) { // a lost server cannot update the status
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
