package record

import (
	"cmp"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// What holds where a cluster's settings say nothing.
const (
	DefaultLease         = 3 * time.Second
	DefaultReplicaGrace  = 10 * time.Minute
	DefaultVoterGrace    = time.Minute
	DefaultScrubInterval = 7 * 24 * time.Hour
	DefaultCPUOvercommit = 4
	// DefaultMaxUnpackedImageBytes is the default limit on an unpacked container image.
	DefaultMaxUnpackedImageBytes = 16 << 30
	// DefaultParallel is how many machines, and how many replicas, leave a drained server at once.
	DefaultParallel  = 2
	DefaultLinkMoves = 8
)

// CPUOvercommit is how many virtual CPUs one CPU of a server may be promised
// to. Idle guests cost no CPU, and busy ones just become slower. Memory is
// never promised twice: running out of it kills guests.
func CPUOvercommit(s *argonv1.Settings) uint32 {
	return cmp.Or(s.GetCpuOvercommit(), DefaultCPUOvercommit)
}

// MaxUnpackedImageBytes returns the limit on the size of an unpacked container image.
func MaxUnpackedImageBytes(s *argonv1.Settings) uint64 {
	return cmp.Or(s.GetMaxUnpackedImageBytes(), DefaultMaxUnpackedImageBytes)
}

// Parallel is how many machines, and how many replicas, leave a server at once by the order to drain it.
func Parallel(d *argonv1.Drain) int { return int(cmp.Or(d.GetParallel(), DefaultParallel)) }

// LinkMoves is how many things may be on their way into or out of a zone at once.
func LinkMoves(s *argonv1.Settings) int {
	return int(cmp.Or(s.GetBalanceLinkMoves(), DefaultLinkMoves))
}

// Lease is how long a server may run workloads without renewing.
func Lease(s *argonv1.Settings) time.Duration {
	return cmp.Or(s.GetLease().AsDuration(), DefaultLease)
}

// ReplicaGrace is how long a replica may be away before it is rebuilt elsewhere.
func ReplicaGrace(s *argonv1.Settings) time.Duration {
	return cmp.Or(s.GetReplicaGrace().AsDuration(), DefaultReplicaGrace)
}

// VoterGrace is how long a voter may be away before another server replaces it.
func VoterGrace(s *argonv1.Settings) time.Duration {
	return cmp.Or(s.GetVoterGrace().AsDuration(), DefaultVoterGrace)
}

// ScrubInterval is how long after one scrub of a volume the next one is due.
func ScrubInterval(s *argonv1.Settings) time.Duration {
	return cmp.Or(s.GetScrubInterval().AsDuration(), DefaultScrubInterval)
}
