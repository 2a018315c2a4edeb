package tasks

import (
	"cmp"
	"context"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/servers"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// Service implements TaskService.
type Service struct {
	Env      *resource.Env
	Recorder *Recorder
}

// ListTasks lists the tasks that the caller may read, newest first. If the caller names a project,
// only the tasks of that project are listed.
func (s Service) ListTasks(ctx context.Context, req *argonv1.ListTasksRequest) (*argonv1.ListTasksResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	rights := resource.RightsOf(ctx, st)
	project, named := resource.RequestedProject(ctx)
	all := slices.Collect(st.Tasks.Values())
	for j := range st.BackupJobs.Values() {
		all = append(all, fromJob(j))
	}
	list, next, err := resource.Page(ctx, req, resource.FromSlice(all, newestFirst), func(t *argonv1.Task) bool {
		return Readable(st, rights, t) && (!named || ownerOf(t) == record.ProjectName(project)) &&
			resource.MatchesAny(t.GetState(), req.GetStates())
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.ListTasksResponse{Tasks: list, NextPageToken: next}, nil
}

// newestFirst returns a page key that sorts in the reverse order of IDs.
func newestFirst(t *argonv1.Task) string {
	return strings.Map(func(r rune) rune { return '0' + 'Z' - r }, t.GetMeta().GetId())
}

// GetTask returns a task.
func (s Service) GetTask(ctx context.Context, req *argonv1.GetTaskRequest) (*argonv1.GetTaskResponse, error) {
	_, t, err := s.find(ctx, req.GetName())
	if err != nil {
		return nil, err
	}
	return &argonv1.GetTaskResponse{Task: t}, nil
}

// find returns a task. A task that the caller may not read does not exist (A2).
func (s Service) find(ctx context.Context, name string) (*catalog.State, *argonv1.Task, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, nil, err
	}
	t := st.Tasks.Get(strings.ToUpper(name))
	if j := st.BackupJobs.Get(strings.ToUpper(name)); j != nil {
		t = fromJob(j)
	}
	if t == nil || !Readable(st, resource.RightsOf(ctx, st), t) {
		return nil, nil, resource.NotFound(catalog.KindTask, name)
	}
	return st, t, nil
}

// CancelTask requests the cancellation of a task. It does not wait for the task to end.
func (s Service) CancelTask(ctx context.Context, req *argonv1.CancelTaskRequest) (*argonv1.CancelTaskResponse, error) {
	st, t, err := s.find(ctx, req.GetName())
	if err != nil {
		return nil, err
	}
	if t.GetKind() == catalog.KindBackupJob {
		return cancelJob(ctx, s.Env, t.GetSubjectName())
	}
	if needs := s.Recorder.permission(t.GetProcedure()); !resource.RightsOf(ctx, st).Permits(needs, t.GetMeta().GetProject()) {
		return nil, resource.Errorf(resource.ReasonNotAllowed, "canceling task %s requires the %s role",
			req.GetName(), record.FormatEnum(needs.GetRole()))
	}
	bounded, cancel := s.Env.Store.WithTimeout(ctx)
	defer cancel()
	t, err = s.Env.Store.Tasks.Update(bounded, t.GetMeta().GetId(), func(t *argonv1.Task) error {
		t.CanceledBy = cmp.Or(t.GetCanceledBy(), s.Env.CallerName(ctx))
		return checkCancelable(st, t)
	})
	if stop := operations[t.GetProcedure()].cancel; err == nil && stop != nil {
		err = stop(resource.WithProject(bounded, ownerOf(t)), s.Env, t)
	}
	if err != nil {
		return nil, resource.QuorumError(ctx, err)
	}
	return &argonv1.CancelTaskResponse{Task: t}, nil
}

func checkCancelable(st *catalog.State, t *argonv1.Task) error {
	switch name := t.GetMeta().GetName(); {
	case t.GetState() != running || advance(st, t).GetState() != running:
		return resource.Errorf(resource.ReasonNotRunning, "task %s has already ended", name)
	case !t.GetCancelable():
		return resource.Errorf(resource.ReasonUnsuitable, "task %s (%s) cannot be canceled", name, t.GetDescription())
	case st.Volumes.Get(t.GetSubjectId()).GetRecovery() != nil: // See volumes.CancelMove.
		return resource.Errorf(resource.ReasonBusy, "task %s cannot be canceled while its volume %s", name, record.AwaitsRecovery)
	}
	return nil
}

func cancelMigration(ctx context.Context, env *resource.Env, t *argonv1.Task) error {
	_, err := env.Store.Machines.Update(ctx, t.GetSubjectId(), func(m *catalogv1.Machine) error {
		if m.GetAssignment().GetMigration().GetId() != t.GetAttempt() {
			return catalog.ErrUnchanged
		}
		m.Assignment.Migration.Cancel = true
		return nil
	})
	return err
}

func cancelMove(ctx context.Context, env *resource.Env, t *argonv1.Task) error {
	_, err := env.Store.Volumes.Update(ctx, t.GetSubjectId(), func(v *catalogv1.Volume) error {
		if v.GetMove().GetStore() != t.GetAttempt() {
			return catalog.ErrUnchanged
		}
		return volumes.CancelMove(v, env.Now())
	})
	return err
}

func cancelDrain(ctx context.Context, env *resource.Env, t *argonv1.Task) error {
	name := resource.ServerName(env.View.State(), t.GetSubjectId())
	_, err := servers.Service{Env: env}.ActivateServer(ctx, &argonv1.ActivateServerRequest{Name: name})
	return err
}

func cancelRebalance(ctx context.Context, env *resource.Env, _ *argonv1.Task) error {
	_, err := env.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) { c.RebalanceRequested = nil })
	return err
}
