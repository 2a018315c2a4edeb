package machines

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/conversion"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// Service implements the operations on machines.
type Service struct {
	Env *resource.Env
	// Freezer freezes guest file systems. All operations of a server must share it.
	Freezer *volumes.Freezer
	// Converter parses untrusted definitions. Only ConvertMachineDefinition needs it.
	Converter conversion.Runner
}

// checkPlaceable returns an error if no server can currently run the machine.
func checkPlaceable(l *placement.Ledger, m *catalogv1.Machine) error {
	at, err := workload.Place(l, m)
	if err != nil {
		return resource.Errorf(resource.ReasonNoCapacity, "%s: %w", subject(m), err)
	}
	isFirstStart := m.GetAssignment().GetEpoch() == 0 // Later values of StartOn are only the controller's preference.
	if on := m.GetRun().GetStartOn(); isFirstStart && on != "" && at != on {
		return resource.Errorf(resource.ReasonNoCapacity,
			"%s: server %s lacks the required memory, CPUs, labels, devices, hypervisor or acceleration: "+
				"choose another server, or let the cluster choose",
			subject(m), resource.ServerName(l.State(), on))
	}
	return nil
}

// StartMachine returns once the desired state is recorded. It does not wait for the machine to
// start.
func (s Service) StartMachine(ctx context.Context, req *argonv1.StartMachineRequest) (*argonv1.StartMachineResponse, error) {
	view, err := s.updateMachine(ctx, req, func(st *catalog.State, m *catalogv1.Machine) error {
		if record.ToRun(m) && req.GetBootOnce() != argonv1.BootFrom_BOOT_FROM_UNSPECIFIED {
			return resource.Errorf(resource.ReasonRunning,
				"%s is running or starting: stop it first to boot it once from another device", subject(m))
		}
		if isPaused(m) {
			return pausedError(m)
		}
		if record.ToRun(m) {
			return nil
		}
		return planStart(s.Env, st, m, req.GetBootOnce())
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.StartMachineResponse{Machine: view}, nil
}

func planStart(env *resource.Env, st *catalog.State, m *catalogv1.Machine, once argonv1.BootFrom) error {
	if record.ToSuspend(m) {
		return resource.Errorf(resource.ReasonSuspended, "%s is suspended", subject(m)).
			Suggest(resource.Remedy(resource.ActionResume, "machine", m.GetMeta().GetName()))
	}
	for _, id := range m.GetSpec().GetVolumeIds() {
		if v := st.Volumes.Get(id); v == nil || v.GetRemoving() {
			return resource.Errorf(resource.ReasonUnsuitable, "%s: volume %s no longer exists: remove the machine",
				subject(m), id)
		}
	}
	m.Run.Desired, m.Run.ForceStop, m.Run.BootOnce = argonv1.DesiredState_DESIRED_STATE_RUNNING, false, once
	return cmp.Or(rejectTemplate(m), checkBoot(st, m), checkPlaceable(env.Ledgers.Of(st), m))
}

// StopMachine returns once the desired state is recorded. It does not wait for the machine to stop.
func (s Service) StopMachine(ctx context.Context, req *argonv1.StopMachineRequest) (*argonv1.StopMachineResponse, error) {
	view, err := s.updateMachine(ctx, req, func(st *catalog.State, m *catalogv1.Machine) error {
		return planStop(st, m, req.GetForce())
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.StopMachineResponse{Machine: view}, nil
}

func planStop(st *catalog.State, m *catalogv1.Machine, force bool) error {
	// Stopping cancels any pending resume, which discards the saved memory of a suspended
	// machine.
	memory := record.ForSuspend(st.Checkpoints.Get(m.GetRun().GetResume().GetCheckpointId()))
	if memory && !force {
		return resource.Errorf(resource.ReasonWouldLoseData,
			"%s is suspended, and its memory would be lost: resume it first, or stop it with --force",
			subject(m))
	}
	if err := resource.CheckStoppable(st, m, "stop machine "+m.GetMeta().GetName()); err != nil {
		return err
	}
	m.Run.Resume, m.Run.Paused = nil, false
	m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
	m.Run.ForceStop = m.GetRun().GetForceStop() || force
	return nil
}

// updateMachine changes a machine's record and returns the updated machine as the API presents it.
func (s Service) updateMachine(
	ctx context.Context, req resource.RecordRequest, change func(*catalog.State, *catalogv1.Machine) error,
) (*argonv1.Machine, error) {
	return s.updateMachineTxn(ctx, req, func(st *catalog.State, _ *catalog.Txn, m *catalogv1.Machine) error { return change(st, m) })
}

// updateMachineTxn is like updateMachine, but change may add other records to the transaction.
func (s Service) updateMachineTxn(
	ctx context.Context, req resource.RecordRequest, change func(*catalog.State, *catalog.Txn, *catalogv1.Machine) error,
) (*argonv1.Machine, error) {
	var id string
	name := req.GetName()
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := resource.ByName(&st.Machines, name)
		if !ok {
			return resource.NotFound("machine", name)
		}
		if record.ToRemove(old) {
			return resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed", resource.Object{Kind: "machine", Name: name})
		}
		if err := rejectInstance(old); err != nil {
			return err
		}
		if err := resource.CheckRevision("machine", old.GetMeta(), req); err != nil {
			return err
		}
		id = old.GetMeta().GetId()
		m := proto.CloneOf(old)
		if err := change(st, txn, m); err != nil || proto.Equal(old, m) {
			return err
		}
		if !proto.Equal(old.GetSpec(), m.GetSpec()) {
			return standard.Write{Env: s.Env, State: st, Txn: txn}.Put(ctx, Kind(), old, m)
		}
		if record.ToRun(old) != record.ToRun(m) { // Clients see that as spec.stopped.
			m.Meta.Generation++
		}
		s.Env.SetChangedBy(ctx, st, m.GetMeta())
		txn.Put(m)
		return nil
	})
	if err != nil {
		return nil, err
	}
	m := st.Machines.Get(id)
	if m == nil {
		return nil, resource.NotFound("machine", name)
	}
	return apiview.Machine(st, m), nil
}
