package machineops

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
)

// PauseMachine pauses a machine's vCPUs. It returns once the request is recorded.
func (s Machines) PauseMachine(ctx context.Context, req *argonv1.PauseMachineRequest) (*argonv1.PauseMachineResponse, error) {
	view, err := s.updateMachine(ctx, ops.AnyRevision(req.GetName()), func(st *catalog.State, m *argonv1.Machine) error {
		switch is := (ops.Resource{Kind: "machine", Name: req.GetName()}); {
		case !record.ToRunHere(m) || !record.HasGuest(m) || !record.Arrived(m):
			return ops.Errorf(ops.ReasonNotRunning, "%s is not running, so it cannot be paused", is)
		case m.GetAssignment().GetMigration() != nil:
			return ops.Errorf(ops.ReasonBusy, "%s is being migrated: wait for the migration to finish", is)
		case machines.PendingCheckpoint(st, m) != nil:
			return ops.Errorf(ops.ReasonBusy, "%s: a checkpoint is in progress: wait for it to finish", is)
		}
		m.Run.Paused = true
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.PauseMachineResponse{Machine: view}, nil
}

// UnpauseMachine continues a paused machine. It returns once the request is recorded.
func (s Machines) UnpauseMachine(ctx context.Context, req *argonv1.UnpauseMachineRequest) (*argonv1.UnpauseMachineResponse, error) {
	view, err := s.updateMachine(ctx, ops.AnyRevision(req.GetName()), func(_ *catalog.State, m *argonv1.Machine) error {
		if !record.ToRun(m) {
			return ops.Errorf(ops.ReasonNotRunning, "%s is %s, not paused", ops.Resource{Kind: "machine", Name: req.GetName()}, stateWord(m))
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
func isPaused(m *argonv1.Machine) bool { return m.GetRun().GetPaused() && record.ToRun(m) }

func pausedError(m *argonv1.Machine) error {
	name := m.GetMeta().GetName()
	return ops.Errorf(ops.ReasonNotRunning, "%s is paused", ops.Resource{Kind: "machine", Name: name}).Suggest(ops.Remedy(ops.ActionResume, "machine", name))
}
