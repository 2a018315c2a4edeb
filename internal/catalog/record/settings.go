package record

import (
	"cmp"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// These defaults apply to cluster settings that are unset.
const (
	DefaultLease         = 3 * time.Second
	DefaultReplicaGrace  = 10 * time.Minute
	DefaultVoterGrace    = time.Minute
	DefaultScrubInterval = 7 * 24 * time.Hour
	DefaultCPUOvercommit = 4
	// NoMemoryOvercommit is the default percentage.
	NoMemoryOvercommit = 100
	// DefaultMaxUnpackedImageBytes is the default limit on an unpacked container image.
	DefaultMaxUnpackedImageBytes = 16 << 30
	// DefaultParallel is the default concurrency of a drain: the number of machines that move off
	// the server at once. The same limit applies to replicas.
	DefaultParallel  = 2
	DefaultLinkMoves = 8
)

// CPUOvercommit returns the number of vCPUs that may be allocated per server CPU. Idle guests use
// no CPU, and busy guests only slow down.
func CPUOvercommit(s *argonv1.Settings) uint32 {
	return cmp.Or(s.GetCpuOvercommit(), DefaultCPUOvercommit)
}

// MemoryOvercommit returns the percentage of a server's memory that may be allocated. It is 100 by default, because a
// server that runs out of memory kills a workload.
func MemoryOvercommit(s *argonv1.Settings) uint32 {
	return max(s.GetMemoryOvercommitPercent(), NoMemoryOvercommit)
}

// MaxUnpackedImageBytes returns the limit on the size of an unpacked container image.
func MaxUnpackedImageBytes(s *argonv1.Settings) uint64 {
	return cmp.Or(s.GetMaxUnpackedImageBytes(), DefaultMaxUnpackedImageBytes)
}

// Parallel returns the number of machines that a drain moves off a server at once. The same limit
// applies to replicas.
func Parallel(d *argonv1.Drain) int { return int(cmp.Or(d.GetParallel(), DefaultParallel)) }

// LinkMoves returns the maximum number of concurrent moves into or out of a zone.
func LinkMoves(s *argonv1.Settings) int {
	return int(cmp.Or(s.GetBalanceLinkMoves(), DefaultLinkMoves))
}

// Lease returns how long a server may run workloads without renewing its lease.
func Lease(s *argonv1.Settings) time.Duration {
	return cmp.Or(s.GetLease().AsDuration(), DefaultLease)
}

// ReplicaGrace returns how long a replica may be unavailable before it is rebuilt on another
// server.
func ReplicaGrace(s *argonv1.Settings) time.Duration {
	return cmp.Or(s.GetReplicaGrace().AsDuration(), DefaultReplicaGrace)
}

// VoterGrace returns how long a voter may be unavailable before another server replaces it.
func VoterGrace(s *argonv1.Settings) time.Duration {
	return cmp.Or(s.GetVoterGrace().AsDuration(), DefaultVoterGrace)
}

// ScrubInterval returns the time between two scrubs of a volume.
func ScrubInterval(s *argonv1.Settings) time.Duration {
	return cmp.Or(s.GetScrubInterval().AsDuration(), DefaultScrubInterval)
}
