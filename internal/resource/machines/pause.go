package machines

import (
	"context"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// PauseMachine pauses a machine's vCPUs. It returns once the request is recorded.
func (s Service) PauseMachine(ctx context.Context, req *argonv1.PauseMachineRequest) (*argonv1.PauseMachineResponse, error) {
	view, err := s.updateMachine(ctx, resource.AnyRevision(req.GetName()), func(st *catalog.State, m *catalogv1.Machine) error {
		switch is := subject(m); {
		case !record.ToRunHere(m) || !record.HasGuest(m) || !record.Arrived(m):
			return resource.Errorf(resource.ReasonNotRunning, "%s is not running, so it cannot be paused", is)
		case m.GetAssignment().GetMigration() != nil:
			return resource.Errorf(resource.ReasonBusy, "%s is being migrated: wait for the migration to finish", is)
		case workload.PendingCheckpoint(st, m) != nil:
			return resource.Errorf(resource.ReasonBusy, "%s: a checkpoint is in progress: wait for it to finish", is)
		}
		m.Run.Paused = true
		return rejectSystemContainer(m, "pausing")
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.PauseMachineResponse{Machine: view}, nil
}

// UnpauseMachine continues a paused machine. It returns once the request is recorded.
func (s Service) UnpauseMachine(ctx context.Context, req *argonv1.UnpauseMachineRequest) (*argonv1.UnpauseMachineResponse, error) {
	view, err := s.updateMachine(ctx, resource.AnyRevision(req.GetName()), func(_ *catalog.State, m *catalogv1.Machine) error {
		if !record.ToRun(m) {
			return resource.Errorf(resource.ReasonNotRunning, "%s is %s, not paused", subject(m), stateWord(m))
		}
		m.Run.Paused = false
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.UnpauseMachineResponse{Machine: view}, nil
}

// isPaused reports whether a user has paused a machine that should otherwise run.
func isPaused(m *catalogv1.Machine) bool { return m.GetRun().GetPaused() && record.ToRun(m) }

func pausedError(m *catalogv1.Machine) error {
	name := m.GetMeta().GetName()
	return resource.Errorf(resource.ReasonNotRunning, "%s is paused", subject(m)).
		Suggest(resource.Remedy(resource.ActionResume, "machine", name))
}
