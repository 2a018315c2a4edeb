package machineops

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/apiview"
	"github.com/argon-cluster/argon/internal/control/ops/networkops"
	"github.com/argon-cluster/argon/internal/control/ops/volumeops"
	"github.com/argon-cluster/argon/internal/control/workload"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
)

// This file implements operations on a whole machine: reset, restart and copy.

// ResetMachine performs a hard reset of a machine's guest.
func (s Machines) ResetMachine(ctx context.Context, req *argonv1.ResetMachineRequest) (*argonv1.ResetMachineResponse, error) {
	m, here, err := findGuest(ctx, s.Parts, req.GetName())
	if err != nil {
		return nil, err
	}
	if isPaused(m) {
		return nil, pausedError(m)
	}
	if !here {
		var res *argonv1.ResetMachineResponse
		err := s.Parts.CallMachineServer(ctx, m, func(ctx context.Context, machines ops.MachinePeer) (err error) {
			res, err = machines.ResetMachine(ctx, req)
			return err
		})
		if err != nil {
			return nil, err
		}
		return res, nil
	}
	if err := s.Parts.Guests.Reset(ctx, m.GetMeta().GetId()); err != nil {
		return nil, s.Parts.GuestError(m, "reset", err)
	}
	s.Parts.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "machine", m.GetMeta().GetId(), m.GetMeta().GetName(), "machine-reset", "reset by a user")
	return &argonv1.ResetMachineResponse{Machine: apiview.Machine(s.Parts.CachedState(ctx), m)}, nil
}

// RestartMachine restarts a machine. It returns once the request is recorded.
func (s Machines) RestartMachine(ctx context.Context, req *argonv1.RestartMachineRequest) (*argonv1.RestartMachineResponse, error) {
	view, err := s.updateMachine(ctx, req, func(st *catalog.State, m *argonv1.Machine) error {
		name := m.GetMeta().GetName()
		switch {
		case record.KeepsMemory(m):
			return ops.Errorf(ops.ReasonSuspended, "%s is suspended or resuming", ops.Resource{Kind: "machine", Name: name}).
				Suggest(ops.Remedy(ops.ActionResume, "machine", name))
		case !record.ToRun(m) || m.GetAssignment().GetServerId() == "":
			return ops.Errorf(ops.ReasonNotRunning, "%s is not running", ops.Resource{Kind: "machine", Name: name}).
				Suggest(ops.Remedy(ops.ActionStart, "machine", name))
		case m.GetAssignment().GetMigration() != nil:
			return ops.Errorf(ops.ReasonBusy, "%s is being migrated to server %s; wait for the migration to finish", ops.Resource{Kind: "machine", Name: name}, ops.ServerName(st, m.GetAssignment().GetMigration().GetToServerId())).
				Suggest(ops.Remedy(ops.ActionCancelMigration, "machine", name))
		case machines.PendingCheckpoint(st, m) != nil:
			return ops.Errorf(ops.ReasonBusy, "%s: a checkpoint is being taken: wait for it to finish", ops.Resource{Kind: "machine", Name: name})
		case m.GetAssignment().GetMove() == nil:
			if err := checkPlaceable(s.Parts.Ledgers.Of(st), m); err != nil {
				return err // otherwise the machine would stop and stay stopped
			}
			workload.RequestRestart(m.Assignment, s.Parts.Now())
		case !m.GetAssignment().GetMove().GetRestart():
			return ops.Errorf(ops.ReasonBusy, "%s is leaving its server and will restart on another one", ops.Resource{Kind: "machine", Name: name})
		}
		m.Run.ForceStop = m.GetRun().GetForceStop() || req.GetForce()
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.RestartMachineResponse{Machine: view}, nil
}

// CopyMachine snapshots a machine's disks and creates another machine from clones of that snapshot.
// Unless the copy is linked, the clones are flattened in the background and the snapshot is then
// removed.
func (s Machines) CopyMachine(ctx context.Context, req *argonv1.CopyMachineRequest) (*argonv1.CopyMachineResponse, error) {
	source, name := req.GetName(), req.GetCopy()
	if err := ops.CheckName("machine", name); err != nil {
		return nil, err
	}
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	if err := checkNameFree(st, name); err != nil {
		return nil, err
	}
	if _, err := virtualMachine(st, source); err != nil {
		return nil, err
	}
	snapshot, remove, err := volumeops.TemporarySnapshot(ctx, s.Parts, s.Freezer, "", source, "copy")
	if err != nil {
		return nil, err
	}
	defer remove()
	var made *argonv1.Machine
	err = s.Parts.Update(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		made, err = planCopy(s.Parts, st, txn, req, snapshot)
		return err
	})
	if err != nil {
		return nil, err
	}
	if st, err = s.Parts.CurrentState(ctx); err != nil {
		return nil, err
	}
	if now := st.Machines.Get(made.GetMeta().GetId()); now != nil {
		made = now
	}
	ports := record.Hint("no ports are published for it", ops.Remedy(ops.ActionPublishPort, "machine", name))
	notes := []string{
		fmt.Sprintf("its disks have the same contents as those of %s, including the hostname, machine ID, SSH host keys and static addresses", source),
		ports.GetText(),
	}
	if req.GetLinked() {
		notes = append(notes, fmt.Sprintf("its disks depend on snapshot %s of the disks of %s, which is kept for as long as they do", snapshot, source))
	}
	return &argonv1.CopyMachineResponse{Machine: apiview.Machine(st, made), Notes: notes, Hints: ops.Actionable(ports)}, nil
}

// planCopy plans the creation of a copy of a machine. The copy's disks are cloned from a snapshot
// of the source machine's disks.
func planCopy(p *ops.Parts, st *catalog.State, txn *catalog.Txn, req *argonv1.CopyMachineRequest, snapshot string) (*argonv1.Machine, error) {
	source, err := virtualMachine(st, req.GetName())
	if err != nil {
		return nil, err
	}
	name := req.GetCopy()
	if err := checkNameFree(st, name); err != nil {
		return nil, err
	}
	m := &argonv1.Machine{
		Meta: st.NewMeta(name), Kind: record.KindVM, MachineVersion: source.GetMachineVersion(),
		Spec:       proto.CloneOf(source.GetSpec()),
		Run:        &argonv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING, GenerationId: catalog.NewGeneration()},
		Assignment: &argonv1.Assignment{},
		Status:     &argonv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_PENDING, Since: timestamppb.New(p.Now())},
	}
	ops.InheritLabels(m.GetMeta(), source.GetMeta())
	m.Spec.VolumeIds, m.Spec.Ports, m.Spec.Template, m.Spec.SystemUuid = nil, nil, false, ""
	GuardSecrets(st, m.GetSpec(), txn)
	GuardShares(st, m.GetSpec(), txn)
	if req.GetStopped() {
		m.Run.Desired, m.Status.State = argonv1.DesiredState_DESIRED_STATE_STOPPED, argonv1.MachineState_MACHINE_STATE_STOPPED
	}
	m.Spec.Networks = machines.Interfaces(m.GetMeta().GetId(), networkops.CloneInterfaces(source.GetSpec().GetNetworks()), nil)
	if err := networkops.JoinNetworks(st, m); err != nil {
		return nil, err
	}
	for i, id := range record.DesiredDisks(source) {
		parent := st.Volumes.Get(id)
		called := name
		if i > 0 {
			called = fmt.Sprintf("%.60s-%d", name, i)
		}
		from := st
		if req.GetLinked() {
			from = volumeops.WithSnapshotKept(st, parent, snapshot)
		}
		v, err := volumeops.PlanCreate(p, from, txn, volumeops.CreateOptions{
			Name: called, Replicas: parent.GetDesiredReplicas(), Machine: m.GetMeta().GetId(),
			Parent: parent.GetMeta().GetName(), Snapshot: snapshot, Flatten: !req.GetLinked(),
		})
		if err != nil {
			return nil, err
		}
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, v.GetMeta().GetId())
	}
	txn.Create(m)
	if err := networkops.InheritDenyRules(st, txn, source, m); err != nil {
		return nil, err
	}
	if req.GetStopped() {
		return m, nil
	}
	return m, checkPlaceable(p.Ledgers.Of(st), m)
}
