package reconcile

import catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"

// AssignedTo reports whether a machine is assigned to the server, regardless of its desired state.
func AssignedTo(m *catalogv1.Machine, serverID string) bool {
	return m != nil && m.GetAssignment().GetServerId() == serverID && serverID != ""
}

// AssignedAt reports whether a machine is assigned to the server with the given epoch.
func AssignedAt(m *catalogv1.Machine, serverID string, epoch uint64) bool {
	return AssignedTo(m, serverID) && m.GetAssignment().GetEpoch() == epoch
}

// MigratesTo reports whether a machine is migrating to the server.
func MigratesTo(m *catalogv1.Machine, serverID string) bool {
	return m.GetAssignment().GetMigration().GetToServerId() == serverID && serverID != ""
}

// AwaitsVerification reports whether a machine's disks must be left untouched until its checkpoint
// has been verified.
func AwaitsVerification(m *catalogv1.Machine) bool {
	return m.GetRun().GetResume() != nil && !m.GetRun().GetResume().GetVerified()
}
