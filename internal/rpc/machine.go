package rpc

import (
	"cmp"
	"context"
	"slices"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
)

type machineService struct{ *API }

// CreateMachine answers once the machine is recorded, with its disk: from then
// on the cluster makes it run, whatever happens to who asked.
func (s machineService) CreateMachine(ctx context.Context, req *connect.Request[argonv1.CreateMachineRequest]) (*connect.Response[argonv1.CreateMachineResponse], error) {
	return s.createMachine(ctx, req.Msg, false)
}

// createMachine is CreateMachine; owns says that the volumes were made with the
// machine, and go with it.
func (s machineService) createMachine(ctx context.Context, m *argonv1.CreateMachineRequest, owns bool) (*connect.Response[argonv1.CreateMachineResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	if err := p.takeHints(ctx, m); err != nil {
		return nil, err
	}
	if err := checkMachine(m); err != nil {
		return nil, err
	}
	var machine *argonv1.Machine
	var disk *argonv1.Volume
	st, err := p.changed(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		machine, disk, err = p.planMachine(st, txn, m, owns)
		return err
	})
	if err != nil {
		return nil, err
	}
	res := &argonv1.CreateMachineResponse{Machine: machineView(st, machine)}
	if now := st.Machines.Get(machine.GetMeta().GetId()); now != nil {
		res.Machine = machineView(st, now)
	}
	if disk != nil && len(disk.GetReplicas()) < int(disk.GetDesiredReplicas()) {
		res.Warnings = incomplete(st, &argonv1.Volume{
			Meta: disk.GetMeta(), DesiredReplicas: disk.GetDesiredReplicas(),
			Replicas: make([]*argonv1.Replica, len(disk.GetReplicas())),
		})
	}
	return answer(res, nil)
}

// planMachine puts a new machine into a transaction, and the disk it is to get;
// disk is nil when it uses volumes that exist. See createMachine for owns.
func (p *Parts) planMachine(st *catalog.State, txn *catalog.Txn, req *argonv1.CreateMachineRequest, owns bool) (m *argonv1.Machine, disk *argonv1.Volume, err error) {
	name := req.GetName()
	if _, ok := byName(&st.Machines, name); ok {
		return nil, nil, exists("machine", name)
	}
	if _, ok := byName(&st.Apps, name); ok { // networks know both by their names
		return nil, nil, exists("app", name)
	}
	if err := freePorts(st, name, req.GetSpec().GetPorts()); err != nil {
		return nil, nil, err
	}
	if err := freeMACs(st, name, req.GetSpec().GetNetworks()); err != nil {
		return nil, nil, err
	}
	m = &argonv1.Machine{
		Meta: &argonv1.Meta{Id: catalog.NewID(), Name: name, DeletionProtection: req.GetDeletionProtection()}, Kind: record.KindVM,
		Spec:       proto.CloneOf(req.GetSpec()),
		Run:        &argonv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING, GenerationId: catalog.NewGeneration()},
		Assignment: &argonv1.Assignment{},
		Status:     &argonv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_PENDING, Since: timestamppb.New(p.Now())},
	}
	if err := setLabels("machine", m.GetMeta(), req.GetLabels(), nil); err != nil {
		return nil, nil, err
	}
	if m.Spec.CloudInit, err = nextFirstBoot(nil, req.GetSpec().GetCloudInit()); err != nil {
		return nil, nil, err
	}
	m.Spec.VolumeIds = nil
	m.Spec.Networks = machines.Interfaces(m.GetMeta().GetId(), req.GetSpec().GetNetworks(), nil)
	if err := cmp.Or(joinNetworks(st, m), portsLead(st, m)); err != nil {
		return nil, nil, err
	}
	if req.GetStopped() {
		m.Run.Desired, m.Status.State = argonv1.DesiredState_DESIRED_STATE_STOPPED, argonv1.MachineState_MACHINE_STATE_STOPPED
	}
	for _, volume := range req.GetSpec().GetVolumeIds() {
		id, err := takeVolume(st, txn, m, volume, owns)
		if err != nil {
			return nil, nil, err
		}
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, id)
	}
	if err := p.planOwnApp(st, txn, m, req); err != nil {
		return nil, nil, err
	}
	if req.GetImage() != "" || len(m.GetSpec().GetVolumeIds()) == 0 { // an empty one, for a CD to install onto
		if disk, err = p.planVolume(st, txn, newVolume{name: name, size: req.GetDiskBytes(), replicas: req.GetReplicas(), image: req.GetImage(), storage: req.GetStorage(), machine: m.GetMeta().GetId()}); err != nil {
			return nil, nil, err
		}
		m.Spec.VolumeIds = slices.Insert(m.Spec.VolumeIds, 0, disk.GetMeta().GetId())
	}
	if err := p.addStores(st, txn, m, cmp.Or(disk, st.Volumes.Get(m.GetSpec().GetVolumeIds()[0]))); err != nil {
		return nil, nil, err
	}
	if err := cmp.Or(p.setDrive(st, txn, m, cd, req.GetCd(), false), p.setDrive(st, txn, m, floppy, req.GetFloppy(), false), checkBoot(st, m)); err != nil {
		return nil, nil, err
	}
	if m.Run.StartOn, err = targetServer(st, req.GetOn()); err != nil {
		return nil, nil, err
	}
	if !req.GetStopped() {
		if err := placeable(p.Ledgers.Of(st), m); err != nil {
			return nil, nil, err
		}
	}
	if len(req.GetSpec().GetPorts()) > 0 {
		// Ports are unique among all machines: two calls that publish some
		// meet at one record, that of the oldest server.
		txn.Put(proto.CloneOf(oldest(st)))
	}
	txn.Create(m)
	return m, disk, nil
}

// takeVolume has a volume be a new machine's, by its name. See createMachine for owns.
func takeVolume(st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, volume string, owns bool) (id string, err error) {
	v, ok := byName(&st.Volumes, volume)
	if !ok {
		return "", notFound("volume", volume)
	}
	// The volume is written so that no other machine can take it, and nobody remove it.
	v = proto.CloneOf(v)
	if owns { // its import is complete
		v.OwnerMachineId, v.TemporaryFor = m.GetMeta().GetId(), nil
	}
	if err := cmp.Or(freeVolume(st, v, "making machine "+m.GetMeta().GetName()), filled(v)); err != nil {
		return "", err
	}
	v.Trust = untrusted
	txn.Put(v)
	return v.GetMeta().GetId(), nil
}

func oldest(st *catalog.State) *argonv1.Server {
	for s := range st.Servers.Values() {
		return s
	}
	return nil
}

// placeable refuses a machine that no server could run now.
func placeable(l *placement.Ledger, m *argonv1.Machine) error {
	at, err := machines.Place(l, m)
	if err != nil {
		return failure(reasonNoRoom, "%s: %w", resource{"machine", m.GetMeta().GetName()}, err)
	}
	if on := m.GetRun().GetStartOn(); on != "" && at != on {
		return failure(reasonNoRoom, "%s: server %s has not the memory, the CPUs or the acceleration for it: choose another, or leave the choice to the cluster", resource{"machine", m.GetMeta().GetName()}, serverName(l.State(), on))
	}
	return nil
}

func (s machineService) ListMachines(ctx context.Context, req *connect.Request[argonv1.ListMachinesRequest]) (*connect.Response[argonv1.ListMachinesResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	server, err := serverID(st, req.Msg.GetServer())
	if err != nil {
		return nil, err
	}
	visible := scopeOf(ctx, st)
	list, next, err := page(req.Msg, byNames(&st.Machines, req.Msg.GetNamePrefix()), func(m *argonv1.Machine) bool {
		return visible.hasMachine(m) && !record.IsContainer(m) && (server == "" || m.GetAssignment().GetServerId() == server) &&
			oneOf(m.GetStatus().GetState(), req.Msg.GetStates()) && has(m.GetMeta().GetLabels(), req.Msg.GetLabels())
	})
	return answer(&argonv1.ListMachinesResponse{Machines: views(st, list, machineView), NextPageToken: next}, err)
}

func (s machineService) GetMachine(ctx context.Context, req *connect.Request[argonv1.GetMachineRequest]) (*connect.Response[argonv1.GetMachineResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	m, ok := byName(&st.Machines, req.Msg.GetName())
	if !ok {
		return nil, notFound("machine", req.Msg.GetName())
	}
	return answer(&argonv1.GetMachineResponse{Machine: machineView(st, m)}, nil)
}

// StartMachine answers once it is recorded that the machine should run.
func (s machineService) StartMachine(ctx context.Context, req *connect.Request[argonv1.StartMachineRequest]) (*connect.Response[argonv1.StartMachineResponse], error) {
	view, err := s.want(ctx, req.Msg, func(st *catalog.State, m *argonv1.Machine) error {
		if record.ToRun(m) && req.Msg.GetBootOnce() != argonv1.BootFrom_BOOT_FROM_UNSPECIFIED {
			return failure(reasonRunning, "%s runs, or is about to: stop it first", resource{"machine", req.Msg.GetName()})
		}
		if record.ToRun(m) {
			return nil
		}
		if record.ToSuspend(m) {
			return failure(reasonSuspended, "%s is suspended: `argon machine resume %s` lets it go on", resource{"machine", req.Msg.GetName()}, req.Msg.GetName())
		}
		for _, id := range m.GetSpec().GetVolumeIds() {
			if v := st.Volumes.Get(id); v == nil || v.GetRemoving() {
				return failure(reasonUnsuitable, "%s: its volume %s is gone: remove the machine", resource{"machine", req.Msg.GetName()}, id)
			}
		}
		m.Run.Desired, m.Run.ForceStop, m.Run.BootOnce = argonv1.DesiredState_DESIRED_STATE_RUNNING, false, req.Msg.GetBootOnce()
		return cmp.Or(checkBoot(st, m), placeable(s.local.Parts().Ledgers.Of(st), m))
	})
	return answer(&argonv1.StartMachineResponse{Machine: view}, err)
}

// StopMachine answers once it is recorded that the machine should stop.
func (s machineService) StopMachine(ctx context.Context, req *connect.Request[argonv1.StopMachineRequest]) (*connect.Response[argonv1.StopMachineResponse], error) {
	view, err := s.want(ctx, req.Msg, func(st *catalog.State, m *argonv1.Machine) error {
		// What it was to go on from is given up; that of a suspended one is lost.
		memory := record.ForSuspend(st.Checkpoints.Get(m.GetRun().GetResume().GetCheckpointId()))
		if memory && !req.Msg.GetForce() {
			return failure(reasonWouldLoseData, "%s is suspended, and its memory would be lost: resume it first, or stop it with --force", resource{"machine", req.Msg.GetName()})
		}
		m.Run.Resume = nil
		m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
		m.Run.ForceStop = m.GetRun().GetForceStop() || req.Msg.GetForce()
		return nil
	})
	return answer(&argonv1.StopMachineResponse{Machine: view}, err)
}

// want changes what a machine should do, and returns it as it is then.
func (s machineService) want(ctx context.Context, req ofRecord, change func(*catalog.State, *argonv1.Machine) error) (*argonv1.MachineView, error) {
	return s.wantWith(ctx, req, func(st *catalog.State, _ *catalog.Txn, m *argonv1.Machine) error { return change(st, m) })
}

// wantWith is want with more than the machine in the transaction. The machine may
// get another name.
func (s machineService) wantWith(ctx context.Context, req ofRecord, change func(*catalog.State, *catalog.Txn, *argonv1.Machine) error) (*argonv1.MachineView, error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	var id string
	name := req.GetName()
	st, err := p.changed(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := byName(&st.Machines, name)
		if !ok {
			return notFound("machine", name)
		}
		if old.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED {
			return failure(reasonBeingRemoved, "%s is being removed", resource{"machine", name})
		}
		if err := rejectCopy(old); err != nil {
			return err
		}
		if err := unchanged("machine", old.GetMeta(), req); err != nil {
			return err
		}
		id = old.GetMeta().GetId()
		m := proto.CloneOf(old)
		if err := change(st, txn, m); err != nil || proto.Equal(old, m) {
			return err
		}
		p.sign(ctx, st, m.GetMeta())
		txn.PutMachine(m, old)
		return nil
	})
	if err != nil {
		return nil, err
	}
	m := st.Machines.Get(id)
	if m == nil {
		return nil, notFound("machine", name)
	}
	return machineView(st, m), nil
}

// RemoveMachine answers once nothing of the machine is left, nor of the disks that
// were made with it, unless they are kept. Volumes that were made apart stay. What
// is left on servers that are down goes when they return.
func (s machineService) RemoveMachine(ctx context.Context, req *connect.Request[argonv1.RemoveMachineRequest]) (*connect.Response[argonv1.RemoveMachineResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	var machineID string
	var volumeIDs, kept []string
	err = p.change(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		m, ok := byName(&st.Machines, req.Msg.GetName())
		if !ok {
			return notFound("machine", req.Msg.GetName())
		}
		if c := m.GetInstanceOf(); c != nil {
			return failure(reasonUnsuitable, "%s is a copy of program %s: see `argon app scale` and `argon app rm`", resource{"machine", req.Msg.GetName()}, c.GetApp())
		}
		machineID, volumeIDs, kept = m.GetMeta().GetId(), nil, nil
		if m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED && !req.Msg.GetForce() {
			return nil // somebody else has begun; wait with them
		}
		if err := unchanged("machine", m.GetMeta(), req.Msg); err != nil {
			return err
		}
		if err := cmp.Or(checkUnprotected("machine", m.GetMeta()), removable(m, req.Msg.GetForce())); err != nil {
			return err
		}
		if err := keptBy(resource{"machine", req.Msg.GetName()}, slices.Collect(st.AddressesTo(m.GetMeta().GetId()))); err != nil {
			return err
		}
		m = proto.CloneOf(m)
		p.sign(ctx, st, m.GetMeta())
		m.Run.Desired, m.Run.ForceStop = argonv1.DesiredState_DESIRED_STATE_REMOVED, true
		txn.Put(m)
		losses := machineLosses(st, m)
		for _, id := range m.GetSpec().GetVolumeIds() {
			v := st.Volumes.Get(id)
			switch {
			case v == nil || req.Msg.GetKeepVolumes():
			case v.GetOwnerMachineId() != machineID:
				kept = append(kept, v.GetMeta().GetName())
			default:
				volumeIDs, losses = append(volumeIDs, id), append(losses, volumeLosses(st, v)...)
				if err := p.planRemoval(st, txn, v); err != nil {
					return err
				}
			}
		}
		return checkLosses(resource{"machine", req.Msg.GetName()}, req.Msg, losses)
	})
	if err != nil {
		return nil, err
	}
	_, err = p.await(ctx, func(st *catalog.State) bool {
		for _, id := range volumeIDs {
			if !gone(st, id) {
				return false
			}
		}
		return st.Machines.Get(machineID) == nil
	})
	return answer(&argonv1.RemoveMachineResponse{KeptVolumes: kept}, err)
}

// removable refuses to remove a machine that runs, unless it is forced.
func removable(m *argonv1.Machine, force bool) error {
	if force || !record.ToRun(m) && record.AtRest(m) {
		return nil
	}
	return failure(reasonRunning, "%s runs, or is about to: stop it first, or remove it with --force", resource{"machine", m.GetMeta().GetName()})
}
