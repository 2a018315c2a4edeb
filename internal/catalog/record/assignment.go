package record

import catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"

// Leaving reports whether a workload has been ordered to stop on its current server and to start
// wherever it is assigned next.
func Leaving(a *catalogv1.Assignment) bool {
	return a.GetMove() != nil && a.GetMove().GetEpoch() == a.GetEpoch()
}

// Restarting reports whether a workload is Leaving because of a restart request, in which case it
// may start on the same server again.
func Restarting(a *catalogv1.Assignment) bool { return Leaving(a) && a.GetMove().GetRestart() }

// NextEpoch returns an assignment epoch that has never been used.
func NextEpoch(a *catalogv1.Assignment) uint64 { return max(a.GetEpoch(), a.GetLastEpoch()) + 1 }
