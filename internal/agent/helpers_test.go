package agent

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const (
	stateRunning   = argonv1.MachineState_MACHINE_STATE_RUNNING
	statePaused    = argonv1.MachineState_MACHINE_STATE_PAUSED
	stateStopping  = argonv1.MachineState_MACHINE_STATE_STOPPING
	stateStopped   = argonv1.MachineState_MACHINE_STATE_STOPPED
	stateFailed    = argonv1.MachineState_MACHINE_STATE_FAILED
	stateSuspended = argonv1.MachineState_MACHINE_STATE_SUSPENDED
	cpWanted       = argonv1.CheckpointState_CHECKPOINT_STATE_REQUESTED
	cpTaking       = argonv1.CheckpointState_CHECKPOINT_STATE_TAKING
	cpReady        = argonv1.CheckpointState_CHECKPOINT_STATE_READY
	preparing      = argonv1.MigrationPhase_MIGRATION_PHASE_PREPARING
)
