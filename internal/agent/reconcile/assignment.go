package reconcile

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// AssignedTo reports whether a machine is to be run by this server, as far as
// places go.
func AssignedTo(m *argonv1.Machine, serverID string) bool {
	return m != nil && m.GetAssignment().GetServerId() == serverID && serverID != ""
}

// MigratesTo reports whether a machine is on its way to this server.
func MigratesTo(m *argonv1.Machine, serverID string) bool {
	return m.GetAssignment().GetMigration().GetToServerId() == serverID && serverID != ""
}

// AwaitsVerification reports whether a machine's disks are to be let alone until its
// checkpoint was looked at.
func AwaitsVerification(m *argonv1.Machine) bool {
	return m.GetRun().GetResume() != nil && !m.GetRun().GetResume().GetVerified()
}
