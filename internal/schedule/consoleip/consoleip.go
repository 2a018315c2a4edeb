// Package consoleip chooses the voter that holds the console IP, the floating IP of the API and the web console
// (docs/decisions/0096). Package agent/frontend answers for the address on that server.
package consoleip

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Of returns a cluster's console IP, or the zero Addr if it has none.
func Of(c *argonv1.Cluster) netip.Addr {
	ip, _ := netip.ParseAddr(c.GetSettings().GetConsoleIp())
	return ip
}

// UsesACME reports whether the console's certificate comes from an ACME CA.
func UsesACME(set *argonv1.Settings) bool {
	return set.GetAcmeDirectory() != "" && set.GetConsoleName() != ""
}

// ChallengePort returns the TCP port for the console's HTTP-01 challenges, or 0 if it does not use ACME.
func ChallengePort(set *argonv1.Settings) uint32 {
	if !UsesACME(set) {
		return 0
	}
	return cmp.Or(set.GetAcmeHttpPort(), record.HTTPPort)
}

// IsVoter reports whether a server is a voter and is meant to remain one. Such a server may see
// passwords, and has the whole catalog.
func IsVoter(s *argonv1.Server) bool {
	return record.HasRole(s, record.RoleVote) && s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER
}

// ChallengeAddress returns the host and port on which a server answers the console's HTTP-01 challenges, or "".
// The server that has the console IP answers there. Without a console IP, every voter answers.
func ChallengeAddress(st *catalog.State, serverID string) string {
	set, s := st.Cluster.GetSettings(), st.Servers.Get(serverID)
	if !UsesACME(set) || !IsVoter(s) || set.GetConsoleIp() != "" && st.Cluster.GetConsole().GetServerId() != serverID {
		return ""
	}
	return net.JoinHostPort(cmp.Or(set.GetConsoleIp(), s.GetAddress()), strconv.Itoa(int(ChallengePort(set))))
}

// CanHold reports whether a server is a voter, and ip is a host address in one of its subnets.
func CanHold(s *argonv1.Server, ip netip.Addr) bool {
	if !IsVoter(s) {
		return false
	}
	if record.Loopback(s.GetAddress()) { // The servers of a dev cluster share 127.0.0.0/8.
		return ip.Is4() && ip.IsLoopback()
	}
	return slices.ContainsFunc(s.GetHostAddresses(), func(text string) bool {
		p, err := netip.ParsePrefix(text)
		return err == nil && ipam.CheckHost(p.Masked(), ip) == nil
	})
}

// candidates returns the sorted IDs of the live servers that are best suited to hold the console IP.
func candidates(st *catalog.State) []string {
	var active, draining, stopping []string
	ip := Of(st.Cluster)
	for id, s := range st.Servers.All() {
		switch {
		case !CanHold(s, ip) || !st.Leases.Has(id):
		case s.GetDrain().GetLeaving() || record.ServerStopping(s, st.Leases.Get(id)):
			stopping = append(stopping, id)
		case s.GetDrain() != nil:
			draining = append(draining, id)
		default:
			active = append(active, id)
		}
	}
	for _, ids := range [][]string{active, draining, stopping} {
		if len(ids) > 0 {
			slices.Sort(ids)
			return ids
		}
	}
	return nil
}

// Plan returns the server that should hold the console IP, and the problem to report. The address
// stays where it is if possible. If retry is true, a server that has reported a problem is replaced
// by the next candidate, and the problem remains until some server succeeds.
func Plan(st *catalog.State, retry bool) (serverID, problem string) {
	if !Of(st.Cluster).IsValid() {
		return "", ""
	}
	ids, status := candidates(st), st.Cluster.GetConsole()
	i := slices.Index(ids, status.GetServerId())
	switch {
	case len(ids) == 0:
		return "", "no live voter has an address in its subnet"
	case i < 0:
		return ids[0], ""
	case retry && status.GetIpProblem() != "":
		i = (i + 1) % len(ids)
	}
	return ids[i], status.GetIpProblem()
}

// Warnings returns the cluster warnings about the console IP.
func Warnings(c *argonv1.Cluster) []string {
	if problem := c.GetConsole().GetIpProblem(); problem != "" && Of(c).IsValid() {
		return []string{fmt.Sprintf("no server answers on console IP %s: %s", Of(c), problem)}
	}
	return nil
}
