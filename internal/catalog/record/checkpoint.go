package record

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
)

// BeingTaken reports whether a checkpoint is requested or in progress.
func BeingTaken(c *catalogv1.Checkpoint) bool {
	switch c.GetState() {
	case argonv1.CheckpointState_CHECKPOINT_STATE_REQUESTED, argonv1.CheckpointState_CHECKPOINT_STATE_TAKING:
		return true
	}
	return false
}

// ForSuspend reports whether a checkpoint holds the memory of a suspended machine. Such a
// checkpoint can be used only once, and only by that machine.
func ForSuspend(c *catalogv1.Checkpoint) bool {
	return c.GetPurpose() == argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND
}

// DesiredFor returns the desired state that a machine must be in while the given checkpoint is
// taken.
func DesiredFor(c *catalogv1.Checkpoint) argonv1.DesiredState {
	if ForSuspend(c) {
		return argonv1.DesiredState_DESIRED_STATE_SUSPENDED
	}
	return argonv1.DesiredState_DESIRED_STATE_RUNNING
}

// FailCheckpoint marks a checkpoint as failed. If the checkpoint was being taken to suspend the
// machine m, it also resets the machine's desired state to running. It reports whether it changed
// m. The argument m may be nil.
func FailCheckpoint(c *catalogv1.Checkpoint, m *catalogv1.Machine, why string) (machineChanged bool) {
	c.State, c.Reason = argonv1.CheckpointState_CHECKPOINT_STATE_FAILED, fieldlimit.Truncate(why)
	if !ForSuspend(c) || !ToSuspend(m) || m.GetRun().GetResume() != nil {
		return false
	}
	m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_RUNNING
	return true
}
