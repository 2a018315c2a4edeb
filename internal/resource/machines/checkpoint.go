package machines

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

const (
	// checkpointTimeout bounds how long a call waits for a checkpoint to complete.
	checkpointTimeout = 10 * time.Minute

	cpReady    = argonv1.CheckpointState_CHECKPOINT_STATE_READY
	cpFailed   = argonv1.CheckpointState_CHECKPOINT_STATE_FAILED
	cpRemoving = argonv1.CheckpointState_CHECKPOINT_STATE_REMOVING

	suspended = argonv1.DesiredState_DESIRED_STATE_SUSPENDED
)

// Checkpoints lists, reads and removes machine checkpoints.
type Checkpoints struct {
	Env *resource.Env
}

func checkpointSubject(name string) resource.Object {
	return resource.Object{Kind: catalog.KindCheckpoint, Name: name}
}

// CheckpointMachine requests a checkpoint and waits until the machine's server has taken it. The
// checkpoint is taken even if the caller disconnects.
func (s Service) CheckpointMachine(ctx context.Context, req *argonv1.CheckpointMachineRequest) (*argonv1.CheckpointMachineResponse, error) {
	name := req.GetCheckpoint()
	if name != "" {
		if err := resource.CheckName("checkpoint", name); err != nil {
			return nil, err
		}
	}
	c, err := s.requestCheckpoint(ctx, req.GetName(), name, "", argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_MANUAL)
	if err != nil {
		return nil, err
	}
	st, err := s.awaitCheckpoint(ctx, c, func(*catalog.State) bool { return true })
	if err != nil {
		return nil, err
	}
	return &argonv1.CheckpointMachineResponse{Checkpoint: CheckpointView(st, st.Checkpoints.Get(c.GetMeta().GetId()))}, nil
}

// requestCheckpoint creates a pending checkpoint and the volume for its memory.
func (s Service) requestCheckpoint(
	ctx context.Context, machine, name, backupJobID string, purpose argonv1.CheckpointPurpose,
) (*catalogv1.Checkpoint, error) {
	var c *catalogv1.Checkpoint
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		m, err := virtualMachine(st, machine)
		if err != nil {
			return err
		}
		if err := checkCanCheckpoint(st, m); err != nil {
			return err
		}
		if _, ok := resource.ByName(&st.Checkpoints, name); ok {
			return resource.AlreadyExists("checkpoint", name)
		}
		var memory *catalogv1.Volume
		ids := workload.CheckpointIDs{Checkpoint: catalog.NewID(), Memory: catalog.NewID()}
		if c, memory, err = workload.NewCheckpoint(st, m, name, purpose, ids, s.Env.Now()); err != nil {
			return resource.Errorf(resource.ReasonNoCapacity, "create a checkpoint of %s: %w",
				resource.Object{Kind: "machine", Name: machine}, err)
		}
		// Write the machine's record as well, so that concurrent checkpoint requests for the
		// machine conflict.
		m = proto.CloneOf(m)
		if purpose == argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND {
			m.Run.Desired = suspended
			m.Meta.Generation++ // Clients see the suspension as spec.stopped.
			s.Env.SetChangedBy(ctx, st, m.GetMeta())
		}
		c.BackupJobId = backupJobID
		txn.Create(c).Create(memory).Put(m)
		return nil
	})
	return c, err
}

// checkCanCheckpoint returns an error if the machine's memory cannot be saved now.
func checkCanCheckpoint(st *catalog.State, m *catalogv1.Machine) error {
	switch {
	case record.ToSuspend(m):
		return resource.Errorf(resource.ReasonSuspended, "%s is suspended or being suspended", subject(m))
	case m.GetAssignment().GetMigration() != nil:
		return resource.Errorf(resource.ReasonBusy,
			"%s is being migrated to server %s: wait until the migration finishes", subject(m),
			resource.ServerName(st, m.GetAssignment().GetMigration().GetToServerId()))
	case isPaused(m):
		return pausedError(m)
	case !record.ToRun(m) || !record.Running(m):
		return resource.Errorf(resource.ReasonNotRunning, "%s is %s: only a running machine's memory can be saved",
			subject(m), stateWord(m))
	case !hardware.Migratable(m.GetSpec()):
		return resource.Errorf(resource.ReasonUnsuitable, "%s: cannot save the memory of a machine with %s",
			subject(m), hardware.MigrationObstacle(m.GetSpec()))
	case !placement.Alive(st, m.GetAssignment().GetServerId()):
		return resource.Errorf(resource.ReasonServerDown, "%s: its server %s is down",
			subject(m), resource.ServerName(st, m.GetAssignment().GetServerId()))
	}
	if c := workload.PendingCheckpoint(st, m); c != nil {
		return resource.Errorf(resource.ReasonBusy, "%s: checkpoint %s is already in progress: wait until it finishes",
			subject(m), c.GetMeta().GetName())
	}
	for _, id := range m.GetSpec().GetVolumeIds() {
		v := st.Volumes.Get(id)
		if len(v.GetSnapshots()) >= volumes.MaxSnapshots {
			return resource.Errorf(resource.ReasonTooMany,
				"%s has reached the limit of %d snapshots: remove snapshots or checkpoints",
				resource.Object{Kind: "volume", Name: v.GetMeta().GetName()}, volumes.MaxSnapshots)
		}
	}
	return nil
}

func stateWord(m *catalogv1.Machine) string {
	return record.FormatEnum(m.GetStatus().GetState())
}

// awaitCheckpoint waits until the checkpoint is ready and the callback returns true. It returns an
// error if the checkpoint fails or is removed.
func (s Service) awaitCheckpoint(ctx context.Context, c *catalogv1.Checkpoint, also func(*catalog.State) bool) (*catalog.State, error) {
	bounded, cancel := context.WithTimeout(ctx, checkpointTimeout)
	defer cancel()
	id, name := c.GetMeta().GetId(), c.GetMeta().GetName()
	st, err := s.Env.Await(bounded, func(st *catalog.State) bool {
		c := st.Checkpoints.Get(id)
		return !record.BeingTaken(c) && (c.GetState() != cpReady || also(st))
	})
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return nil, resource.Errorf(resource.ReasonUnavailable,
			"%s is still in progress, and the wait for it timed out", checkpointSubject(name)).
			Suggest(resource.Remedy(resource.ActionShow, "checkpoint", name))
	}
	if err != nil {
		return nil, err
	}
	switch now := st.Checkpoints.Get(id); now.GetState() {
	case cpReady:
		return st, nil
	case cpFailed:
		return nil, resource.Errorf(resource.ReasonInterrupted, "%s failed: %s", checkpointSubject(name), now.GetReason())
	}
	return nil, resource.Errorf(resource.ReasonBeingRemoved, "%s was removed while in progress", checkpointSubject(name))
}

// SuspendMachine suspends a machine and returns once its memory is saved in the store.
func (s Service) SuspendMachine(ctx context.Context, req *argonv1.SuspendMachineRequest) (*argonv1.SuspendMachineResponse, error) {
	c, err := s.requestCheckpoint(ctx, req.GetName(), "", "", argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND)
	if err != nil {
		return nil, err
	}
	// Wait until the suspended machine has been unassigned from its server. Also stop waiting if
	// the machine has already been resumed.
	st, err := s.awaitCheckpoint(ctx, c, func(st *catalog.State) bool {
		m := st.Machines.Get(c.GetMachineId())
		return m.GetAssignment().GetServerId() == "" || !record.ToSuspend(m)
	})
	if err != nil {
		return nil, err
	}
	m := st.Machines.Get(c.GetMachineId())
	if m == nil {
		return nil, resource.Errorf(resource.ReasonBeingRemoved, "%s was removed while being suspended",
			resource.Object{Kind: "machine", Name: req.GetName()})
	}
	return &argonv1.SuspendMachineResponse{Machine: apiview.Machine(st, m)}, nil
}

// ResumeMachine resumes a machine from a checkpoint, or unpauses it. It returns once the request is
// recorded in the catalog.
func (s Service) ResumeMachine(ctx context.Context, req *argonv1.ResumeMachineRequest) (*argonv1.ResumeMachineResponse, error) {
	var warnings []string
	view, err := s.updateMachineTxn(ctx, req, func(st *catalog.State, txn *catalog.Txn, m *catalogv1.Machine) error {
		if isPaused(m) && req.GetCheckpoint()+req.GetServer() == "" {
			m.Run.Paused = false
			return nil
		}
		server, err := targetServer(st, req.GetServer())
		if err != nil {
			return err
		}
		switch {
		case req.GetCheckpoint() == "":
			err = resumeSuspended(m)
		case resource.RightsOf(ctx, st).In(st.Project()) < authz.Editor:
			const why = "resuming from a checkpoint replaces the machine's disks, and so requires the editor role"
			err = resource.Errorf(resource.ReasonNotAllowed, why)
		default:
			if err = resumeFrom(st, txn, m, req.GetCheckpoint()); err == nil {
				warnings = dropUnreachableShares(st, m)
			}
		}
		if err != nil {
			return err
		}
		m.Run.Resume.ServerId, m.Run.Desired, m.Run.ForceStop = server, argonv1.DesiredState_DESIRED_STATE_RUNNING, false
		return cmp.Or(rejectTemplate(m), checkCanResume(st, m))
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.ResumeMachineResponse{Machine: view, Warnings: warnings}, nil
}

// targetServer returns the ID of the named server if it can run machines, or "" if name is empty.
func targetServer(st *catalog.State, name string) (string, error) {
	if name == "" {
		return "", nil
	}
	server, ok := resource.ByName(&st.Servers, name)
	switch {
	case !ok:
		return "", resource.NotFound("server", name)
	case server.GetWitness():
		return "", resource.Errorf(resource.ReasonUnsuitable, "%s is a witness and cannot run machines",
			resource.Object{Kind: "server", Name: name})
	case server.GetDrain() != nil:
		return "", resource.Errorf(resource.ReasonUnsuitable, "%s is drained and accepts no machines",
			resource.Object{Kind: "server", Name: name})
	case !placement.Alive(st, server.GetMeta().GetId()):
		return "", resource.Errorf(resource.ReasonServerDown, "%s is down", resource.Object{Kind: "server", Name: name})
	}
	return server.GetMeta().GetId(), nil
}

func resumeSuspended(m *catalogv1.Machine) error {
	switch {
	case !record.ToSuspend(m):
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s is not suspended (it is %s): use --from to resume from a checkpoint", subject(m), stateWord(m))
	case m.GetRun().GetResume() == nil || m.GetAssignment().GetServerId() != "":
		return resource.Errorf(resource.ReasonBusy, "%s is still being suspended: try again", subject(m))
	}
	m.Run.Resume.Verified = false
	return nil
}

// resumeFrom sets up a machine to resume from a checkpoint, with the configuration that it had at
// that time.
func resumeFrom(st *catalog.State, txn *catalog.Txn, m *catalogv1.Machine, checkpoint string) error {
	name := m.GetMeta().GetName()
	c, err := usableCheckpoint(st, checkpoint)
	switch {
	case err != nil:
		return err
	case c.GetMachineId() != m.GetMeta().GetId():
		return resource.Errorf(resource.ReasonUnsuitable, "%s does not belong to machine %s", checkpointSubject(checkpoint), name).
			Suggest(resource.Remedy(resource.ActionCloneCheckpoint, "checkpoint", checkpoint))
	case record.ToSuspend(m):
		return resource.Errorf(resource.ReasonSuspended, "%s is suspended, so it cannot resume from a checkpoint", subject(m)).
			Suggest(resource.Remedy(resource.ActionResume, "machine", name), resource.Remedy(resource.ActionForceStop, "machine", name))
	case len(m.GetSpec().GetDevicePools()) > 0:
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s has passed-through host devices, which the checkpoint lacks: remove them first", subject(m))
	case record.Active(m):
		return resource.Errorf(resource.ReasonRunning,
			"%s is running or starting: stop it first, because the checkpoint replaces its memory and disks", subject(m))
	}
	for _, id := range record.AsStarted(c.GetMachine()).GetSpec().GetVolumeIds() {
		v := st.Volumes.Get(id)
		if owner := volumes.MachineUsing(st, v); owner != nil && owner.GetMeta().GetId() != m.GetMeta().GetId() {
			return resource.Errorf(resource.ReasonInUse,
				"%s: its disk %s now belongs to machine %s, so the checkpoint cannot be restored",
				checkpointSubject(checkpoint), v.GetMeta().GetName(), owner.GetMeta().GetName())
		}
		if err := volumes.CheckIdle(st, v, "resuming from checkpoint "+checkpoint); err != nil {
			return err
		}
		v = proto.CloneOf(v)
		v.Trust = argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED // it may have been detached and trusted since the checkpoint
		txn.Put(v)
	}
	if networks.JoinsNetwork(m.GetSpec(), record.AsStarted(c.GetMachine()).GetSpec()) {
		return resource.Errorf(resource.ReasonUnsuitable, "%s has left a network since checkpoint %s: join that network first",
			subject(m), checkpoint)
	}
	restoreCheckpointSpec(m, c)
	if err := networks.CheckMACsFree(st, name, m.GetSpec().GetNetworks()); err != nil {
		return err
	}
	if err := networks.JoinNetworks(st, m); err != nil { // Another machine may have one of the addresses now.
		return err
	}
	m.Run.Resume = &argonv1.Resume{CheckpointId: c.GetMeta().GetId()}
	// Write the checkpoint's record, so that a concurrent removal of the checkpoint conflicts with
	// this transaction.
	txn.Touch(c)
	return nil
}

// dropUnreachableShares removes the mounts whose NICs are newer than the machine's checkpoint, and returns warnings.
func dropUnreachableShares(st *catalog.State, m *catalogv1.Machine) (warnings []string) {
	m.Spec.Shares = slices.DeleteFunc(m.Spec.Shares, func(use *argonv1.ShareMount) bool {
		if reachesShare(m.GetSpec(), sharerecord.Named(st, use.GetName())) {
			return false
		}
		const format = "%s no longer mounts share %s, because the checkpoint has no NIC in that share's network"
		warnings = append(warnings, fmt.Sprintf(format, subject(m), use.GetName()))
		return true
	})
	return warnings
}

// restoreCheckpointSpec gives a machine the configuration that the checkpoint's memory image
// expects.
func restoreCheckpointSpec(m *catalogv1.Machine, c *catalogv1.Checkpoint) {
	was := proto.CloneOf(record.AsStarted(c.GetMachine()))
	m.Spec.Cpus, m.Spec.MemoryBytes, m.Spec.VolumeIds = was.GetSpec().GetCpus(), was.GetSpec().GetMemoryBytes(),
		was.GetSpec().GetVolumeIds()
	m.Run.Detaching, m.MachineVersion = nil, was.GetMachineVersion()
	h := was.GetAssignment().GetActiveHardware()
	m.Spec.MaxCpus, m.Spec.MaxMemoryBytes, m.Spec.SystemUuid = h.GetMaxCpus(), h.GetMaxMemoryBytes(), was.GetSpec().GetSystemUuid()
	m.Spec.HugePageBytes = was.GetSpec().GetHugePageBytes() // The restored memory size must be a multiple of it.
	m.Spec.Firmware, m.Spec.Model, m.Spec.DirectBoot = was.GetSpec().GetFirmware(), was.GetSpec().GetModel(), was.GetSpec().GetDirectBoot()
	networks.KeepAntiSpoofing(was.GetSpec().GetNetworks(), m.GetSpec().GetNetworks())
	m.Spec.Networks, m.Spec.CloudInit = was.GetSpec().GetNetworks(), was.GetSpec().GetCloudInit()
	m.Spec.BootUrl = cmp.Or(m.GetSpec().GetBootUrl(), was.GetSpec().GetBootUrl()) // The restored boot order may need one.
	if limits := m.GetSpec().GetLimits(); limits != nil {
		limits.CpuPercent = min(limits.GetCpuPercent(), 100*m.GetSpec().GetCpus())
	}
	m.Run.GenerationId = record.NextGeneration(was, catalog.NewGeneration())
}

func usableCheckpoint(st *catalog.State, name string) (*catalogv1.Checkpoint, error) {
	c, ok := resource.ByName(&st.Checkpoints, name)
	switch {
	case !ok:
		return nil, resource.NotFound("checkpoint", name)
	case record.ForSuspend(c):
		return nil, resource.Errorf(resource.ReasonUnsuitable,
			"%s holds the memory of a suspended machine: resume the machine instead", checkpointSubject(name))
	}
	if why := workload.Unusable(st, c); why != "" {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "%s is unusable: %s", checkpointSubject(name), why)
	}
	return c, nil
}

// checkCanResume returns an error if no server can currently resume the machine.
func checkCanResume(st *catalog.State, m *catalogv1.Machine) error {
	memory := st.Volumes.Get(st.Checkpoints.Get(m.GetRun().GetResume().GetCheckpointId()).GetMemoryVolumeId())
	if memory.GetRecovery() != nil {
		return resource.Errorf(resource.ReasonUnsuitable, "%s: %s", subject(m), driver.For(memory).StartBlocker(st, memory))
	}
	if _, err := workload.Place(placement.NewLedger(st), m); err != nil {
		return resource.Errorf(resource.ReasonNoCapacity, "%s: %w", subject(m), err)
	}
	return nil
}

// CloneMachine clones a machine from a checkpoint. It returns once the clone and its disks are
// recorded.
func (s Service) CloneMachine(ctx context.Context, req *argonv1.CloneMachineRequest) (*argonv1.CloneMachineResponse, error) {
	if err := resource.CheckName("machine", req.GetClone()); err != nil {
		return nil, err
	}
	var clone *catalogv1.Machine
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		clone, err = planClone(ctx, s.Env, st, txn, req)
		return err
	})
	if err != nil {
		return nil, err
	}
	if now := st.Machines.Get(clone.GetMeta().GetId()); now != nil {
		clone = now
	}
	return &argonv1.CloneMachineResponse{Machine: apiview.Machine(st, clone), Notes: cloneNotes(req, clone)}, nil
}

// cloneNotes returns warnings for a clone that resumes from a checkpoint. They describe the state
// that the clone shares with its source machine.
func cloneNotes(req *argonv1.CloneMachineRequest, clone *catalogv1.Machine) []string {
	random := "the clone's kernel reseeds its random number generator if it supports vmgenid, but running programs may " +
		"share random state with the source: do not generate keys until the clone has rebooted"
	if clone.GetRun().GetGenerationId() == "" {
		random = "the clone shares its random number generator state with the source: do not generate keys until the clone has rebooted"
	}
	return []string{
		fmt.Sprintf("until it reboots, %s has the hostname, machine ID, system UUID, SSH host keys and MAC addresses of %s",
			req.GetClone(), req.GetName()),
		random,
		"no ports are published for the clone",
	}
}

func planClone(
	ctx context.Context, env *resource.Env, st *catalog.State, txn *catalog.Txn, req *argonv1.CloneMachineRequest,
) (*catalogv1.Machine, error) {
	source, err := virtualMachine(st, req.GetName())
	if err != nil {
		return nil, err
	}
	name := req.GetClone()
	if err := checkNameFree(st, name); err != nil {
		return nil, err
	}
	c, err := usableCheckpoint(st, req.GetCheckpoint())
	if err != nil {
		return nil, err
	}
	if c.GetMachineId() != source.GetMeta().GetId() {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "%s does not belong to machine %s",
			checkpointSubject(req.GetCheckpoint()), req.GetName())
	}
	server, err := targetServer(st, req.GetServer())
	if err != nil {
		return nil, err
	}
	m := New(st.NewMeta(name), &argonv1.MachineSpec{
		Acceleration: source.GetSpec().GetAcceleration(), StopTimeout: source.GetSpec().GetStopTimeout(),
		Limits: source.GetSpec().GetLimits(), BootUrl: source.GetSpec().GetBootUrl(),
	}, false, env.Now())
	m.ClonedFrom, m.Run.Resume = source.GetMeta().GetId(), &argonv1.Resume{CheckpointId: c.GetMeta().GetId(), ServerId: server}
	restoreCheckpointSpec(m, c)
	m.Spec.SystemUuid = ""
	resource.InheritLabels(m.GetMeta(), source.GetMeta()) // Firewall rules select machines by label.
	m.Spec.ServerLabels = source.GetSpec().GetServerLabels()
	m.Spec.Networks = workload.Interfaces(m.GetMeta().GetId(), networks.CloneInterfaces(m.GetSpec().GetNetworks()), nil)
	if err := networks.JoinNetworks(st, m); err != nil {
		return nil, err
	}
	disks := m.GetSpec().GetVolumeIds()
	m.Spec.VolumeIds = nil
	for i, id := range disks {
		parent := st.Volumes.Get(id)
		v, err := volumes.PlanCreate(env, st, txn, volumes.CreateOptions{
			Name: clonedDiskName(name, i), Replicas: parent.GetDesiredReplicas(), Machine: m.GetMeta().GetId(),
			Parent: parent.GetMeta().GetName(), Snapshot: record.Snapshot(parent, c.GetSnapshots()[id]).GetName(),
		})
		if err != nil {
			return nil, err
		}
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, v.GetMeta().GetId())
	}
	txn.Touch(c)
	if err := putClone(ctx, standard.Write{Env: env, State: st, Txn: txn}, source, m); err != nil {
		return nil, err
	}
	return m, checkCanResume(st, m)
}

// ListCheckpoints lists the checkpoints of machines. The list does not show whether a machine is
// suspended. Use the machine's state for that.
func (s Checkpoints) ListCheckpoints(ctx context.Context, req *argonv1.ListCheckpointsRequest) (*argonv1.ListCheckpointsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	machine, err := resource.FilterID(&st.Machines, catalog.KindMachine, req.GetMachine())
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(ctx, req, resource.ByNames(&st.Checkpoints, req.GetNamePrefix()), func(c *catalogv1.Checkpoint) bool {
		return (machine == "" || c.GetMachineId() == machine) && resource.MatchesAny(c.GetState(), req.GetStates())
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.ListCheckpointsResponse{Checkpoints: resource.MapViews(st, list, CheckpointView), NextPageToken: next}, nil
}

// GetCheckpoint returns the named checkpoint.
func (s Checkpoints) GetCheckpoint(ctx context.Context, req *argonv1.GetCheckpointRequest) (*argonv1.GetCheckpointResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	c, ok := resource.ByName(&st.Checkpoints, req.GetName())
	if !ok {
		return nil, resource.NotFound("checkpoint", req.GetName())
	}
	return &argonv1.GetCheckpointResponse{Checkpoint: CheckpointView(st, c)}, nil
}

// RemoveCheckpoint removes a checkpoint. It returns once no machine can resume from the checkpoint.
// The disk space is reclaimed later.
func (s Checkpoints) RemoveCheckpoint(
	ctx context.Context, req *argonv1.RemoveCheckpointRequest,
) (*argonv1.RemoveCheckpointResponse, error) {
	name := req.GetName()
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		c, ok := resource.ByName(&st.Checkpoints, name)
		if !ok {
			return resource.NotFound("checkpoint", name)
		}
		if err := resource.CheckRevision("checkpoint", c.GetMeta(), req); err != nil {
			return err
		}
		for m := range st.MachinesToResume(c.GetMeta().GetId()) {
			return resource.Errorf(resource.ReasonInUse,
				"%s is needed to resume machine %s: remove it once the machine is running",
				checkpointSubject(name), m.GetMeta().GetName())
		}
		switch {
		case record.BeingTaken(c) && record.ForSuspend(c):
			return resource.Errorf(resource.ReasonBusy,
				"%s cannot be removed: its machine is being suspended, and the checkpoint will hold the machine's memory",
				checkpointSubject(name))
		case c.GetState() == cpRemoving:
			return nil
		}
		c = proto.CloneOf(c)
		c.State = cpRemoving
		txn.Put(c)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.RemoveCheckpointResponse{}, nil
}

// CheckpointView returns the API view of a checkpoint.
func CheckpointView(st *catalog.State, c *catalogv1.Checkpoint) *argonv1.CheckpointView {
	return &argonv1.CheckpointView{
		Checkpoint:     schema.Pick(&argonv1.Checkpoint{Cpus: record.AsStarted(c.GetMachine()).GetSpec().GetCpus()}, c),
		MachineName:    cmp.Or(st.Machines.Get(c.GetMachineId()).GetMeta().GetName(), c.GetMachineId()),
		ServerName:     resource.ServerName(st, c.GetServerId()),
		UnusableReason: workload.Unusable(st, c),
	}
}
