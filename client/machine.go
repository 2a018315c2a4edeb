package client

import argonv1 "github.com/argon-cluster/argon/api/argon/v1"

// This file interprets the status of a machine or an instance. The functions accept nil.

// ShouldRun reports whether a machine's desired state is running.
func ShouldRun(m *argonv1.Machine) bool {
	return m.GetStatus().GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING
}

// State returns the state that the machine's current server has reported. It is unspecified while the status still
// describes an earlier placement.
func State(m *argonv1.Machine) argonv1.MachineState {
	if s := m.GetStatus(); s.GetEpoch() == s.GetAssignedEpoch() {
		return s.GetState()
	}
	return argonv1.MachineState_MACHINE_STATE_UNSPECIFIED
}

// IsRunning reports whether a machine's server reports it as running.
func IsRunning(m *argonv1.Machine) bool {
	return State(m) == argonv1.MachineState_MACHINE_STATE_RUNNING
}

// IsPaused reports whether a machine has been paused at a user's request.
func IsPaused(m *argonv1.Machine) bool {
	return m.GetStatus().GetPaused() && State(m) == argonv1.MachineState_MACHINE_STATE_PAUSED
}

// IsStarted reports whether a machine is running, or has been paused by a user since its start.
func IsStarted(m *argonv1.Machine) bool { return IsRunning(m) || IsPaused(m) }

// IsStopped reports whether a machine has stopped and has released its server.
func IsStopped(m *argonv1.Machine) bool {
	s := m.GetStatus()
	return s.GetAssignedServerId() == "" && s.GetState() == argonv1.MachineState_MACHINE_STATE_STOPPED
}
