package rpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

const (
	// checkpointTimeout bounds how long a call waits for one to be taken.
	checkpointTimeout = 10 * time.Minute

	cpReady    = argonv1.CheckpointState_CHECKPOINT_STATE_READY
	cpFailed   = argonv1.CheckpointState_CHECKPOINT_STATE_FAILED
	cpRemoving = argonv1.CheckpointState_CHECKPOINT_STATE_REMOVING

	suspended = argonv1.DesiredState_DESIRED_STATE_SUSPENDED
)

type checkpointService struct{ *API }

// CheckpointMachine records the wish and waits until the machine's server has
// carried it out. If the caller goes away it is taken nevertheless.
func (s machineService) CheckpointMachine(ctx context.Context, req *connect.Request[argonv1.CheckpointMachineRequest]) (*connect.Response[argonv1.CheckpointMachineResponse], error) {
	name := req.Msg.GetCheckpoint()
	if name != "" {
		if err := checkName("checkpoint", name); err != nil {
			return nil, err
		}
	}
	c, err := s.askForCheckpoint(ctx, req.Msg.GetName(), name, argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_MANUAL)
	if err != nil {
		return nil, err
	}
	st, err := s.awaitCheckpoint(ctx, c, func(*catalog.State) bool { return true })
	if err != nil {
		return nil, err
	}
	return answer(&argonv1.CheckpointMachineResponse{Checkpoint: checkpointView(st, st.Checkpoints.Get(c.GetMeta().GetId()))}, nil)
}

// askForCheckpoint records a checkpoint as being wanted, with the volume for its
// memory.
func (s machineService) askForCheckpoint(ctx context.Context, machine, name string, purpose argonv1.CheckpointPurpose) (*argonv1.Checkpoint, error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	var c *argonv1.Checkpoint
	err = p.change(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		m, err := virtualMachine(st, machine)
		if err != nil {
			return err
		}
		if err := savable(st, m); err != nil {
			return err
		}
		if _, ok := byName(&st.Checkpoints, name); ok {
			return exists("checkpoint", name)
		}
		var memory *argonv1.Volume
		ids := machines.CheckpointIDs{Checkpoint: catalog.NewID(), Memory: catalog.NewID()}
		if c, memory, err = machines.NewCheckpoint(st, m, name, purpose, ids, p.Now()); err != nil {
			return failure(reasonNoRoom, "checkpoint of %s: %w", resource{"machine", machine}, err)
		}
		// Two that ask for one at once meet at the machine.
		m = proto.CloneOf(m)
		if purpose == argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND {
			m.Run.Desired = suspended
			p.sign(ctx, st, m.GetMeta())
		}
		txn.Create(c).Create(memory).Put(m)
		return nil
	})
	return c, err
}

// savable refuses a machine whose memory can't be saved now.
func savable(st *catalog.State, m *argonv1.Machine) error {
	name := m.GetMeta().GetName()
	switch {
	case record.ToSuspend(m):
		return failure(reasonSuspended, "%s is suspended, or being suspended", resource{"machine", name})
	case m.GetAssignment().GetMigration() != nil:
		return failure(reasonBusy, "%s is being migrated to server %s: wait until it is there", resource{"machine", name}, serverName(st, m.GetAssignment().GetMigration().GetToServerId()))
	case !record.ToRun(m) || !record.Running(m):
		return failure(reasonNotRunning, "%s is %s: only the memory of one that runs can be saved", resource{"machine", name}, stateWord(m))
	case !hardware.Moves(m.GetSpec().GetModel()):
		return failure(reasonUnsuitable, "%s: its memory can't be saved, as its disks are on NVMe", resource{"machine", name})
	case !placement.Alive(st, m.GetAssignment().GetServerId()):
		return failure(reasonServerDown, "%s: its server %s is down", resource{"machine", name}, serverName(st, m.GetAssignment().GetServerId()))
	}
	if c := machines.BeingSaved(st, m); c != nil {
		return failure(reasonBusy, "%s: checkpoint %s is being taken already: wait until it is", resource{"machine", name}, c.GetMeta().GetName())
	}
	for _, id := range m.GetSpec().GetVolumeIds() {
		v := st.Volumes.Get(id)
		if len(v.GetSnapshots()) >= maxSnapshots {
			return failure(reasonTooMany, "%s has %d snapshots, which is all it can have: remove some, or checkpoints", resource{"volume", v.GetMeta().GetName()}, maxSnapshots)
		}
	}
	return nil
}

func stateWord(m *argonv1.Machine) string {
	return record.Word(m.GetStatus().GetState())
}

// awaitCheckpoint waits until one is taken and also is true, or says why it was
// not taken.
func (s machineService) awaitCheckpoint(ctx context.Context, c *argonv1.Checkpoint, also func(*catalog.State) bool) (*catalog.State, error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	bounded, cancel := context.WithTimeout(ctx, checkpointTimeout)
	defer cancel()
	id, name := c.GetMeta().GetId(), c.GetMeta().GetName()
	st, err := p.await(bounded, func(st *catalog.State) bool {
		c := st.Checkpoints.Get(id)
		return !record.BeingTaken(c) && (c.GetState() != cpReady || also(st))
	})
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return nil, failure(reasonUnavailable, "%s is still being taken: see `argon checkpoint show %s`", resource{"checkpoint", name}, name)
	}
	if err != nil {
		return nil, err
	}
	switch now := st.Checkpoints.Get(id); now.GetState() {
	case cpReady:
		return st, nil
	case cpFailed:
		return nil, failure(reasonInterrupted, "%s was not taken: %s", resource{"checkpoint", name}, now.GetReason())
	}
	return nil, failure(reasonBeingRemoved, "%s was removed while it was taken", resource{"checkpoint", name})
}

// SuspendMachine answers once the machine rests in the store.
func (s machineService) SuspendMachine(ctx context.Context, req *connect.Request[argonv1.SuspendMachineRequest]) (*connect.Response[argonv1.SuspendMachineResponse], error) {
	c, err := s.askForCheckpoint(ctx, req.Msg.GetName(), "", argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND)
	if err != nil {
		return nil, err
	}
	// Whoever resumes it at once is served: then it is not suspended any more.
	st, err := s.awaitCheckpoint(ctx, c, func(st *catalog.State) bool {
		m := st.Machines.Get(c.GetMachineId())
		return m.GetAssignment().GetServerId() == "" || !record.ToSuspend(m)
	})
	if err != nil {
		return nil, err
	}
	m := st.Machines.Get(c.GetMachineId())
	if m == nil {
		return nil, failure(reasonBeingRemoved, "%s was removed while it was suspended", resource{"machine", req.Msg.GetName()})
	}
	return answer(&argonv1.SuspendMachineResponse{Machine: machineView(st, m)}, nil)
}

// ResumeMachine answers once it is recorded what the machine is to go on from.
func (s machineService) ResumeMachine(ctx context.Context, req *connect.Request[argonv1.ResumeMachineRequest]) (*connect.Response[argonv1.ResumeMachineResponse], error) {
	view, err := s.wantWith(ctx, req.Msg, func(st *catalog.State, txn *catalog.Txn, m *argonv1.Machine) error {
		server, err := targetServer(st, req.Msg.GetServer())
		if err != nil {
			return err
		}
		if req.Msg.GetCheckpoint() == "" {
			err = resumeSuspended(m)
		} else {
			err = resumeFrom(st, txn, m, req.Msg.GetCheckpoint())
		}
		if err != nil {
			return err
		}
		m.Run.Resume.ServerId, m.Run.Desired, m.Run.ForceStop = server, argonv1.DesiredState_DESIRED_STATE_RUNNING, false
		return resumable(st, m)
	})
	return answer(&argonv1.ResumeMachineResponse{Machine: view}, err)
}

// targetServer is the id of a server that a machine is to run on.
func targetServer(st *catalog.State, name string) (string, error) {
	if name == "" {
		return "", nil
	}
	server, ok := byName(&st.Servers, name)
	switch {
	case !ok:
		return "", notFound("server", name)
	case server.GetWitness():
		return "", failure(reasonUnsuitable, "%s is a witness, which runs no machines", resource{"server", name})
	case server.GetDrain() != nil:
		return "", failure(reasonUnsuitable, "%s is drained, and takes no machines", resource{"server", name})
	case !placement.Alive(st, server.GetMeta().GetId()):
		return "", failure(reasonServerDown, "%s is down", resource{"server", name})
	}
	return server.GetMeta().GetId(), nil
}

func resumeSuspended(m *argonv1.Machine) error {
	name := m.GetMeta().GetName()
	switch {
	case !record.ToSuspend(m):
		return failure(reasonUnsuitable, "%s is not suspended, it is %s: to make it what it was at a checkpoint, give --from", resource{"machine", name}, stateWord(m))
	case m.GetRun().GetResume() == nil || m.GetAssignment().GetServerId() != "":
		return failure(reasonBusy, "%s is still being suspended: try again", resource{"machine", name})
	}
	m.Run.Resume.Verified = false
	return nil
}

// resumeFrom makes a machine one that goes on from a checkpoint: with what it
// was made of then.
func resumeFrom(st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, checkpoint string) error {
	name := m.GetMeta().GetName()
	c, err := usableCheckpoint(st, checkpoint)
	switch {
	case err != nil:
		return err
	case c.GetMachineId() != m.GetMeta().GetId():
		return failure(reasonUnsuitable, "%s is not of machine %s: `argon machine clone` makes another machine of it", resource{"checkpoint", checkpoint}, name)
	case record.ToSuspend(m):
		return failure(reasonSuspended, "%s is suspended: resume it without --from, or give up its memory with `argon machine stop %s --force` first", resource{"machine", name}, name)
	case record.Active(m):
		return failure(reasonRunning, "%s runs, or is about to: stop it first, as its memory and its disks become those of the checkpoint", resource{"machine", name})
	}
	for _, id := range record.AsStarted(c.GetMachine()).GetSpec().GetVolumeIds() {
		v := st.Volumes.Get(id)
		if owner := userOf(st, v); owner != nil && owner.GetMeta().GetId() != m.GetMeta().GetId() {
			return failure(reasonInUse, "%s: its disk %s belongs to machine %s now", resource{"checkpoint", checkpoint}, v.GetMeta().GetName(), owner.GetMeta().GetName())
		}
		if err := idleVolume(st, v, "resuming from checkpoint "+checkpoint); err != nil {
			return err
		}
		v = proto.CloneOf(v)
		v.Trust = untrusted // it may have been detached and trusted since the checkpoint
		txn.Put(v)
	}
	asThen(m, c)
	m.Run.Resume = &argonv1.Resume{CheckpointId: c.GetMeta().GetId()}
	// So that it can't be removed in between.
	txn.Put(proto.CloneOf(c))
	return nil
}

// asThen gives a machine the parts that a checkpoint's memory knows.
func asThen(m *argonv1.Machine, c *argonv1.Checkpoint) {
	was := record.AsStarted(c.GetMachine())
	m.Spec.Cpus, m.Spec.MemoryBytes, m.Spec.VolumeIds = was.GetSpec().GetCpus(), was.GetSpec().GetMemoryBytes(), was.GetSpec().GetVolumeIds()
	m.Run.Detaching = nil
	m.Spec.Firmware, m.Spec.Model = was.GetSpec().GetFirmware(), was.GetSpec().GetModel()
	m.Spec.Networks, m.Spec.CloudInit = was.GetSpec().GetNetworks(), was.GetSpec().GetCloudInit()
	m.Run.GenerationId = record.NextGeneration(was, catalog.NewGeneration())
}

func usableCheckpoint(st *catalog.State, name string) (*argonv1.Checkpoint, error) {
	c, ok := byName(&st.Checkpoints, name)
	switch {
	case !ok:
		return nil, notFound("checkpoint", name)
	case record.ForSuspend(c):
		return nil, failure(reasonUnsuitable, "%s is the memory of a suspended machine: resume that", resource{"checkpoint", name})
	}
	if why := machines.Unusable(st, c); why != "" {
		return nil, failure(reasonUnsuitable, "%s can't be used: %s", resource{"checkpoint", name}, why)
	}
	return c, nil
}

// resumable refuses a machine that no server could let go on now.
func resumable(st *catalog.State, m *argonv1.Machine) error {
	if _, err := machines.Place(placement.NewLedger(st), m); err != nil {
		return failure(reasonNoRoom, "%s: %w", resource{"machine", m.GetMeta().GetName()}, err)
	}
	return nil
}

// CloneMachine answers once the other machine is recorded, with its disks.
func (s machineService) CloneMachine(ctx context.Context, req *connect.Request[argonv1.CloneMachineRequest]) (*connect.Response[argonv1.CloneMachineResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	if err := checkName("machine", req.Msg.GetClone()); err != nil {
		return nil, err
	}
	var clone *argonv1.Machine
	st, err := p.changed(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		clone, err = p.planClone(st, txn, req.Msg)
		return err
	})
	if err != nil {
		return nil, err
	}
	if now := st.Machines.Get(clone.GetMeta().GetId()); now != nil {
		clone = now
	}
	return answer(&argonv1.CloneMachineResponse{Machine: machineView(st, clone), Notes: cloneNotes(req.Msg, clone)}, nil)
}

// cloneNotes say what a machine that goes on from another's memory shares with
// it.
func cloneNotes(req *argonv1.CloneMachineRequest, clone *argonv1.Machine) []string {
	random := "its kernel is told that it is a copy (vmgenid) and takes new random numbers, if it knows that; programs in it may go on with those of the other: make no keys in it before it has booted"
	if clone.GetRun().GetGenerationId() == "" {
		random = "its random numbers continue those of the other: make no keys in it before it has booted"
	}
	return []string{
		fmt.Sprintf("until it boots, %s knows itself by the hostname, machine id, SSH host keys and hardware addresses of %s", req.GetClone(), req.GetName()),
		random,
		"no ports are published for it",
	}
}

func (p *Parts) planClone(st *catalog.State, txn *catalog.Txn, req *argonv1.CloneMachineRequest) (*argonv1.Machine, error) {
	source, err := virtualMachine(st, req.GetName())
	if err != nil {
		return nil, err
	}
	name := req.GetClone()
	if _, ok := byName(&st.Machines, name); ok {
		return nil, exists("machine", name)
	}
	c, err := usableCheckpoint(st, req.GetCheckpoint())
	if err != nil {
		return nil, err
	}
	if c.GetMachineId() != source.GetMeta().GetId() {
		return nil, failure(reasonUnsuitable, "%s is not of machine %s", resource{"checkpoint", req.GetCheckpoint()}, req.GetName())
	}
	server, err := targetServer(st, req.GetServer())
	if err != nil {
		return nil, err
	}
	m := &argonv1.Machine{
		Meta: &argonv1.Meta{Id: catalog.NewID(), Name: name}, Kind: record.KindVM,
		Spec: &argonv1.MachineSpec{Acceleration: source.GetSpec().GetAcceleration(), StopTimeout: source.GetSpec().GetStopTimeout(), Limits: source.GetSpec().GetLimits()},
		Run: &argonv1.MachineRun{
			Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING,
			Resume:  &argonv1.Resume{CheckpointId: c.GetMeta().GetId(), ServerId: server},
		},
		Assignment: &argonv1.Assignment{},
		ClonedFrom: source.GetMeta().GetId(),
		Status:     &argonv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_PENDING, Since: timestamppb.New(p.Now())},
	}
	asThen(m, c)
	m.Spec.Networks = machines.Interfaces(m.GetMeta().GetId(), alike(m.GetSpec().GetNetworks()), nil)
	if err := joinNetworks(st, m); err != nil {
		return nil, err
	}
	disks := m.GetSpec().GetVolumeIds()
	m.Spec.VolumeIds = nil
	for i, id := range disks {
		parent := st.Volumes.Get(id)
		called := name
		if i > 0 {
			called = fmt.Sprintf("%s-%d", name, i)
		}
		v, err := p.planVolume(st, txn, newVolume{
			name: called, replicas: parent.GetDesiredReplicas(), machine: m.GetMeta().GetId(),
			parent: parent.GetMeta().GetName(), snapshot: record.Snapshot(parent, c.GetSnapshots()[id]).GetName(),
		})
		if err != nil {
			return nil, err
		}
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, v.GetMeta().GetId())
	}
	txn.Create(m).Put(proto.CloneOf(c))
	return m, resumable(st, m)
}

// ListCheckpoints shows those of machines; what is suspended shows in its state.
func (s checkpointService) ListCheckpoints(ctx context.Context, req *connect.Request[argonv1.ListCheckpointsRequest]) (*connect.Response[argonv1.ListCheckpointsResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	machine, err := machineID(st, req.Msg.GetMachine())
	if err != nil {
		return nil, err
	}
	list, next, err := page(req.Msg, byNames(&st.Checkpoints, req.Msg.GetNamePrefix()), func(c *argonv1.Checkpoint) bool {
		return (machine == "" || c.GetMachineId() == machine) && oneOf(c.GetState(), req.Msg.GetStates())
	})
	return answer(&argonv1.ListCheckpointsResponse{Checkpoints: views(st, list, checkpointView), NextPageToken: next}, err)
}

// GetCheckpoint implements the call.
func (s checkpointService) GetCheckpoint(ctx context.Context, req *connect.Request[argonv1.GetCheckpointRequest]) (*connect.Response[argonv1.GetCheckpointResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	c, ok := byName(&st.Checkpoints, req.Msg.GetName())
	if !ok {
		return nil, notFound("checkpoint", req.Msg.GetName())
	}
	return answer(&argonv1.GetCheckpointResponse{Checkpoint: checkpointView(st, c)}, nil)
}

// RemoveCheckpoint answers once nothing can be resumed from it any more; its
// space comes back after that.
func (s checkpointService) RemoveCheckpoint(ctx context.Context, req *connect.Request[argonv1.RemoveCheckpointRequest]) (*connect.Response[argonv1.RemoveCheckpointResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	name := req.Msg.GetName()
	err = p.change(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		c, ok := byName(&st.Checkpoints, name)
		if !ok {
			return notFound("checkpoint", name)
		}
		if err := unchanged("checkpoint", c.GetMeta(), req.Msg); err != nil {
			return err
		}
		for m := range st.MachinesToResume(c.GetMeta().GetId()) {
			return failure(reasonInUse, "%s: machine %s goes on from it: it can be removed once that runs", resource{"checkpoint", name}, m.GetMeta().GetName())
		}
		switch {
		case record.BeingTaken(c) && record.ForSuspend(c):
			return failure(reasonBusy, "%s: its machine is being suspended to it", resource{"checkpoint", name})
		case c.GetState() == cpRemoving:
			return nil
		}
		c = proto.CloneOf(c)
		c.State = cpRemoving
		txn.Put(c)
		return nil
	})
	return answer(&argonv1.RemoveCheckpointResponse{}, err)
}

func checkpointView(st *catalog.State, c *argonv1.Checkpoint) *argonv1.CheckpointView {
	c = proto.CloneOf(c)
	c.Machine = withoutSecrets(c.GetMachine())
	return &argonv1.CheckpointView{
		Checkpoint:     c,
		MachineName:    cmp.Or(st.Machines.Get(c.GetMachineId()).GetMeta().GetName(), c.GetMachineId()),
		ServerName:     serverName(st, c.GetServerId()),
		UnusableReason: machines.Unusable(st, c),
	}
}
