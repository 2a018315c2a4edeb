package machineops

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/workload"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// MigrateMachine answers once the order is recorded: the two servers' agents
// carry it out.
func (s Machines) MigrateMachine(ctx context.Context, req *argonv1.MigrateMachineRequest) (*argonv1.MigrateMachineResponse, error) {
	if req.GetTimeout().AsDuration() < 0 {
		return nil, ops.Invalidf("a migration can't be given up after %v", req.GetTimeout().AsDuration())
	}
	timeout := cmp.Or(req.GetTimeout().AsDuration(), workload.MigrationTime)
	view, err := s.wantWith(ctx, req, func(st *catalog.State, txn *catalog.Txn, m *argonv1.Machine) error {
		to, err := migrationTarget(st, m, req.GetToServer())
		if err != nil {
			return err
		}
		workload.OrderMigration(m.Assignment, catalog.NewID(), to, s.Parts.Now(), timeout)
		// Two that go to one server at once meet at its record: there may be
		// room for one only.
		txn.Put(proto.CloneOf(st.Servers.Get(to)))
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.MigrateMachineResponse{Machine: view}, nil
}

// migrationTarget is the id of the server that a machine is to go to, or why it
// can't go.
func migrationTarget(st *catalog.State, m *argonv1.Machine, server string) (string, error) {
	name := m.GetMeta().GetName()
	if err := migratable(st, m); err != nil {
		return "", err
	}
	if server == "" {
		to, err := machines.PlaceElsewhere(placement.NewLedger(st), m)
		if err != nil {
			return "", ops.Errorf(ops.ReasonNoCapacity, "%s: %w", ops.Resource{Kind: "machine", Name: name}, err)
		}
		return to, nil
	}
	s, ok := ops.ByName(&st.Servers, server)
	if !ok {
		return "", ops.NotFound("server", server)
	}
	if err := machines.CanReceive(st, m, s.GetMeta().GetId()); err != nil {
		return "", ops.Errorf(ops.ReasonUnsuitable, "%s can't go to server %s: %v", ops.Resource{Kind: "machine", Name: name}, server, err)
	}
	return s.GetMeta().GetId(), nil
}

// migratable refuses a machine that can't leave its server while it runs.
func migratable(st *catalog.State, m *argonv1.Machine) error {
	name, status := m.GetMeta().GetName(), m.GetStatus()
	switch mig := m.GetAssignment().GetMigration(); {
	case mig != nil:
		return ops.Errorf(ops.ReasonBusy, "%s is already being migrated to server %s; wait for the migration to finish", ops.Resource{Kind: "machine", Name: name}, ops.ServerName(st, mig.GetToServerId())).
			Suggest(ops.Remedy(ops.ActionCancelMigration, "machine", name))
	case m.GetAssignment().GetMove() != nil:
		return ops.Errorf(ops.ReasonBusy, "%s is leaving its server already", ops.Resource{Kind: "machine", Name: name})
	case !record.ToRun(m):
		return ops.Errorf(ops.ReasonNotRunning, "%s does not run: it goes to another server when it is started", ops.Resource{Kind: "machine", Name: name})
	case !record.Running(m):
		return ops.Errorf(ops.ReasonNotRunning, "%s is %s now, and can only be migrated while it runs", ops.Resource{Kind: "machine", Name: name}, record.Word(status.GetState()))
	case !hardware.Moves(m.GetSpec().GetModel()):
		return ops.Errorf(ops.ReasonUnsuitable, "%s can't move while it runs, as its disks are on NVMe: it can once it is stopped", ops.Resource{Kind: "machine", Name: name})
	case machines.BeingSaved(st, m) != nil:
		return ops.Errorf(ops.ReasonBusy, "%s: a checkpoint of it is being taken: wait until it is there", ops.Resource{Kind: "machine", Name: name})
	case !placement.Alive(st, m.GetAssignment().GetServerId()):
		return ops.Errorf(ops.ReasonServerDown, "%s: its server %s is down", ops.Resource{Kind: "machine", Name: name}, ops.ServerName(st, m.GetAssignment().GetServerId()))
	}
	return nil
}

// CancelMigration answers once it is recorded that a migration is to be given
// up. It may be over before that: then the machine has moved.
func (s Machines) CancelMigration(ctx context.Context, req *argonv1.CancelMigrationRequest) (*argonv1.CancelMigrationResponse, error) {
	view, err := s.want(ctx, req, func(st *catalog.State, m *argonv1.Machine) error {
		if m.GetAssignment().GetMigration() == nil {
			return ops.Errorf(ops.ReasonUnsuitable, "%s is not being migrated: it is on server %s", ops.Resource{Kind: "machine", Name: req.GetName()}, ops.ServerName(st, m.GetAssignment().GetServerId()))
		}
		m.Assignment.Migration.Cancel = true
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.CancelMigrationResponse{Machine: view}, nil
}
