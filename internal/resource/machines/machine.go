package machines

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// Service implements the operations on machines.
type Service struct {
	Env *resource.Env
	// Freezer freezes guest file systems. All operations of a server must share it.
	Freezer *volumes.Freezer
}

// CreateMachine returns once the machine and its disk are recorded in the catalog. The cluster then
// starts the machine even if the caller disconnects.
func (s Service) CreateMachine(ctx context.Context, req *argonv1.CreateMachineRequest) (*argonv1.CreateMachineResponse, error) {
	return s.createMachine(ctx, req, false)
}

// createMachine implements CreateMachine. If the owns flag is set, the existing volumes in the
// request were created for this machine. The machine then owns those volumes, so removing the
// machine also removes them.
func (s Service) createMachine(ctx context.Context, m *argonv1.CreateMachineRequest, owns bool) (*argonv1.CreateMachineResponse, error) {
	if err := applyImageDefaults(ctx, s.Env, m); err != nil {
		return nil, err
	}
	if err := checkMachine(m); err != nil {
		return nil, err
	}
	warnings, err := checkXenBoot(ctx, s.Env, m)
	if err != nil {
		return nil, err
	}
	var machine *argonv1.Machine
	var disk *argonv1.Volume
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		machine, disk, err = planMachine(s.Env, st, txn, m, owns)
		return err
	})
	if err != nil {
		return nil, err
	}
	res := &argonv1.CreateMachineResponse{Machine: apiview.Machine(st, machine)}
	if now := st.Machines.Get(machine.GetMeta().GetId()); now != nil {
		res.Machine = apiview.Machine(st, now)
	}
	if disk != nil && len(disk.GetReplicas()) < int(disk.GetDesiredReplicas()) {
		res.Warnings = volumes.MissingReplicaWarnings(st, &argonv1.Volume{
			Meta: disk.GetMeta(), DesiredReplicas: disk.GetDesiredReplicas(),
			Replicas: make([]*argonv1.Replica, len(disk.GetReplicas())),
		})
	}
	res.Warnings = append(res.Warnings, warnings...)
	return res, nil
}

// planMachine adds a new machine and its boot disk to txn. The returned disk is nil if the machine
// uses only existing volumes. The owns flag has the same meaning as in createMachine.
func planMachine(
	env *resource.Env, st *catalog.State, txn *catalog.Txn, req *argonv1.CreateMachineRequest, owns bool,
) (m *argonv1.Machine, disk *argonv1.Volume, err error) {
	name := req.GetName()
	if err := checkNameFree(st, name); err != nil {
		return nil, nil, err
	}
	m = newMachine(env, st, name, req.GetSpec(), req.GetStopped())
	m.Meta.DeletionProtection = req.GetDeletionProtection()
	if err := resource.SetLabels("machine", m.GetMeta(), req.GetLabels(), nil); err != nil {
		return nil, nil, err
	}
	if m.Spec.CloudInit, err = nextCloudInit(nil, req.GetSpec().GetCloudInit()); err != nil {
		return nil, nil, err
	}
	if err := planNICs(st, txn, m); err != nil {
		return nil, nil, err
	}
	for _, volume := range req.GetSpec().GetVolumeIds() {
		id, err := claimVolume(st, txn, m, volume, owns)
		if err != nil {
			return nil, nil, err
		}
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, id)
	}
	if err := planMachineApp(env, st, txn, m, req); err != nil {
		return nil, nil, err
	}
	if err := planShares(st, txn, nil, m); err != nil {
		return nil, nil, err
	}
	if err := cmp.Or(checkPlatform(m, req.GetFloppy() != ""), checkImages(st, m, req.GetImage())); err != nil {
		return nil, nil, err
	}
	if err := claimBootImages(st, txn, m); err != nil {
		return nil, nil, err
	}
	if req.GetImage() != "" || len(m.GetSpec().GetVolumeIds()) == 0 { // without an image, create an empty disk for installation from a CD
		disk, err = volumes.PlanCreate(env, st, txn, volumes.CreateOptions{
			Name: name, Size: req.GetDiskBytes(), Replicas: req.GetReplicas(), Image: req.GetImage(),
			Storage: req.GetStorage(), Machine: m.GetMeta().GetId(),
		})
		if err != nil {
			return nil, nil, err
		}
		m.Spec.VolumeIds = slices.Insert(m.Spec.VolumeIds, 0, disk.GetMeta().GetId())
	}
	if err := addStateVolumes(env, st, txn, m, cmp.Or(disk, st.Volumes.Get(m.GetSpec().GetVolumeIds()[0]))); err != nil {
		return nil, nil, err
	}
	if err := setDrive(env, st, txn, m, cd, req.GetCd(), false); err != nil {
		return nil, nil, err
	}
	if err := setDrive(env, st, txn, m, floppy, req.GetFloppy(), false); err != nil {
		return nil, nil, err
	}
	if err := checkBoot(st, m); err != nil {
		return nil, nil, err
	}
	installs := disk != nil && req.GetImage() == "" && req.GetCd() != ""
	if installs && architectureOf(m) != record.X86 && m.GetSpec().GetDirectBoot() == nil {
		m.Run.BootOnce = argonv1.BootFrom_BOOT_FROM_CD // Not every firmware tries the CD after an empty disk.
	}
	m.Spec.OnFailure = cmp.Or(m.GetSpec().GetOnFailure(), defaultFailoverPolicy(st, m, req))
	if m.Run.StartOn, err = targetServer(st, req.GetOn()); err != nil {
		return nil, nil, err
	}
	if !req.GetStopped() {
		if err := checkPlaceable(env.Ledgers.Of(st), m); err != nil {
			return nil, nil, err
		}
	}
	txn.Create(m)
	return m, disk, nil
}

// newMachine returns the record of a machine with a copy of a spec, but without volumes.
func newMachine(env *resource.Env, st *catalog.State, name string, spec *argonv1.MachineSpec, stopped bool) *argonv1.Machine {
	desired, state := argonv1.DesiredState_DESIRED_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_PENDING
	if stopped {
		desired, state = argonv1.DesiredState_DESIRED_STATE_STOPPED, argonv1.MachineState_MACHINE_STATE_STOPPED
	}
	m := &argonv1.Machine{
		Meta: st.NewMeta(name), Kind: record.KindVM, Spec: proto.CloneOf(spec), Assignment: &argonv1.Assignment{},
		Run:    &argonv1.MachineRun{Desired: desired, GenerationId: catalog.NewGeneration()},
		Status: &argonv1.MachineStatus{State: state, Since: timestamppb.New(env.Now())},
	}
	m.Spec.VolumeIds = nil
	return m
}

// planNICs completes the NICs of a new or restored machine, and claims its ports.
func planNICs(st *catalog.State, txn *catalog.Txn, m *argonv1.Machine) error {
	if err := networks.CheckMACsFree(st, m.GetMeta().GetName(), m.GetSpec().GetNetworks()); err != nil {
		return err
	}
	m.Spec.Networks = workload.Interfaces(m.GetMeta().GetId(), m.GetSpec().GetNetworks(), nil)
	if err := networks.JoinNetworks(st, m); err != nil {
		return err
	}
	return claimPorts(st, txn, nil, m)
}

// defaultFailoverPolicy returns the failover policy of a new machine whose request specifies none.
func defaultFailoverPolicy(st *catalog.State, m *argonv1.Machine, req *argonv1.CreateMachineRequest) argonv1.FailoverPolicy {
	createsLocal := func(v *argonv1.AppVolume) bool { return v.GetLocal() && catalog.Named(&st.Volumes, v.GetName()) == nil }
	if workload.HasLocalVolume(st, m) || slices.ContainsFunc(req.GetVolumes(), createsLocal) {
		return argonv1.FailoverPolicy_FAILOVER_POLICY_STAY
	}
	return argonv1.FailoverPolicy_FAILOVER_POLICY_RESTART
}

// claimVolume claims the named volume for a new machine and returns its ID. If the owns flag is
// set, the machine becomes the volume's owner, as described for createMachine.
func claimVolume(st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, volume string, owns bool) (id string, err error) {
	v, ok := resource.ByName(&st.Volumes, volume)
	if !ok {
		return "", resource.NotFound("volume", volume)
	}
	// Write the volume so that a concurrent claim or removal conflicts with this transaction.
	v = proto.CloneOf(v)
	if owns { // the machine takes over an imported volume, which is no longer temporary
		v.OwnerMachineId, v.TemporaryFor = m.GetMeta().GetId(), nil
	}
	if err := cmp.Or(volumes.CheckFree(st, v, "create machine "+m.GetMeta().GetName()), volumes.CheckImportComplete(v)); err != nil {
		return "", err
	}
	v.Trust = argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED
	txn.Put(v)
	return v.GetMeta().GetId(), nil
}

// checkPlaceable returns an error if no server can currently run the machine.
func checkPlaceable(l *placement.Ledger, m *argonv1.Machine) error {
	at, err := workload.Place(l, m)
	if err != nil {
		return resource.Errorf(resource.ReasonNoCapacity, "%s: %w", resource.Object{Kind: "machine", Name: m.GetMeta().GetName()}, err)
	}
	if on := m.GetRun().GetStartOn(); on != "" && at != on {
		return resource.Errorf(resource.ReasonNoCapacity,
			"%s: server %s lacks the required memory, CPUs, labels, devices, hypervisor or acceleration: choose another server, or let the cluster choose",
			resource.Object{Kind: "machine", Name: m.GetMeta().GetName()}, resource.ServerName(l.State(), on))
	}
	return nil
}

func (s Service) ListMachines(ctx context.Context, req *argonv1.ListMachinesRequest) (*argonv1.ListMachinesResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	server, err := resource.ServerID(st, req.GetServer())
	if err != nil {
		return nil, err
	}
	visible := resource.CallerScope(ctx, st)
	list, next, err := resource.Page(req, resource.ByNames(&st.Machines, req.GetNamePrefix()), func(m *argonv1.Machine) bool {
		return visible.HasMachine(m) && !record.IsContainer(m) && (server == "" || m.GetAssignment().GetServerId() == server) &&
			resource.MatchesAny(m.GetStatus().GetState(), req.GetStates()) && resource.HasLabels(m.GetMeta().GetLabels(), req.GetLabels())
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.ListMachinesResponse{Machines: resource.MapViews(st, list, apiview.Machine), NextPageToken: next}, nil
}

func (s Service) GetMachine(ctx context.Context, req *argonv1.GetMachineRequest) (*argonv1.GetMachineResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	m, ok := resource.ByName(&st.Machines, req.GetName())
	if !ok {
		return nil, resource.NotFound("machine", req.GetName())
	}
	return &argonv1.GetMachineResponse{Machine: apiview.Machine(st, m)}, nil
}

// StartMachine returns once the desired state is recorded. It does not wait for the machine to
// start.
func (s Service) StartMachine(ctx context.Context, req *argonv1.StartMachineRequest) (*argonv1.StartMachineResponse, error) {
	view, err := s.updateMachine(ctx, req, func(st *catalog.State, m *argonv1.Machine) error {
		if record.ToRun(m) && req.GetBootOnce() != argonv1.BootFrom_BOOT_FROM_UNSPECIFIED {
			return resource.Errorf(resource.ReasonRunning,
				"%s is running or starting: stop it first to boot it once from another device",
				resource.Object{Kind: "machine", Name: req.GetName()})
		}
		if isPaused(m) {
			return pausedError(m)
		}
		if record.ToRun(m) {
			return nil
		}
		if record.ToSuspend(m) {
			return resource.Errorf(resource.ReasonSuspended, "%s is suspended", resource.Object{Kind: "machine", Name: req.GetName()}).
				Suggest(resource.Remedy(resource.ActionResume, "machine", req.GetName()))
		}
		for _, id := range m.GetSpec().GetVolumeIds() {
			if v := st.Volumes.Get(id); v == nil || v.GetRemoving() {
				return resource.Errorf(resource.ReasonUnsuitable, "%s: volume %s no longer exists: remove the machine",
					resource.Object{Kind: "machine", Name: req.GetName()}, id)
			}
		}
		m.Run.Desired, m.Run.ForceStop, m.Run.BootOnce = argonv1.DesiredState_DESIRED_STATE_RUNNING, false, req.GetBootOnce()
		return cmp.Or(rejectTemplate(m), checkBoot(st, m), checkPlaceable(s.Env.Ledgers.Of(st), m))
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.StartMachineResponse{Machine: view}, nil
}

// StopMachine returns once the desired state is recorded. It does not wait for the machine to stop.
func (s Service) StopMachine(ctx context.Context, req *argonv1.StopMachineRequest) (*argonv1.StopMachineResponse, error) {
	view, err := s.updateMachine(ctx, req, func(st *catalog.State, m *argonv1.Machine) error {
		// Stopping cancels any pending resume, which discards the saved memory of a suspended
		// machine.
		memory := record.ForSuspend(st.Checkpoints.Get(m.GetRun().GetResume().GetCheckpointId()))
		if memory && !req.GetForce() {
			return resource.Errorf(resource.ReasonWouldLoseData,
				"%s is suspended, and its memory would be lost: resume it first, or stop it with --force",
				resource.Object{Kind: "machine", Name: req.GetName()})
		}
		if err := resource.CheckStoppable(st, m, "stop machine "+req.GetName()); err != nil {
			return err
		}
		m.Run.Resume, m.Run.Paused = nil, false
		m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
		m.Run.ForceStop = m.GetRun().GetForceStop() || req.GetForce()
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.StopMachineResponse{Machine: view}, nil
}

// updateMachine changes a machine's record and returns the updated machine as the API presents it.
func (s Service) updateMachine(
	ctx context.Context, req resource.RecordRequest, change func(*catalog.State, *argonv1.Machine) error,
) (*argonv1.MachineView, error) {
	return s.updateMachineTxn(ctx, req, func(st *catalog.State, _ *catalog.Txn, m *argonv1.Machine) error { return change(st, m) })
}

// updateMachineTxn is like updateMachine, but change may add other records to the transaction and
// may rename the machine.
func (s Service) updateMachineTxn(
	ctx context.Context, req resource.RecordRequest, change func(*catalog.State, *catalog.Txn, *argonv1.Machine) error,
) (*argonv1.MachineView, error) {
	var id string
	name := req.GetName()
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := resource.ByName(&st.Machines, name)
		if !ok {
			return resource.NotFound("machine", name)
		}
		if old.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED {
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
		s.Env.SetChangedBy(ctx, st, m.GetMeta())
		txn.PutMachine(m, old)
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

// RemoveMachine removes a machine and returns once the removal is complete. The disks that the
// machine owns are also removed, unless the request asks to keep them. Volumes that were created
// separately are kept. Servers that are down clean up when they come back.
func (s Service) RemoveMachine(ctx context.Context, req *argonv1.RemoveMachineRequest) (*argonv1.RemoveMachineResponse, error) {
	var machineID string
	var volumeIDs, kept []string
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		m, ok := resource.ByName(&st.Machines, req.GetName())
		if !ok {
			return resource.NotFound("machine", req.GetName())
		}
		if record.IsFileServer(m.GetSpec()) {
			return rejectInstance(m)
		}
		if c := m.GetInstanceOf(); c != nil {
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s is an instance of app %s and cannot be removed on its own",
				resource.Object{Kind: "machine", Name: req.GetName()}, c.GetApp()).
				Suggest(resource.Remedy(resource.ActionScale, "app", c.GetApp()), resource.Remedy(resource.ActionRemove, "app", c.GetApp()))
		}
		machineID, volumeIDs, kept = m.GetMeta().GetId(), nil, nil
		if m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED && !req.GetForce() {
			return nil // removal is already in progress; wait for it
		}
		if err := resource.CheckRevision("machine", m.GetMeta(), req); err != nil {
			return err
		}
		if err := cmp.Or(resource.CheckUnprotected("machine", m.GetMeta()),
			resource.CheckStoppable(st, m, "remove machine "+req.GetName()),
			checkRemovable(m, req.GetForce())); err != nil {
			return err
		}
		if err := networks.CheckNoFloatingIPs(resource.Object{Kind: "machine", Name: req.GetName()},
			slices.Collect(st.FloatingIPsOf(m.GetMeta().GetId()))); err != nil {
			return err
		}
		m = proto.CloneOf(m)
		s.Env.SetChangedBy(ctx, st, m.GetMeta())
		m.Run.Desired, m.Run.ForceStop = argonv1.DesiredState_DESIRED_STATE_REMOVED, true
		txn.Put(m)
		losses := volumes.MachineLosses(st, m)
		for _, id := range m.GetSpec().GetVolumeIds() {
			v := st.Volumes.Get(id)
			switch {
			case v == nil || req.GetKeepVolumes():
			case v.GetOwnerMachineId() != machineID:
				kept = append(kept, v.GetMeta().GetName())
			default:
				volumeIDs, losses = append(volumeIDs, id), append(losses, volumes.VolumeLosses(st, v)...)
				if err := volumes.PlanRemove(s.Env, st, txn, v); err != nil {
					return err
				}
			}
		}
		return resource.CheckLosses(resource.Object{Kind: "machine", Name: req.GetName()}, req, losses)
	})
	if err != nil {
		return nil, err
	}
	var held error
	_, err = s.Env.Await(ctx, func(st *catalog.State) bool {
		if held = resource.CheckStoppable(st, st.Machines.Get(machineID), "finish removing machine "+req.GetName()); held != nil {
			return true
		}
		for _, id := range volumeIDs {
			if !volumes.IsRemoved(st, id) {
				return false
			}
		}
		return st.Machines.Get(machineID) == nil
	})
	if err := cmp.Or(err, held); err != nil {
		return nil, err
	}
	return &argonv1.RemoveMachineResponse{KeptVolumes: kept}, nil
}

// checkRemovable returns an error if the machine is running or starting and force is false.
func checkRemovable(m *argonv1.Machine, force bool) error {
	if force || !record.ToRun(m) && record.AtRest(m) {
		return nil
	}
	return resource.Errorf(resource.ReasonRunning,
		"%s is running or starting: stop it first, or remove it with --force",
		resource.Object{Kind: "machine", Name: m.GetMeta().GetName()})
}
