package machines

import (
	"context"
	"fmt"
	"strconv"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/firewall"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file implements operations on a whole machine: reset, restart and copy.

// ResetMachine performs a hard reset of a machine's guest.
func (s Service) ResetMachine(ctx context.Context, req *argonv1.ResetMachineRequest) (*argonv1.ResetMachineResponse, error) {
	m, here, err := findGuest(ctx, s.Env, req.GetName())
	if err != nil {
		return nil, err
	}
	if err := rejectSystemContainer(m, "a reset; restart it with --force"); err != nil {
		return nil, err
	}
	if isPaused(m) {
		return nil, pausedError(m)
	}
	if !here {
		var res *argonv1.ResetMachineResponse
		err := s.Env.CallMachineServer(ctx, m, func(ctx context.Context, machines peer.Machines) (err error) {
			res, err = machines.ResetMachine(ctx, req)
			return err
		})
		return res, err
	}
	if err := s.Env.Guests.Reset(ctx, m.GetMeta().GetId()); err != nil {
		return nil, s.Env.GuestError(m, "reset", err)
	}
	s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "machine", m.GetMeta().GetId(), m.GetMeta().GetName(),
		"machine-reset", "reset by a user")
	return &argonv1.ResetMachineResponse{Machine: apiview.Machine(s.Env.CachedState(ctx), m)}, nil
}

// RestartMachine restarts a machine. It returns once the request is recorded.
func (s Service) RestartMachine(ctx context.Context, req *argonv1.RestartMachineRequest) (*argonv1.RestartMachineResponse, error) {
	view, err := s.updateMachine(ctx, req, func(st *catalog.State, m *catalogv1.Machine) error {
		name := m.GetMeta().GetName()
		switch {
		case record.KeepsMemory(m):
			return resource.Errorf(resource.ReasonSuspended, "%s is suspended or resuming", subject(m)).
				Suggest(resource.Remedy(resource.ActionResume, "machine", name))
		case !record.ToRun(m) || m.GetAssignment().GetServerId() == "":
			return resource.Errorf(resource.ReasonNotRunning, "%s is not running", subject(m)).
				Suggest(resource.Remedy(resource.ActionStart, "machine", name))
		case m.GetAssignment().GetMigration() != nil:
			return resource.Errorf(resource.ReasonBusy,
				"%s is being migrated to server %s; wait for the migration to finish", subject(m),
				resource.ServerName(st, m.GetAssignment().GetMigration().GetToServerId())).
				Suggest(resource.Remedy(resource.ActionCancelMigration, "machine", name))
		case workload.PendingCheckpoint(st, m) != nil:
			return resource.Errorf(resource.ReasonBusy, "%s: a checkpoint is being taken: wait for it to finish", subject(m))
		case m.GetAssignment().GetMove() == nil:
			if err := checkPlaceable(s.Env.Ledgers.Of(st), m); err != nil {
				return err // otherwise the machine would stop and stay stopped
			}
			workload.RequestRestart(m.Assignment, s.Env.Now())
		case !m.GetAssignment().GetMove().GetRestart():
			return resource.Errorf(resource.ReasonBusy, "%s is leaving its server and will restart on another one", subject(m))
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
func (s Service) CopyMachine(ctx context.Context, req *argonv1.CopyMachineRequest) (*argonv1.CopyMachineResponse, error) {
	source, name := req.GetName(), req.GetCopy()
	if err := resource.CheckName("machine", name); err != nil {
		return nil, err
	}
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	if err := checkNameFree(st, name); err != nil {
		return nil, err
	}
	if _, err := virtualMachine(st, source); err != nil {
		return nil, err
	}
	snapshot, remove, err := volumes.TemporarySnapshot(ctx, s.Env, s.Freezer, "", source, "copy")
	if err != nil {
		return nil, err
	}
	defer remove()
	var made *catalogv1.Machine
	err = s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		made, err = planCopy(ctx, s.Env, st, txn, req, snapshot)
		return err
	})
	if err != nil {
		return nil, err
	}
	if st, err = s.Env.CurrentState(ctx); err != nil {
		return nil, err
	}
	if now := st.Machines.Get(made.GetMeta().GetId()); now != nil {
		made = now
	}
	ports := record.Hint("no ports are published for it", resource.Remedy(resource.ActionPublishPort, "machine", name))
	notes := []string{
		fmt.Sprintf("its disks have the same contents as those of %s, including the hostname, machine ID, "+
			"SSH host keys and static addresses",
			source),
		ports.GetText(),
	}
	if req.GetLinked() {
		notes = append(notes, fmt.Sprintf("its disks depend on snapshot %s of the disks of %s, which is kept for as long as they do",
			snapshot, source))
	}
	return &argonv1.CopyMachineResponse{Machine: apiview.Machine(st, made), Notes: notes, Hints: resource.Actionable(ports)}, nil
}

// planCopy plans the creation of a copy of a machine. The copy's disks are cloned from a snapshot
// of the source machine's disks.
func planCopy(
	ctx context.Context, env *resource.Env, st *catalog.State, txn *catalog.Txn, req *argonv1.CopyMachineRequest, snapshot string,
) (*catalogv1.Machine, error) {
	source, err := virtualMachine(st, req.GetName())
	if err != nil {
		return nil, err
	}
	name := req.GetCopy()
	if err := checkNameFree(st, name); err != nil {
		return nil, err
	}
	m := New(st.NewMeta(name), source.GetSpec(), req.GetStopped(), env.Now())
	m.MachineVersion = source.GetMachineVersion()
	resource.InheritLabels(m.GetMeta(), source.GetMeta())
	m.Spec.Ports, m.Spec.Template, m.Spec.SystemUuid = nil, false, ""
	m.Spec.Networks = networks.CloneInterfaces(source.GetSpec().GetNetworks())
	if err := planNICs(st, m); err != nil {
		return nil, err
	}
	for i, id := range record.DesiredDisks(source) {
		parent := st.Volumes.Get(id)
		from := st
		if req.GetLinked() {
			from = volumes.WithSnapshotKept(st, parent, snapshot)
		}
		v, err := volumes.PlanCreate(env, from, txn, volumes.CreateOptions{
			Name: clonedDiskName(name, i), Replicas: parent.GetDesiredReplicas(), Machine: m.GetMeta().GetId(),
			Parent: parent.GetMeta().GetName(), Snapshot: snapshot, Flatten: !req.GetLinked(), SystemContainer: record.IsContainer(m),
		})
		if err != nil {
			return nil, err
		}
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, v.GetMeta().GetId())
	}
	if err := putClone(ctx, standard.Write{Env: env, State: st, Txn: txn}, source, m); err != nil {
		return nil, err
	}
	if req.GetStopped() {
		return m, nil
	}
	return m, checkPlaceable(env.Ledgers.Of(st), m)
}

// putClone adds a clone and its firewall rules to a transaction.
func putClone(ctx context.Context, w standard.Write, source, m *catalogv1.Machine) error {
	if err := w.Put(ctx, Kind(), nil, m); err != nil {
		return err
	}
	return firewall.InheritDenyRules(ctx, w, source, m)
}

// clonedDiskName returns the name of the volume for a cloned machine's disk, counted from 0.
func clonedDiskName(machine string, disk int) string {
	if disk == 0 {
		return machine
	}
	return record.WithSuffix(machine, strconv.Itoa(disk))
}
