package record

import (
	"slices"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// CertificateExpiryWarning is the remaining lifetime of a server's certificate at which operators
// are warned. By then, renewal has been failing for more than a week.
const CertificateExpiryWarning = 21 * 24 * time.Hour

// AcceptsWorkloads reports whether machines and apps may be placed on a server: it has the compute
// role and is not drained. Liveness and capacity are not checked.
func AcceptsWorkloads(s *argonv1.Server) bool {
	return HasRole(s, RoleCompute) && s.GetDrain() == nil
}

// AcceptsData reports whether replicas and images may be placed on a server: it has the store role
// and is not drained. Liveness and capacity are not checked.
func AcceptsData(s *argonv1.Server) bool {
	return HasRole(s, RoleStore) && s.GetDrain() == nil
}

// Confined reports whether a server is restricted to changing its own records. That is the case if
// it lacks the vote role and is not currently a voter or an etcd learner (docs/decisions/0053).
func Confined(s *argonv1.Server) bool {
	return LacksRole(s, RoleVote) && !IsEtcdMember(s)
}

// IsEtcdMember reports whether a server is a voter or a learner.
func IsEtcdMember(s *argonv1.Server) bool {
	return s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER || s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_LEARNER
}

// VotersWanted returns how many of the given number of servers should vote. The result is odd, because an
// even number of voters tolerates no more failures than the odd number below it.
func VotersWanted(servers int) int {
	switch {
	case servers < 3:
		return 1
	case servers < 5:
		return 3
	}
	return 5
}

// InZone reports whether a server is in a zone or in one of its subzones. For example,
// hall-1/rack-3 is in hall-1.
func InZone(s *argonv1.Server, zone string) bool {
	rest, in := strings.CutPrefix(s.GetZone(), zone)
	return in && (rest == "" || rest[0] == '/')
}

// NestedZones is the maximum depth of zone nesting that counts. Deeper zones are treated as part of
// their parent.
const NestedZones = 4

// Crowding scores how close a zone is to a list of other zones. Zones can be nested, such as a rack
// in a hall. At each nesting level, Crowding counts the other zones that are in the same hall, the
// same rack, and so on. The outermost level weighs most, so the lowest score belongs to the zone
// that is furthest from all others. The score is meaningful only for comparison.
func Crowding(zone string, others []string) (sum uint64) {
	parts := strings.Split(zone, "/")
	for depth := 1; depth <= NestedZones; depth++ {
		n := uint64(0)
		for _, other := range others {
			near := strings.Split(other, "/")
			if depth <= len(parts) && len(near) >= depth && slices.Equal(near[:depth], parts[:depth]) ||
				depth > len(parts) && other == zone {
				n++
			}
		}
		sum = sum<<16 | min(n, 1<<16-1)
	}
	return sum
}

// ReportPause returns the minimum interval between two load reports from a server in a cluster of
// the given size. It limits the whole cluster to 25 reports of each kind per second.
func ReportPause(servers int) time.Duration { return time.Duration(servers) * time.Second / 25 }
