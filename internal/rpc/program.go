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

type programService struct{ *API }

// keptRevisions is how many revisions of a program are kept.
const keptRevisions = 10

// CreateProgram answers once the program is recorded.
func (s programService) CreateProgram(ctx context.Context, req *connect.Request[argonv1.CreateProgramRequest]) (*connect.Response[argonv1.CreateProgramResponse], error) {
	name := req.Msg.GetName()
	if err := checkName("program", name); err != nil {
		return nil, err
	}
	view, err := s.write(ctx, name, func(st *catalog.State, txn *catalog.Txn) error {
		if _, ok := byName(&st.Programs, name); ok {
			return exists("program", name)
		}
		if _, ok := byName(&st.Machines, name); ok { // networks know both by their names
			return exists("machine", name)
		}
		g := &argonv1.Program{
			Meta: &argonv1.Meta{Id: catalog.NewID(), Name: name, DeletionProtection: req.Msg.GetDeletionProtection()},
			Spec: proto.CloneOf(req.Msg.GetSpec()), Wanted: argonv1.Wanted_WANTED_RUNNING, Revision: 1,
		}
		if s := g.GetSpec(); s.GetJob() != nil {
			s.Job.Tasks = max(s.GetJob().GetTasks(), 1)
		} else if s != nil && s.GetCopies() == 0 && !s.GetEverywhere() {
			s.Copies = 1
		}
		if err := cmp.Or(setLabels("program", g.GetMeta(), req.Msg.GetLabels(), nil), planProgram(st, g)); err != nil {
			return err
		}
		// Who publishes ports meets at the oldest server's record; see planMachine.
		txn.Create(g).Put(proto.CloneOf(oldest(st)))
		holdGroupOwner(st, g, txn)
		holdSecrets(st, g.GetSpec().GetCopy(), txn)
		return nil
	})
	return answer(&argonv1.CreateProgramResponse{Program: view}, err)
}

// SetProgram answers once the change is recorded.
func (s programService) SetProgram(ctx context.Context, req *connect.Request[argonv1.SetProgramRequest]) (*connect.Response[argonv1.SetProgramResponse], error) {
	view, err := s.change(ctx, req.Msg, func(st *catalog.State, g *argonv1.Program) error {
		setProtection(g.GetMeta(), req.Msg.DeletionProtection)
		if err := setLabels("program", g.GetMeta(), req.Msg.GetLabels(), req.Msg.GetRemoveLabels()); err != nil || req.Msg.GetSpec() == nil {
			return err
		}
		if err := checkVolumeChanges(st, g, req.Msg.GetSpec()); err != nil {
			return err
		}
		return become(st, g, req.Msg.GetSpec(), s.now())
	})
	return answer(&argonv1.SetProgramResponse{Program: view}, err)
}

// RollBackProgram answers once the change is recorded.
func (s programService) RollBackProgram(ctx context.Context, req *connect.Request[argonv1.RollBackProgramRequest]) (*connect.Response[argonv1.RollBackProgramResponse], error) {
	view, err := s.change(ctx, req.Msg, func(st *catalog.State, g *argonv1.Program) error {
		i := apps.LastGood(g)
		if to := req.Msg.GetTo(); to != 0 {
			i = slices.IndexFunc(g.GetHistory(), func(r *argonv1.ProgramRevision) bool { return r.GetRevision() == to })
		} else if i < 0 && len(g.GetHistory()) > 0 {
			return failure(reasonUnsuitable, "all earlier revisions of %s failed: choose one from `argon program history %s` with --to", resource{"program", req.Msg.GetName()}, req.Msg.GetName())
		}
		if i < 0 {
			return failure(reasonUnsuitable, "%s has no such revision: see `argon program history %s`", resource{"program", req.Msg.GetName()}, req.Msg.GetName())
		}
		return become(st, g, apps.RolledBack(g.GetSpec(), g.GetHistory()[i].GetSpec()), s.now())
	})
	return answer(&argonv1.RollBackProgramResponse{Program: view}, err)
}

// become gives a program another spec. If its copies are to be others it has another revision.
func become(st *catalog.State, g *argonv1.Program, spec *argonv1.ProgramSpec, now *timestamppb.Timestamp) error {
	old := proto.CloneOf(g.GetSpec())
	g.Spec = proto.CloneOf(spec)
	if err := planProgram(st, g); err != nil {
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
func revise(g *argonv1.Program, old *argonv1.ProgramSpec, now *timestamppb.Timestamp) {
	replaced := &argonv1.ProgramRevision{Revision: g.GetRevision(), Spec: old, Since: now}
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

// StartProgram answers once it is recorded.
func (s programService) StartProgram(ctx context.Context, req *connect.Request[argonv1.StartProgramRequest]) (*connect.Response[argonv1.StartProgramResponse], error) {
	view, err := s.change(ctx, req.Msg, func(_ *catalog.State, g *argonv1.Program) error {
		if g.GetSpec().GetJob() != nil && (g.GetRun() == 0 || g.GetRunEnded() != nil) { // now, whatever its time is
			g.Run++
			g.RunBegan, g.RunEnded = s.now(), nil
		}
		g.Wanted = argonv1.Wanted_WANTED_RUNNING
		return nil
	})
	return answer(&argonv1.StartProgramResponse{Program: view}, err)
}

// StopProgram answers once it is recorded.
func (s programService) StopProgram(ctx context.Context, req *connect.Request[argonv1.StopProgramRequest]) (*connect.Response[argonv1.StopProgramResponse], error) {
	view, err := s.change(ctx, req.Msg, func(_ *catalog.State, g *argonv1.Program) error {
		g.Wanted = argonv1.Wanted_WANTED_STOPPED
		return nil
	})
	return answer(&argonv1.StopProgramResponse{Program: view}, err)
}

// RestartProgram answers once it is recorded: its copies are replaced by the same.
func (s programService) RestartProgram(ctx context.Context, req *connect.Request[argonv1.RestartProgramRequest]) (*connect.Response[argonv1.RestartProgramResponse], error) {
	view, err := s.change(ctx, req.Msg, func(_ *catalog.State, g *argonv1.Program) error {
		if g.GetWanted() != argonv1.Wanted_WANTED_RUNNING {
			return failure(reasonNotRunning, "%s is stopped: start it with `argon program start %s`", resource{"program", req.Msg.GetName()}, req.Msg.GetName())
		}
		g.Revision++
		g.Restart, g.Updating, g.UpdatePaused = g.GetRevision(), true, false
		return nil
	})
	return answer(&argonv1.RestartProgramResponse{Program: view}, err)
}

// change changes a program's record, and shows it as it is then.
func (s programService) change(ctx context.Context, req ofRecord, change func(*catalog.State, *argonv1.Program) error) (*argonv1.ProgramView, error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	return s.write(ctx, req.GetName(), func(st *catalog.State, txn *catalog.Txn) error {
		old, err := programOf(st, req)
		if err != nil {
			return err
		}
		g := proto.CloneOf(old)
		if err := change(st, g); err != nil || proto.Equal(old, g) {
			return err
		}
		if _, update := req.(*argonv1.SetProgramRequest); update { // a rollback must not drop replicas
			if err := setProgramReplicas(st, txn, old, g); err != nil {
				return err
			}
		}
		p.sign(ctx, st, g.GetMeta())
		txn.Put(g)
		holdGroupOwner(st, g, txn)
		holdSecrets(st, g.GetSpec().GetCopy(), txn)
		if len(g.GetSpec().GetCopy().GetPorts()) > 0 {
			txn.Put(proto.CloneOf(oldest(st)))
		}
		return nil
	})
}

// write records a program, and shows it.
func (s programService) write(ctx context.Context, name string, plan func(*catalog.State, *catalog.Txn) error) (*argonv1.ProgramView, error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	st, err := p.changed(ctx, plan)
	if err != nil {
		return nil, err
	}
	g, ok := byName(&st.Programs, name)
	if !ok {
		return nil, notFound("program", name)
	}
	return programView(st, g), nil
}

func (s programService) now() *timestamppb.Timestamp {
	if p := s.local.Parts(); p != nil {
		return timestamppb.New(p.Now())
	}
	return timestamppb.Now()
}

// programOf is the program that a request is about, unless it is being removed.
func programOf(st *catalog.State, req ofRecord) (*argonv1.Program, error) {
	g, ok := byName(&st.Programs, req.GetName())
	switch {
	case !ok:
		return nil, notFound("program", req.GetName())
	case g.GetWanted() == argonv1.Wanted_WANTED_REMOVED:
		return nil, failure(reasonBeingRemoved, "%s is being removed", resource{"program", req.GetName()})
	}
	return g, unchanged("program", g.GetMeta(), req)
}

func (s programService) ListPrograms(ctx context.Context, req *connect.Request[argonv1.ListProgramsRequest]) (*connect.Response[argonv1.ListProgramsResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := page(req.Msg, byNames(&st.Programs, req.Msg.GetNamePrefix()), func(*argonv1.Program) bool { return true })
	return answer(&argonv1.ListProgramsResponse{Programs: views(st, list, programView), NextPageToken: next}, err)
}

func (s programService) GetProgram(ctx context.Context, req *connect.Request[argonv1.GetProgramRequest]) (*connect.Response[argonv1.GetProgramResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	g, ok := byName(&st.Programs, req.Msg.GetName())
	if !ok {
		return nil, notFound("program", req.Msg.GetName())
	}
	return answer(&argonv1.GetProgramResponse{Program: programView(st, g)}, nil)
}

// WatchProgram implements the call.
func (s programService) WatchProgram(ctx context.Context, req *connect.Request[argonv1.WatchProgramRequest], stream *connect.ServerStream[argonv1.WatchProgramResponse]) error {
	p, err := s.parts()
	if err != nil {
		return err
	}
	return watch(ctx, p, func(st *catalog.State) (*argonv1.ProgramView, error) {
		g, ok := byName(&st.Programs, req.Msg.GetName())
		if !ok {
			return nil, notFound("program", req.Msg.GetName())
		}
		return programView(st, g), nil
	}, func(v *argonv1.ProgramView) error { return stream.Send(&argonv1.WatchProgramResponse{Program: v}) })
}

// RemoveProgram answers once nothing of the program is left but its volumes.
func (s programService) RemoveProgram(ctx context.Context, req *connect.Request[argonv1.RemoveProgramRequest]) (*connect.Response[argonv1.RemoveProgramResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	var id string
	var kept []string
	err = p.change(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		g, ok := byName(&st.Programs, req.Msg.GetName())
		if !ok {
			return notFound("program", req.Msg.GetName())
		}
		id, kept = g.GetMeta().GetId(), nil
		for m := range st.CopiesOf(id) {
			if err := keptBy(resource{"program", req.Msg.GetName()}, slices.Collect(st.AddressesTo(m.GetMeta().GetId()))); err != nil {
				return err
			}
			for _, v := range m.GetSpec().GetVolumeIds() {
				kept = append(kept, cmp.Or(st.Volumes.Get(v).GetMeta().GetName(), v))
			}
		}
		if g.GetWanted() == argonv1.Wanted_WANTED_REMOVED {
			return nil // somebody else has begun; wait with them
		}
		if err := cmp.Or(unchanged("program", g.GetMeta(), req.Msg), checkUnprotected("program", g.GetMeta())); err != nil {
			return err
		}
		over := g.GetRunEnded() != nil && g.GetSpec().GetJob().GetAt() == ""
		if g.GetWanted() == argonv1.Wanted_WANTED_RUNNING && !over && !req.Msg.GetForce() {
			return failure(reasonRunning, "%s runs: stop it first, or remove it with --force", resource{"program", req.Msg.GetName()})
		}
		if err := checkLosses(resource{"program", req.Msg.GetName()}, req.Msg, p.programLosses(ctx, st, g)); err != nil {
			return err
		}
		g = proto.CloneOf(g)
		p.sign(ctx, st, g.GetMeta())
		g.Wanted = argonv1.Wanted_WANTED_REMOVED
		txn.Put(g)
		return nil
	})
	if err != nil {
		return nil, err
	}
	if _, err = p.await(ctx, func(st *catalog.State) bool { return st.Programs.Get(id) == nil }); err != nil {
		return nil, err
	}
	if err := p.Copies.ForgetProgram(ctx, id); err != nil { // they are in nobody's way
		p.Log.Warn("a program's keys are left", "program", req.Msg.GetName(), "err", err)
	}
	slices.Sort(kept)
	return answer(&argonv1.RemoveProgramResponse{KeptVolumes: slices.Compact(kept)}, err)
}

func programView(st *catalog.State, g *argonv1.Program) *argonv1.ProgramView {
	id := g.GetSpec().GetCopy().GetContainer().GetImageId()
	v := &argonv1.ProgramView{Program: g, Image: cmp.Or(st.Images.Get(id).GetMeta().GetName(), id, "(bus)")}
	if record.Word(g.GetWanted()) == "running" {
		v.Wanted = uint32(len(apps.Places(st, g)))
	}
	copies := slices.SortedFunc(st.CopiesOf(g.GetMeta().GetId()), func(a, b *argonv1.Machine) int {
		return cmp.Compare(a.GetCopyOf().GetNumber(), b.GetCopyOf().GetNumber())
	})
	for _, m := range copies {
		v.Copies = append(v.Copies, machineView(st, m))
		if record.Well(m) && placement.Alive(st, m.GetAssignment().GetServerId()) { // a lost server cannot update the status
			v.Well++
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
	if next, err := apps.Due(g); err == nil && g.GetSpec().GetJob().GetAt() != "" {
		v.NextRun = timestamppb.New(next)
	}
	return v
}
