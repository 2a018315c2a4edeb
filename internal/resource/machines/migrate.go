package machines

import (
	"cmp"
	"context"
	"errors"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// MigrateMachine returns once the migration is recorded. The agents of the source and destination
// servers carry it out.
func (s Service) MigrateMachine(ctx context.Context, req *argonv1.MigrateMachineRequest) (*argonv1.MigrateMachineResponse, error) {
	if req.GetTimeout().AsDuration() < 0 {
		return nil, resource.Invalidf("invalid migration timeout %v", req.GetTimeout().AsDuration())
	}
	timeout := cmp.Or(req.GetTimeout().AsDuration(), workload.DefaultMigrationTimeout)
	view, err := s.updateMachineTxn(ctx, req, func(st *catalog.State, txn *catalog.Txn, m *catalogv1.Machine) error {
		to, err := migrationTarget(st, m, req.GetToServer())
		if err != nil {
			return err
		}
		workload.RequestMigration(m.Assignment, catalog.NewID(), to, s.Env.Now(), timeout)
		// Write the destination server's record, so that concurrent migrations to that server
		// conflict. The server may have capacity for only one of the machines.
		txn.Touch(st.Servers.Get(to))
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.MigrateMachineResponse{Machine: view}, nil
}

// migrationTarget returns the ID of the destination server, or an error that explains why the
// machine cannot migrate.
func migrationTarget(st *catalog.State, m *catalogv1.Machine, server string) (string, error) {
	if err := checkMigratable(st, m); err != nil {
		return "", err
	}
	if server == "" {
		to, err := workload.PlaceElsewhere(placement.NewLedger(st), m)
		if err != nil {
			return "", resource.Errorf(resource.ReasonNoCapacity, "%s: %w", subject(m), err)
		}
		return to, nil
	}
	s, ok := resource.ByName(&st.Servers, server)
	if !ok {
		return "", resource.NotFound("server", server)
	}
	if err := workload.CanReceive(st, m, s.GetMeta().GetId()); err != nil {
		if errors.Is(err, workload.ErrNoComputeRole) {
			err = resource.WithRemedies(err, resource.RemedyWith(resource.ActionUpdate, "server", server, "roles"))
		}
		return "", resource.Errorf(resource.ReasonUnsuitable, "cannot migrate %s to server %s: %v", subject(m), server, err)
	}
	return s.GetMeta().GetId(), nil
}

// checkMigratable returns an error if the machine cannot be live-migrated.
func checkMigratable(st *catalog.State, m *catalogv1.Machine) error {
	name, status := m.GetMeta().GetName(), m.GetStatus()
	switch mig := m.GetAssignment().GetMigration(); {
	case mig != nil:
		return resource.Errorf(resource.ReasonBusy,
			"%s is already being migrated to server %s; wait for the migration to finish",
			subject(m), resource.ServerName(st, mig.GetToServerId())).
			Suggest(resource.Remedy(resource.ActionCancelMigration, "machine", name))
	case m.GetAssignment().GetMove() != nil:
		return resource.Errorf(resource.ReasonBusy, "%s is already being moved off its server", subject(m))
	case !record.ToRun(m):
		return resource.Errorf(resource.ReasonNotRunning,
			"%s is not running: it is placed on a server when it starts, so it needs no migration", subject(m))
	case !workload.CanSend(m):
		return resource.Errorf(resource.ReasonNotRunning, "%s is %s, and can only be migrated while it is running",
			subject(m), record.FormatEnum(status.GetState()))
	case !hardware.Migratable(m.GetSpec()):
		return resource.Errorf(resource.ReasonUnsuitable, "%s has %s and cannot be live-migrated: stop it to move it",
			subject(m), hardware.MigrationObstacle(m.GetSpec()))
	case workload.PendingCheckpoint(st, m) != nil:
		return resource.Errorf(resource.ReasonBusy, "%s: a checkpoint is in progress: wait for it to finish", subject(m))
	case !placement.Alive(st, m.GetAssignment().GetServerId()):
		return resource.Errorf(resource.ReasonServerDown, "%s: server %s is down",
			subject(m), resource.ServerName(st, m.GetAssignment().GetServerId()))
	}
	return nil
}

// CancelMigration returns once the cancellation is recorded. The migration may complete before the
// cancellation takes effect, in which case the machine has moved.
func (s Service) CancelMigration(ctx context.Context, req *argonv1.CancelMigrationRequest) (*argonv1.CancelMigrationResponse, error) {
	view, err := s.updateMachine(ctx, req, func(st *catalog.State, m *catalogv1.Machine) error {
		if m.GetAssignment().GetMigration() == nil {
			return resource.Errorf(resource.ReasonUnsuitable, "%s is not being migrated: it is on server %s", subject(m),
				resource.ServerName(st, m.GetAssignment().GetServerId()))
		}
		m.Assignment.Migration.Cancel = true
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.CancelMigrationResponse{Machine: view}, nil
}

// ListMigrationTargets reports for every server whether a machine can be live-migrated to it. It
// fails like MigrateMachine if the machine cannot be migrated at all.
func (s Service) ListMigrationTargets(
	ctx context.Context, req *argonv1.ListMigrationTargetsRequest,
) (*argonv1.ListMigrationTargetsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	m, ok := resource.ByName(&st.Machines, req.GetName())
	if !ok {
		return nil, resource.NotFound("machine", req.GetName())
	}
	if err := cmp.Or(rejectInstance(m), checkMigratable(st, m)); err != nil {
		return nil, err
	}
	preferred, _ := migrationTarget(st, m, "") // If no server fits, the obstacles give the reasons.
	res := &argonv1.ListMigrationTargetsResponse{}
	for _, server := range resource.SortedRecords(&st.Servers) {
		id := server.GetMeta().GetId()
		target := &argonv1.MigrationTarget{Server: server.GetMeta().GetName(), Zone: server.GetZone(), Preferred: id == preferred}
		if err := workload.CanReceive(st, m, id); err != nil {
			target.Obstacle = err.Error()
		}
		res.Targets = append(res.Targets, target)
	}
	return res, nil
}
