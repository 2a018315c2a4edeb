package record

import (
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// The kinds of workload.
const (
	KindVM        = argonv1.WorkloadKind_WORKLOAD_KIND_VIRTUAL_MACHINE
	KindContainer = argonv1.WorkloadKind_WORKLOAD_KIND_CONTAINER
)

// IsContainer reports whether a workload shares its server's kernel: it is an instance or a system container.
func IsContainer(m *catalogv1.Machine) bool { return m.GetKind() == KindContainer }

// IsSystemContainer reports whether a spec describes a machine that is a container.
func IsSystemContainer(s *argonv1.MachineSpec) bool { return s.GetContainer().GetSystem() }

// IsInstance reports whether a workload belongs to an app or a share. Users see all other workloads as machines.
func IsInstance(m *catalogv1.Machine) bool { return IsContainer(m) && !IsSystemContainer(m.GetSpec()) }

// Noun returns the user-facing noun for a machine record: "machine", "instance" for an app
// instance, or "share" for a file server.
func Noun(m *catalogv1.Machine) string {
	if IsFileServer(m.GetSpec()) {
		return "share"
	}
	if IsInstance(m) {
		return "instance"
	}
	return "machine"
}

// observedNow reports whether a machine's status describes its current assignment rather than an
// earlier one.
func observedNow(m *catalogv1.Machine) bool {
	return m.GetStatus().GetEpoch() == m.GetAssignment().GetEpoch()
}

// Running reports whether a machine's assigned server reports it as running.
func Running(m *catalogv1.Machine) bool {
	return m.GetStatus().GetState() == argonv1.MachineState_MACHINE_STATE_RUNNING && observedNow(m)
}

// PausedByRequest reports whether a machine's server reports it as paused, and a user asked for that.
func PausedByRequest(m *catalogv1.Machine) bool {
	return m.GetRun().GetPaused() && m.GetStatus().GetState() == argonv1.MachineState_MACHINE_STATE_PAUSED && observedNow(m)
}

// Started reports whether a machine is running, or has been paused by a user since its start.
func Started(m *catalogv1.Machine) bool { return Running(m) || PausedByRequest(m) }

// Healthy reports whether an instance is running, passes any health check, and is not leaving its
// server.
func Healthy(m *catalogv1.Machine) bool {
	return Running(m) && !m.GetStatus().GetUnhealthy() && !Leaving(m.GetAssignment())
}

// GuestIn reports whether a machine in the given state has a guest in the hypervisor, running or
// paused.
func GuestIn(s argonv1.MachineState) bool {
	switch s {
	case argonv1.MachineState_MACHINE_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_PAUSED,
		argonv1.MachineState_MACHINE_STATE_STOPPING, argonv1.MachineState_MACHINE_STATE_SUSPENDING:
		return true
	}
	return false
}

// HasGuest reports whether a machine has a guest on its assigned server, even a paused one.
func HasGuest(m *catalogv1.Machine) bool { return GuestIn(m.GetStatus().GetState()) && observedNow(m) }

// ReportedStatus returns a machine's status without the pending state that the controller set when
// the machine's server was lost. The caller must not modify the result.
func ReportedStatus(m *catalogv1.Machine) *catalogv1.MachineStatus {
	before := m.GetStatus().GetBeforeLoss()
	if before == nil {
		return m.GetStatus()
	}
	s := proto.CloneOf(m.GetStatus())
	s.State, s.Since, s.Unhealthy, s.BeforeLoss = before.GetState(), before.GetSince(), before.GetUnhealthy(), nil
	return s
}

// Arrived reports whether a machine has finished starting on its assigned server: it has a running
// or paused guest, or it failed to start.
func Arrived(m *catalogv1.Machine) bool {
	switch m.GetStatus().GetState() {
	case argonv1.MachineState_MACHINE_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_PAUSED, argonv1.MachineState_MACHINE_STATE_FAILED:
		return observedNow(m)
	}
	return false
}

// AtRest reports whether no part of a machine is running. That is true if the machine is
// unassigned, or if its server reports it as stopped under the current assignment. A report of
// "suspended" also counts if the machine's desired state is suspended.
func AtRest(m *catalogv1.Machine) bool {
	if m.GetAssignment().GetServerId() == "" {
		return true
	}
	idleState := argonv1.MachineState_MACHINE_STATE_STOPPED
	if ToSuspend(m) {
		idleState = argonv1.MachineState_MACHINE_STATE_SUSPENDED
	}
	return m.GetStatus().GetState() == idleState && m.GetStatus().GetServerId() == m.GetAssignment().GetServerId() && observedNow(m)
}

// Stopped reports whether a stop is complete. A machine stays assigned for a moment after its server has reported
// the stop, and the operations that need a stopped machine refuse it until then.
func Stopped(m *catalogv1.Machine) bool {
	unassigned := m.GetAssignment().GetServerId() == ""
	return unassigned && m.GetStatus().GetState() == argonv1.MachineState_MACHINE_STATE_STOPPED
}

// Active reports whether a machine is running or about to run.
func Active(m *catalogv1.Machine) bool { return m.GetAssignment().GetServerId() != "" || ToRun(m) }

// ToRun reports whether a machine's desired state is running. Such a machine may still have to stop
// on its current server before it starts elsewhere; see ToRunHere.
func ToRun(m *catalogv1.Machine) bool {
	return m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING
}

// ToSuspend reports whether a machine's desired state is suspended, whether or not it has been
// reached.
func ToSuspend(m *catalogv1.Machine) bool {
	return m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_SUSPENDED
}

// ToRemove reports whether a machine is being removed. That desired state is final.
func ToRemove(m *catalogv1.Machine) bool {
	return m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED
}

// KeepsMemory reports whether a machine will resume from saved memory. If so, its hardware must
// stay consistent with that memory.
func KeepsMemory(m *catalogv1.Machine) bool { return ToSuspend(m) || m.GetRun().GetResume() != nil }

// ToRunHere reports whether a machine should be running on its assigned server. A machine that is
// leaving must stop there first.
func ToRunHere(m *catalogv1.Machine) bool { return ToRun(m) && !Leaving(m.GetAssignment()) }

// DesiredHere returns a machine's desired state on its assigned server.
func DesiredHere(m *catalogv1.Machine) argonv1.DesiredState {
	if ToRun(m) && !ToRunHere(m) {
		return argonv1.DesiredState_DESIRED_STATE_STOPPED
	}
	return m.GetRun().GetDesired()
}

// NextGeneration returns the VM generation ID for a machine that resumes from a checkpoint. It
// normally returns the "fresh" argument, which must be an unused ID. It returns "" if the machine
// had no generation ID when the checkpoint was taken, because the saved guest then has no
// generation ID device.
func NextGeneration(was *catalogv1.Machine, fresh string) string {
	if was.GetRun().GetGenerationId() == "" {
		return ""
	}
	return fresh
}

// Priority returns a machine's priority. Machines with higher values run first.
func Priority(m *catalogv1.Machine) int { return PriorityRank(m.GetSpec().GetPriority()) }

// PriorityRank converts a priority to a number that sorts in priority order. Normal priority is 0.
func PriorityRank(p argonv1.Priority) int {
	switch p {
	case argonv1.Priority_PRIORITY_LOW:
		return -1
	case argonv1.Priority_PRIORITY_HIGH:
		return 1
	case argonv1.Priority_PRIORITY_HIGHEST:
		return 2
	}
	return 0
}

// FinishingMigration is the reason in the status of a machine that a slow switchover has paused.
const FinishingMigration = "its live migration is finishing"
