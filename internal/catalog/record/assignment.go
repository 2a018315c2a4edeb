package record

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Leaving reports whether a workload has been ordered to stop on its current server and to start
// wherever it is assigned next.
func Leaving(a *catalogv1.Assignment) bool {
	return a.GetMove() != nil && a.GetMove().GetEpoch() == a.GetEpoch()
}

// Restarting reports whether a workload is Leaving because of a restart request, in which case it
// may start on the same server again.
func Restarting(a *catalogv1.Assignment) bool { return Leaving(a) && a.GetMove().GetRestart() }

// HandOver ends a machine's live migration successfully. The status carries over until the target server reports.
func HandOver(m *catalogv1.Machine, report *argonv1.MigrationReport) {
	a := m.GetAssignment()
	a.ServerId, a.Epoch, a.Unfenced = a.GetMigration().GetToServerId(), a.GetMigration().GetEpoch(), false
	a.Migration, a.LastMigration = nil, report
	m.Status.ServerId, m.Status.Epoch = a.GetServerId(), a.GetEpoch()
	m.Status.Trackable = FaultTolerant(m.GetSpec()) // The former guest's value would cause another migration.
}

// NextEpoch returns an assignment epoch that has never been used.
func NextEpoch(a *catalogv1.Assignment) uint64 { return max(a.GetEpoch(), a.GetLastEpoch()) + 1 }
