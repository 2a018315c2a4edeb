package app

import (
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// appProblem returns the problem that is reported for the app as a whole. If there is none, it
// describes the app's first failed instance, or else an update that was rolled back.
func appProblem(v *argonv1.App) string {
	if problem := appplan.Blocker(v.GetStatus()); problem != "" {
		return problem
	}
	for _, m := range v.GetStatus().GetInstances() {
		s := m.GetStatus()
		if s.GetState() == argonv1.MachineState_MACHINE_STATE_FAILED || s.GetServerLost() ||
			s.GetUnhealthy() && s.GetReason() != "" {
			return describeInstance(m)
		}
	}
	if f := v.GetStatus().GetFailedUpdate(); f.GetRolledBack() {
		return fmt.Sprintf("update to revision %d failed and was rolled back: %s", f.GetRevision(), f.GetReason())
	}
	return ""
}

// describeInstance returns an instance's state and the reason for it.
func describeInstance(m *argonv1.Machine) string {
	verb, s := "is", m.GetStatus()
	if s.GetState() == argonv1.MachineState_MACHINE_STATE_FAILED {
		verb = "has"
	}
	text := fmt.Sprintf("instance %d %s %s", m.GetStatus().GetInstanceOf().GetNumber(), verb, record.FormatEnum(s.GetState()))
	if s.GetReason() != "" {
		text += ": " + s.GetReason()
	}
	return text
}
