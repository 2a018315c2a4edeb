package record

import (
	"slices"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// CertificateLate is what is left of a server's certificate when somebody has to know that it
// was not renewed: that has been tried for more than a week then.
const CertificateLate = 21 * 24 * time.Hour

// Runs reports whether machines and programs may be put on a server, as long as it is alive and
// has room, and Keeps whether replicas and images may: that is what it is for, and it is not
// drained.
func Runs(s *argonv1.Server) bool {
	return HasRole(s, RoleCompute) && s.GetDrain() == nil
}

// Keeps is as Runs says.
func Keeps(s *argonv1.Server) bool {
	return HasRole(s, RoleStore) && s.GetDrain() == nil
}

// Confined reports whether a server may change only what is its own: it never votes, and does not
// for the moment either (docs/decisions/0053).
func Confined(s *argonv1.Server) bool {
	return LacksRole(s, RoleVote) && s.GetVoterRole() != argonv1.VoterRole_VOTER_ROLE_VOTER && s.GetVoterRole() != argonv1.VoterRole_VOTER_ROLE_LEARNER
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

// InZone reports whether a server is in a zone, or in one that lies in it: hall-1/rack-3 is in
// hall-1.
func InZone(s *argonv1.Server, zone string) bool {
	rest, in := strings.CutPrefix(s.GetZone(), zone)
	return in && (rest == "" || rest[0] == '/')
}

// NestedZones is how many zones within each other count; those further in are one with theirs.
const NestedZones = 4

// Crowding is how many others there are near a place in a zone, by their zones. The outermost
// zone counts first, so the least is the place that is furthest from all others. It is only to
// be compared.
func Crowding(zone string, others []string) (sum uint64) {
	parts := strings.Split(zone, "/")
	for depth := 1; depth <= NestedZones; depth++ {
		n := uint64(0)
		for _, other := range others {
			near := strings.Split(other, "/")
			if depth <= len(parts) && len(near) >= depth && slices.Equal(near[:depth], parts[:depth]) || depth > len(parts) && other == zone {
				n++
			}
		}
		sum = sum<<16 | min(n, 1<<16-1)
	}
	return sum
}

// ReportPause is the least time between two reports of a server's load in a cluster of so many: all
// together make 25 of a kind in a second at most.
func ReportPause(servers int) time.Duration { return time.Duration(servers) * time.Second / 25 }
