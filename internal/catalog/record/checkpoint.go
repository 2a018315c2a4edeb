package record

import argonv1 "github.com/argon-cluster/argon/api/argon/v1"

// BeingTaken reports whether a checkpoint is still to be taken, or is being taken.
func BeingTaken(c *argonv1.Checkpoint) bool {
	switch c.GetState() {
	case argonv1.CheckpointState_CHECKPOINT_STATE_REQUESTED, argonv1.CheckpointState_CHECKPOINT_STATE_TAKING:
		return true
	}
	return false
}

// ForSuspend reports whether a checkpoint is the memory of a machine that is suspended:
// it is of use once, and to that machine only.
func ForSuspend(c *argonv1.Checkpoint) bool {
	return c.GetPurpose() == argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND
}

// WantedFor is what has to be wanted of a machine for a checkpoint of it to be taken.
func WantedFor(c *argonv1.Checkpoint) argonv1.DesiredState {
	if ForSuspend(c) {
		return argonv1.DesiredState_DESIRED_STATE_SUSPENDED
	}
	return argonv1.DesiredState_DESIRED_STATE_RUNNING
}

// FailCheckpoint writes to the records that a checkpoint was not taken, and reports
// whether that changes the machine, which may be nil: one that was to be suspended by it
// is wanted running again.
func FailCheckpoint(c *argonv1.Checkpoint, m *argonv1.Machine, why string) (machineChanged bool) {
	c.State, c.Reason = argonv1.CheckpointState_CHECKPOINT_STATE_FAILED, why
	if !ForSuspend(c) || !ToSuspend(m) || m.GetRun().GetResume() != nil {
		return false
	}
	m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_RUNNING
	return true
}
