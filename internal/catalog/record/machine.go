package record

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// The kinds of workload.
const (
	KindVM        = argonv1.WorkloadKind_WORKLOAD_KIND_VIRTUAL_MACHINE
	KindContainer = argonv1.WorkloadKind_WORKLOAD_KIND_CONTAINER
)

// IsContainer reports whether a workload is a container rather than a virtual machine.
func IsContainer(m *argonv1.Machine) bool { return m.GetKind() == KindContainer }

// Noun is what people call a machine, or what is kept as one: a copy of a program.
func Noun(m *argonv1.Machine) string {
	if IsContainer(m) {
		return "instance"
	}
	return "machine"
}

// observedNow reports whether a machine's status is about the guest that it has now,
// and not about an earlier one.
func observedNow(m *argonv1.Machine) bool {
	return m.GetStatus().GetEpoch() == m.GetAssignment().GetEpoch()
}

// Running reports whether a machine runs where it is assigned, as its server says.
func Running(m *argonv1.Machine) bool {
	return m.GetStatus().GetState() == argonv1.MachineState_MACHINE_STATE_RUNNING && observedNow(m)
}

// Well reports whether a copy does what it should: it runs, and answers if it is asked how it is.
func Well(m *argonv1.Machine) bool {
	return Running(m) && !m.GetStatus().GetUnhealthy() && !Leaving(m.GetAssignment())
}

// GuestIn reports whether a machine in a state has a guest, even if that stands still.
func GuestIn(s argonv1.MachineState) bool {
	switch s {
	case argonv1.MachineState_MACHINE_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_PAUSED,
		argonv1.MachineState_MACHINE_STATE_STOPPING, argonv1.MachineState_MACHINE_STATE_SUSPENDING:
		return true
	}
	return false
}

// HasGuest reports whether a machine has a guest where it is assigned, even if that
// stands still.
func HasGuest(m *argonv1.Machine) bool { return GuestIn(m.GetStatus().GetState()) && observedNow(m) }

// Arrived reports whether a machine has got as far as it can where it is assigned: it
// has a guest that is to go on, or could not be started.
func Arrived(m *argonv1.Machine) bool {
	switch m.GetStatus().GetState() {
	case argonv1.MachineState_MACHINE_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_PAUSED, argonv1.MachineState_MACHINE_STATE_FAILED:
		return observedNow(m)
	}
	return false
}

// AtRest reports whether nothing of a machine runs: it has no server, or its server
// says that what was assigned to it has stopped, or is suspended if it is to be.
func AtRest(m *argonv1.Machine) bool {
	if m.GetAssignment().GetServerId() == "" {
		return true
	}
	rests := argonv1.MachineState_MACHINE_STATE_STOPPED
	if ToSuspend(m) {
		rests = argonv1.MachineState_MACHINE_STATE_SUSPENDED
	}
	return m.GetStatus().GetState() == rests && m.GetStatus().GetServerId() == m.GetAssignment().GetServerId() && observedNow(m)
}

// Active reports whether a machine runs, or is about to.
func Active(m *argonv1.Machine) bool { return m.GetAssignment().GetServerId() != "" || ToRun(m) }

// ToRun reports whether a machine is wanted running. It may have to stop where it is
// before: see ToRunHere.
func ToRun(m *argonv1.Machine) bool {
	return m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING
}

// ToSuspend reports whether a machine is wanted suspended, whether it is already or not.
func ToSuspend(m *argonv1.Machine) bool {
	return m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_SUSPENDED
}

// KeepsMemory reports whether a machine is to go on from its memory, now or some time,
// and so must stay what that knows.
func KeepsMemory(m *argonv1.Machine) bool { return ToSuspend(m) || m.GetRun().GetResume() != nil }

// ToRunHere reports whether a machine is wanted running where it is assigned: one that is
// to leave has to stop there first.
func ToRunHere(m *argonv1.Machine) bool { return ToRun(m) && !Leaving(m.GetAssignment()) }

// WantedHere is what is wanted of a machine where it is assigned.
func WantedHere(m *argonv1.Machine) argonv1.DesiredState {
	if ToRun(m) && !ToRunHere(m) {
		return argonv1.DesiredState_DESIRED_STATE_STOPPED
	}
	return m.GetRun().GetDesired()
}

// NextGeneration is the generation of a machine that goes on from a checkpoint,
// fresh being one that nobody has: none if the machine had none at the checkpoint,
// as its memory knows no such device.
func NextGeneration(was *argonv1.Machine, fresh string) string {
	if was.GetRun().GetGenerationId() == "" {
		return ""
	}
	return fresh
}

// Priority is that of a machine: what is more runs first.
func Priority(m *argonv1.Machine) int {
	switch m.GetSpec().GetPriority() {
	case argonv1.Priority_PRIORITY_LOW:
		return -1
	case argonv1.Priority_PRIORITY_HIGH:
		return 1
	case argonv1.Priority_PRIORITY_HIGHEST:
		return 2
	}
	return 0
}
