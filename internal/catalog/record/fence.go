package record

import argonv1 "github.com/argon-cluster/argon/api/argon/v1"

// Unfenced reports whether a machine may still be running on s, the server that it is assigned to,
// although the server's lease has expired. Such a machine must not start anywhere else.
func Unfenced(s *argonv1.Server, m *argonv1.Machine) bool {
	return s.GetUnfenced() || m.GetAssignment().GetUnfenced()
}

// Stays reports whether a machine's failover policy is to stay on its server.
func Stays(m *argonv1.Machine) bool {
	return m.GetSpec().GetOnLoss() == argonv1.FailoverPolicy_FAILOVER_POLICY_STAY
}
