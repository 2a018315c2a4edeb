package confined

import (
	"errors"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

const (
	// maxStatus limits the size in bytes of a machine's status. maxPart limits the size of each
	// other submessage that a server writes into a machine's record. The limits matter because the
	// controller rewrites many machine records in one transaction.
	maxStatus = 32 << 10
	maxPart   = 8 << 10

	desiredRunning   = argonv1.DesiredState_DESIRED_STATE_RUNNING
	desiredStopped   = argonv1.DesiredState_DESIRED_STATE_STOPPED
	desiredSuspended = argonv1.DesiredState_DESIRED_STATE_SUSPENDED

	preparing = argonv1.MigrationPhase_MIGRATION_PHASE_PREPARING
	copying   = argonv1.MigrationPhase_MIGRATION_PHASE_COPYING

	checkpointRequested = argonv1.CheckpointState_CHECKPOINT_STATE_REQUESTED
	checkpointTaking    = argonv1.CheckpointState_CHECKPOINT_STATE_TAKING
	checkpointReady     = argonv1.CheckpointState_CHECKPOINT_STATE_READY
	checkpointFailed    = argonv1.CheckpointState_CHECKPOINT_STATE_FAILED
)

// runs reports whether a machine, which may be nil, is assigned to the caller.
func (c checker) runs(m *catalogv1.Machine) bool { return m.GetAssignment().GetServerId() == c.caller }

// machine validates a confined server's update to a machine record. The assigned server may report
// the machine's status. The source and target of a live migration may advance that migration. Only
// the controller assigns machines and starts migrations.
func (c checker) machine(was, is, next *catalogv1.Machine) error {
	if is.GetSpec() == nil || is.GetRun() == nil || is.GetAssignment() == nil || is.GetStatus() == nil {
		return denied("remove a part of the record (the machine's spec, run state, assignment or status)")
	}
	isTarget := was.GetFailoverTarget().GetServerId() == c.caller && !proto.Equal(was.GetFailoverTarget(), is.GetFailoverTarget())
	if isTarget {
		next.FailoverTarget = c.st.TargetAfter(was, is.GetFailoverTarget())
		if err := checkReport(is.GetFailoverTarget(), maxPart); err != nil {
			return err
		}
	}
	switch {
	case catalog.AssignedTo(was, c.caller):
	case isTarget:
		return nil
	default:
		return denied("change a machine that is assigned elsewhere")
	}
	if err := c.migration(was, is, next); err != nil || !c.runs(was) || !c.runs(next) {
		return err
	}
	if s := is.GetStatus(); s.GetServerId() == c.caller && s.GetEpoch() == was.GetAssignment().GetEpoch() {
		next.Status = s
	}
	if next.InstanceOf != nil && is.GetInstanceOf().GetResult() != nil {
		next.InstanceOf.Result = is.GetInstanceOf().GetResult()
	}
	// Setting the flag blocks failover, so a server needs the operator's consent for that.
	if record.Stays(was) || !is.GetAssignment().GetUnfenced() {
		next.Assignment.Unfenced = is.GetAssignment().GetUnfenced()
	}
	if is.GetAssignment().GetFormerServerId() == "" {
		next.Assignment.FormerServerId = ""
	}
	if v := is.GetMachineVersion(); was.GetMachineVersion() == "" && record.CanPin(v, c.caller, c.st.Servers.Values()) {
		next.MachineVersion = v
	}
	c.run(was, is, next)
	standby(was, is, next)
	return errors.Join(
		checkReport(is.GetAssignment().GetStandby(), maxPart), checkReport(is.GetAssignment().GetUnprotected(), maxPart),
		c.hardware(was, is, next),
		checkReport(is.GetStatus(), maxStatus), checkReport(is.GetInstanceOf().GetResult(), maxPart),
	)
}

// migration validates an update that advances or ends a live migration. The controller must have
// ordered that migration.
func (c checker) migration(was, is, next *catalogv1.Machine) error {
	order, requested := was.GetAssignment().GetMigration(), is.GetAssignment()
	report := requested.GetLastMigration()
	if last := next.GetAssignment().GetLastMigration(); c.runs(was) && last != nil && last.GetResumed() == nil {
		last.Resumed = report.GetResumed()
	}
	switch {
	case order == nil:
	case requested.GetMigration() != nil && c.runs(was):
		next.Assignment.Migration.Progress = requested.GetMigration().GetProgress()
	case requested.GetMigration() != nil:
		if order.GetPhase() == preparing && requested.GetMigration().GetPhase() == copying {
			next.Assignment.Migration.Phase = copying
		}
	case !describes(report, was.GetAssignment()):
	case report.GetFailure() != "":
		// The migration report must identify the source server's current drain. The drain keeps
		// retrying the migration until it sees a failure report that identifies this drain.
		if proto.Equal(report.GetDrainSince(), c.st.Servers.Get(report.GetFromServerId()).GetDrain().GetSince()) {
			next.Assignment.Migration, next.Assignment.LastMigration = nil, report
		}
	case c.runs(was) && order.GetPhase() == copying && !order.GetCancel():
		record.HandOver(next, report)
	}
	return errors.Join(checkReport(report, maxPart), checkReport(requested.GetMigration(), maxPart))
}

// standby validates what the primary says about a standby that the controller has named. It may advance or remove it.
func standby(was, is, next *catalogv1.Machine) {
	switch old, requested := record.StandbyOf(was), record.StandbyOf(is); {
	case old == nil:
	case requested == nil && is.GetAssignment().GetUnprotected().GetServerId() == record.StandbyServer(was):
		next.Assignment.Standby, next.Assignment.Unprotected = nil, is.GetAssignment().GetUnprotected()
	case requested == nil:
	case old.GetPhase() <= requested.GetPhase() && requested.GetPhase() <= record.StandbyAbandoned:
		s := next.GetAssignment().GetStandby()
		s.Phase, s.Since, s.Latency = requested.GetPhase(), requested.GetSince(), requested.GetLatency()
	}
}

// describes reports whether a migration report matches the assignment's current migration. The
// compared fields must be accurate because drains and the CLI act on them. For example, if a report
// says that a migration was cancelled, the machine stays on its drained server.
func describes(report *argonv1.MigrationReport, a *catalogv1.Assignment) bool {
	order := a.GetMigration()
	return report.GetId() == order.GetId() && report.GetFromServerId() == a.GetServerId() &&
		report.GetToServerId() == order.GetToServerId() && report.GetCancelled() == order.GetCancel()
}

// run validates a change to a machine's desired state. A server may change that state only to
// record what the guest has done: powered off, suspended, resumed, or used its one-time boot
// device.
func (c checker) run(was, is, next *catalogv1.Machine) {
	old, requested := was.GetRun(), is.GetRun()
	switch from, to := old.GetDesired(), requested.GetDesired(); {
	case from == desiredRunning && to == desiredStopped,
		from == desiredRunning && to == desiredSuspended && old.GetResume() != nil,
		from == desiredSuspended && to == desiredRunning && old.GetResume() == nil:
		next.Run.Desired = to
	}
	if requested.GetBootOnce() == argonv1.BootFrom_BOOT_FROM_UNSPECIFIED {
		next.Run.BootOnce = requested.GetBootOnce()
	}
	next.Run.Paused = old.GetPaused() && requested.GetPaused() // A new guest starts unpaused.
	switch resume := requested.GetResume(); {
	case resume == nil:
		next.Run.Resume = nil
	case old.GetResume() != nil:
		next.Run.Resume.Verified = old.GetResume().GetVerified() || resume.GetVerified()
	case record.ToSuspend(was):
		if cp := c.st.Checkpoints.Get(resume.GetCheckpointId()); record.ForSuspend(cp) && cp.GetMachineId() == was.GetMeta().GetId() {
			next.Run.Resume = &argonv1.Resume{CheckpointId: resume.GetCheckpointId()}
		}
	}
}

// hardware validates a change to a machine's recorded devices. The server may report the guest's
// devices, and may finish detaching a disk at an operator's request. It may not add a volume or a
// NIC that the machine does not have.
func (c checker) hardware(was, is, next *catalogv1.Machine) error {
	released := func(id string) bool {
		return slices.Contains(was.GetRun().GetDetaching(), id) && !slices.Contains(is.GetRun().GetDetaching(), id)
	}
	next.Spec.VolumeIds = slices.DeleteFunc(next.Spec.VolumeIds, released)
	next.Run.Detaching = slices.DeleteFunc(next.Run.Detaching, released)
	h := is.GetAssignment().GetActiveHardware()
	if h == nil {
		return nil
	}
	if record.StandbyServer(was) != "" && h.GetMemoryBytes() != record.EffectiveHardware(was).GetMemoryBytes() {
		return denied("change the memory size for which a standby is reserved")
	}
	allowed, known := disksOf(was), []*argonv1.Hardware{record.HardwareOf(was), was.GetAssignment().GetActiveHardware()}
	if cp := c.st.Checkpoints.Get(was.GetRun().GetResume().GetCheckpointId()); cp != nil {
		saved := record.HardwareAt(was, cp)
		known = append(known, saved)
		for _, d := range saved.GetDisks() {
			allowed = append(allowed, d.GetId())
		}
	}
	if err := errors.Join(checkSize(h, known), checkNICs(h, known)); err != nil {
		return err
	}
	// Accept only known CPU model names. The target of a live migration passes the name to QEMU,
	// which would interpret any text after a comma as CPU options.
	if model := h.GetCpuModel(); model != "" && record.ProcessorModels()[model] == 0 {
		return denied("use the unknown CPU model %.64q", model)
	}
	for _, d := range h.GetDisks() {
		if !slices.Contains(allowed, d.GetId()) {
			return denied("add volume %.64q to the guest", d.GetId())
		}
	}
	next.Assignment.ActiveHardware = h
	return checkReport(h, maxPart)
}

// checkSize returns an error if h has more vCPUs or memory than every known hardware configuration
// of the machine. This matters because the target of a live migration, or a server that resumes a
// checkpoint, starts the guest with the recorded size.
func checkSize(h *argonv1.Hardware, known []*argonv1.Hardware) error {
	var cpus uint32
	var memory uint64
	for _, k := range known {
		cpus, memory = max(cpus, k.GetCpus(), k.GetMaxCpus()), max(memory, k.GetMemoryBytes(), k.GetMaxMemoryBytes())
	}
	switch {
	case max(h.GetCpus(), h.GetMaxCpus()) > cpus:
		return denied("give the guest more than %d CPUs", cpus)
	case max(h.GetMemoryBytes(), h.GetMaxMemoryBytes(), h.GetBootMemoryBytes()) > memory:
		return denied("give the guest more than %d bytes of memory", memory)
	}
	return nil
}

// checkNICs rejects a NIC that does not appear in any of the machine's known hardware configurations. It could otherwise
// get user-mode networking after a live migration, which would bypass the machine's networks and firewall.
func checkNICs(h *argonv1.Hardware, known []*argonv1.Hardware) error {
	var nics []*argonv1.Device
	for _, k := range known {
		nics = append(nics, k.GetNetworks()...)
	}
	for _, d := range h.GetNetworks() {
		same := func(k *argonv1.Device) bool {
			return k.GetId() == d.GetId() && k.GetUserMode() == d.GetUserMode() && k.GetMtu() == d.GetMtu()
		}
		if !slices.ContainsFunc(nics, same) {
			return denied("add NIC %.64q to the guest", d.GetId())
		}
	}
	return nil
}

// disksOf returns the IDs of the volumes that are in a machine's spec or still attached to its
// running guest.
func disksOf(m *catalogv1.Machine) []string {
	ids := slices.Clone(m.GetSpec().GetVolumeIds())
	for _, d := range m.GetAssignment().GetActiveHardware().GetDisks() {
		ids = append(ids, d.GetId())
	}
	return ids
}

// checkpoint validates an update to a checkpoint record. It allows a machine's server to record
// that it has taken a requested checkpoint.
func (c checker) checkpoint(was, is, next *catalogv1.Checkpoint) error {
	m := c.st.Machines.Get(was.GetMachineId())
	switch {
	case was.GetState() == checkpointRequested && c.runs(m):
		if !sameConfiguration(is.GetMachine(), m) {
			return denied("save a checkpoint of a machine that differs from machine %s", was.GetMachineId())
		}
		next.State, next.ServerId, next.Epoch, next.Machine = checkpointTaking, c.caller, m.GetAssignment().GetEpoch(), is.GetMachine()
		return checkReport(is.GetMachine().GetFailoverTarget(), maxPart)
	case was.GetState() != checkpointTaking || was.GetServerId() != c.caller:
		return denied("change a checkpoint that this server is not taking")
	}
	if is.GetState() == checkpointFailed || is.GetState() == checkpointReady && c.runs(m) {
		next.State, next.Reason, next.PauseReason, next.Platform = is.State, is.Reason, is.PauseReason, is.Platform
		next.Taken, next.Pause, next.MemoryBytes, next.StoredBytes = is.Taken, is.Pause, is.MemoryBytes, is.StoredBytes
	}
	if len(was.GetSnapshots()) == 0 {
		for volumeID, snapshotID := range is.GetSnapshots() {
			// Require that the snapshots belong to this checkpoint, because deleting the checkpoint
			// also deletes them.
			if record.Snapshot(c.updatedVolume(volumeID), snapshotID).GetGroup() != was.GetMeta().GetId() {
				return denied("claim snapshot %d of volume %.64q for a checkpoint that it does not belong to", snapshotID, volumeID)
			}
		}
		next.Snapshots = is.GetSnapshots()
	}
	if len(is.GetReason())+len(is.GetPauseReason())+proto.Size(is.GetPlatform()) > maxPart {
		return denied("store more than %d bytes of text", maxPart)
	}
	return nil
}

// sameConfiguration reports whether the machine record that is saved in a checkpoint equals the
// current record, ignoring the status. The two must match because restores and clones are made from
// the saved record.
func sameConfiguration(saved, current *catalogv1.Machine) bool {
	if saved.GetMeta() == nil {
		return false
	}
	want := proto.CloneOf(current)
	want.Status, want.FailoverTarget, want.Meta.Revision = nil, saved.GetFailoverTarget(), saved.GetMeta().GetRevision()
	return proto.Equal(saved, want)
}

// updatedVolume returns a volume's record as it will be after the update, or nil if there is none.
func (c checker) updatedVolume(id string) *catalogv1.Volume {
	for _, r := range c.update {
		if v, ok := r.(*catalogv1.Volume); ok && v.GetMeta().GetId() == id {
			return v
		}
	}
	return c.st.Volumes.Get(id)
}
