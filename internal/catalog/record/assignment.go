package record

import argonv1 "github.com/argon-cluster/argon/api/argon/v1"

// Leaving reports whether what is assigned to a server has the order to stop there, and
// to start where it is assigned next.
func Leaving(a *argonv1.Assignment) bool {
	return a.GetMove() != nil && a.GetMove().GetEpoch() == a.GetEpoch()
}

// Restarting is Leaving for what may start again where it was, as somebody wants it
// restarted.
func Restarting(a *argonv1.Assignment) bool { return Leaving(a) && a.GetMove().GetRestart() }

// NextEpoch is one that nothing ever ran by.
func NextEpoch(a *argonv1.Assignment) uint64 { return max(a.GetEpoch(), a.GetLastEpoch()) + 1 }
