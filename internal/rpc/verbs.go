package rpc

import (
	"context"
	"fmt"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/workload"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
)

// This file: what is done to a machine as a whole: reset, restart, copy.

// ResetMachine has the machine's server press the reset button.
func (s machineService) ResetMachine(ctx context.Context, req *connect.Request[argonv1.ResetMachineRequest]) (*connect.Response[argonv1.ResetMachineResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	m, here, err := p.findGuest(ctx, req.Msg.GetName(), req.Header())
	if err != nil {
		return nil, err
	}
	if !here {
		var res *connect.Response[argonv1.ResetMachineResponse]
		err := p.relay(ctx, m, func(ctx context.Context, machines argonv1connect.MachineServiceClient) (err error) {
			res, err = machines.ResetMachine(ctx, handedOn(p, req.Msg))
			return err
		})
		if err != nil {
			return nil, err
		}
		return answer(res.Msg, nil)
	}
	if err := p.Guests.Reset(ctx, m.GetMeta().GetId()); err != nil {
		return nil, p.guestError(m, "reset", err)
	}
	p.tell(ctx, argonv1.Severity_SEVERITY_INFO, "machine", m.GetMeta().GetId(), m.GetMeta().GetName(), "machine-reset", "somebody has reset it")
	return answer(&argonv1.ResetMachineResponse{Machine: machineView(p.View.State(), m)}, nil)
}

// RestartMachine answers once it is recorded that the machine is to stop, and to
// start again.
func (s machineService) RestartMachine(ctx context.Context, req *connect.Request[argonv1.RestartMachineRequest]) (*connect.Response[argonv1.RestartMachineResponse], error) {
	view, err := s.want(ctx, req.Msg, func(st *catalog.State, m *argonv1.Machine) error {
		name := m.GetMeta().GetName()
		switch {
		case record.KeepsMemory(m):
			return failure(reasonSuspended, "%s is suspended, or goes on from its memory: `argon machine resume %s` first", resource{"machine", name}, name)
		case !record.ToRun(m) || m.GetAssignment().GetServerId() == "":
			return failure(reasonNotRunning, "%s does not run: start it with `argon machine start %s`", resource{"machine", name}, name)
		case m.GetAssignment().GetMigration() != nil:
			return failure(reasonBusy, "%s is being migrated to server %s: wait until it is there, or end that with `argon machine migrate %s --cancel`", resource{"machine", name}, serverName(st, m.GetAssignment().GetMigration().GetToServerId()), name)
		case machines.BeingSaved(st, m) != nil:
			return failure(reasonBusy, "%s: a checkpoint of it is being taken: wait until it is there", resource{"machine", name})
		case m.GetAssignment().GetMove() == nil:
			if err := placeable(s.local.Parts().Ledgers.Of(st), m); err != nil {
				return err // it would stop, and stay so
			}
			workload.OrderRestart(m.Assignment, s.local.Parts().Now())
		case !m.GetAssignment().GetMove().GetRestart():
			return failure(reasonBusy, "%s is leaving its server, and starts again elsewhere", resource{"machine", name})
		}
		m.Run.ForceStop = m.GetRun().GetForceStop() || req.Msg.GetForce()
		return nil
	})
	return answer(&argonv1.RestartMachineResponse{Machine: view}, err)
}

// CopyMachine takes a snapshot of a machine's disks, and makes another machine of
// clones of it. Unless they are to stay that, the clones get all data of their own in
// the background, and the snapshot goes when they have.
func (s machineService) CopyMachine(ctx context.Context, req *connect.Request[argonv1.CopyMachineRequest]) (*connect.Response[argonv1.CopyMachineResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	source, name := req.Msg.GetName(), req.Msg.GetCopy()
	if err := checkName("machine", name); err != nil {
		return nil, err
	}
	st, err := p.fresh(ctx)
	if err != nil {
		return nil, err
	}
	if _, ok := byName(&st.Machines, name); ok {
		return nil, exists("machine", name)
	}
	if _, err := virtualMachine(st, source); err != nil {
		return nil, err
	}
	snapshot, remove, err := s.temporarySnapshot(ctx, p, "", source, "copy")
	if err != nil {
		return nil, err
	}
	defer remove()
	var made *argonv1.Machine
	err = p.change(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		made, err = p.planCopy(st, txn, req.Msg, snapshot)
		return err
	})
	if err != nil {
		return nil, err
	}
	if st, err = p.fresh(ctx); err != nil {
		return nil, err
	}
	if now := st.Machines.Get(made.GetMeta().GetId()); now != nil {
		made = now
	}
	notes := []string{
		fmt.Sprintf("its disks hold what those of %s held: hostname, machine id, SSH host keys, static addresses", source),
		"no ports are published for it: argon machine set " + name + " --publish",
	}
	if req.Msg.GetLinked() {
		notes = append(notes, fmt.Sprintf("its disks read from snapshot %s of those of %s, which stays as long", snapshot, source))
	}
	return answer(&argonv1.CopyMachineResponse{Machine: machineView(st, made), Notes: notes}, nil)
}

// planCopy makes a machine like another one, with clones of a snapshot of its disks.
func (p *Parts) planCopy(st *catalog.State, txn *catalog.Txn, req *argonv1.CopyMachineRequest, snapshot string) (*argonv1.Machine, error) {
	source, err := virtualMachine(st, req.GetName())
	if err != nil {
		return nil, err
	}
	name := req.GetCopy()
	if _, ok := byName(&st.Machines, name); ok {
		return nil, exists("machine", name)
	}
	m := &argonv1.Machine{
		Meta: &argonv1.Meta{Id: catalog.NewID(), Name: name, Labels: source.GetMeta().GetLabels()}, Kind: record.KindVM,
		Spec:       proto.CloneOf(source.GetSpec()),
		Run:        &argonv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING, GenerationId: catalog.NewGeneration()},
		Assignment: &argonv1.Assignment{},
		Status:     &argonv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_PENDING, Since: timestamppb.New(p.Now())},
	}
	m.Spec.VolumeIds, m.Spec.Ports = nil, nil
	holdSecrets(st, m.GetSpec(), txn)
	if req.GetStopped() {
		m.Run.Desired, m.Status.State = argonv1.DesiredState_DESIRED_STATE_STOPPED, argonv1.MachineState_MACHINE_STATE_STOPPED
	}
	m.Spec.Networks = machines.Interfaces(m.GetMeta().GetId(), alike(source.GetSpec().GetNetworks()), nil)
	if err := joinNetworks(st, m); err != nil {
		return nil, err
	}
	for i, id := range record.WantedDisks(source) {
		parent := st.Volumes.Get(id)
		called := name
		if i > 0 {
			called = fmt.Sprintf("%.60s-%d", name, i)
		}
		from := st
		if req.GetLinked() {
			from = withSnapshotKept(st, parent, snapshot)
		}
		v, err := p.planVolume(from, txn, newVolume{
			name: called, replicas: parent.GetDesiredReplicas(), machine: m.GetMeta().GetId(),
			parent: parent.GetMeta().GetName(), snapshot: snapshot, flatten: !req.GetLinked(),
		})
		if err != nil {
			return nil, err
		}
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, v.GetMeta().GetId())
	}
	txn.Create(m)
	if req.GetStopped() {
		return m, nil
	}
	return m, placeable(p.Ledgers.Of(st), m)
}
