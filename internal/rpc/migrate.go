package rpc

import (
	"cmp"
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/workload"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// MigrateMachine answers once the order is recorded: the two servers' agents
// carry it out.
func (s machineService) MigrateMachine(ctx context.Context, req *connect.Request[argonv1.MigrateMachineRequest]) (*connect.Response[argonv1.MigrateMachineResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	if req.Msg.GetTimeout().AsDuration() < 0 {
		return nil, invalid("a migration can't be given up after %v", req.Msg.GetTimeout().AsDuration())
	}
	timeout := cmp.Or(req.Msg.GetTimeout().AsDuration(), workload.MigrationTime)
	view, err := s.wantWith(ctx, req.Msg, func(st *catalog.State, txn *catalog.Txn, m *argonv1.Machine) error {
		to, err := migrationTarget(st, m, req.Msg.GetToServer())
		if err != nil {
			return err
		}
		workload.OrderMigration(m.Assignment, catalog.NewID(), to, p.Now(), timeout)
		// Two that go to one server at once meet at its record: there may be
		// room for one only.
		txn.Put(proto.CloneOf(st.Servers.Get(to)))
		return nil
	})
	return answer(&argonv1.MigrateMachineResponse{Machine: view}, err)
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
			return "", failure(reasonNoRoom, "%s: %w", resource{"machine", name}, err)
		}
		return to, nil
	}
	s, ok := byName(&st.Servers, server)
	if !ok {
		return "", notFound("server", server)
	}
	if err := machines.CanReceive(st, m, s.GetMeta().GetId()); err != nil {
		return "", failure(reasonUnsuitable, "%s can't go to server %s: %v", resource{"machine", name}, server, err)
	}
	return s.GetMeta().GetId(), nil
}

// migratable refuses a machine that can't leave its server while it runs.
func migratable(st *catalog.State, m *argonv1.Machine) error {
	name, status := m.GetMeta().GetName(), m.GetStatus()
	switch mig := m.GetAssignment().GetMigration(); {
	case mig != nil:
		return failure(reasonBusy, "%s is being migrated to server %s already: wait, or end that with `argon machine migrate %s --cancel`", resource{"machine", name}, serverName(st, mig.GetToServerId()), name)
	case m.GetAssignment().GetMove() != nil:
		return failure(reasonBusy, "%s is leaving its server already", resource{"machine", name})
	case !record.ToRun(m):
		return failure(reasonNotRunning, "%s does not run: it goes to another server when it is started", resource{"machine", name})
	case !record.Running(m):
		return failure(reasonNotRunning, "%s is %s now, and can only be migrated while it runs", resource{"machine", name}, record.Word(status.GetState()))
	case !hardware.Moves(m.GetSpec().GetModel()):
		return failure(reasonUnsuitable, "%s can't move while it runs, as its disks are on NVMe: it can once it is stopped", resource{"machine", name})
	case machines.BeingSaved(st, m) != nil:
		return failure(reasonBusy, "%s: a checkpoint of it is being taken: wait until it is there", resource{"machine", name})
	case !placement.Alive(st, m.GetAssignment().GetServerId()):
		return failure(reasonServerDown, "%s: its server %s is down", resource{"machine", name}, serverName(st, m.GetAssignment().GetServerId()))
	}
	return nil
}

// CancelMigration answers once it is recorded that a migration is to be given
// up. It may be over before that: then the machine has moved.
func (s machineService) CancelMigration(ctx context.Context, req *connect.Request[argonv1.CancelMigrationRequest]) (*connect.Response[argonv1.CancelMigrationResponse], error) {
	view, err := s.want(ctx, req.Msg, func(st *catalog.State, m *argonv1.Machine) error {
		if m.GetAssignment().GetMigration() == nil {
			return failure(reasonUnsuitable, "%s is not being migrated: it is on server %s", resource{"machine", req.Msg.GetName()}, serverName(st, m.GetAssignment().GetServerId()))
		}
		m.Assignment.Migration.Cancel = true
		return nil
	})
	return answer(&argonv1.CancelMigrationResponse{Machine: view}, err)
}
