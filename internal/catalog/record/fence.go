package record

import (
	"cmp"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Unfenced reports whether a machine may still be running on s, the server that it is assigned to,
// although the server's lease has expired. Such a machine must not start anywhere else.
func Unfenced(s *argonv1.Server, m *catalogv1.Machine) bool {
	return s.GetUnfenced() || m.GetAssignment().GetUnfenced()
}

// Stays reports whether a machine's failover policy is to stay on its server.
func Stays(m *catalogv1.Machine) bool {
	return m.GetSpec().GetOnFailure() == argonv1.FailoverPolicy_FAILOVER_POLICY_STAY
}

// Interrupted reports whether a machine whose server is lost had a guest at that time.
func Interrupted(m *catalogv1.Machine) bool {
	return GuestIn(ReportedStatus(m).GetState()) && observedNow(m)
}

// LastReport returns the state that a machine's server last reported for the current assignment, or
// nil if there is none.
func LastReport(m *catalogv1.Machine) *catalogv1.ReportedState {
	if !observedNow(m) {
		return nil
	}
	s := ReportedStatus(m)
	return &catalogv1.ReportedState{State: s.GetState(), Since: s.GetSince(), Unhealthy: s.GetUnhealthy()}
}

// Release unassigns a machine from a server that is known to be powered off, so that the controller
// places, stops or removes it like any machine without a server.
func Release(m *catalogv1.Machine, reason string, now time.Time) {
	a := m.GetAssignment()
	m.Status = &catalogv1.MachineStatus{
		State: argonv1.MachineState_MACHINE_STATE_PENDING, Reason: reason, Epoch: a.GetEpoch(),
		Starts: m.GetStatus().GetStarts(), Since: timestamppb.New(now), BeforeLoss: LastReport(m),
	}
	a.LastServerId = cmp.Or(a.GetServerId(), a.GetLastServerId())
	a.ServerId, a.Move, a.Unfenced = "", nil, false
}
