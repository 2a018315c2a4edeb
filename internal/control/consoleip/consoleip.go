// Package consoleip assigns the console IP, the floating IP of the API and the web console, to a
// voter (docs/decisions/0096). Package frontend answers for the address on that server.
package consoleip

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"time"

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

// ChallengePort returns the TCP port for ACME HTTP-01 challenges, or 0 if ACME is disabled.
func ChallengePort(set *argonv1.Settings) uint32 {
	if set.GetAcmeDirectory() == "" {
		return 0
	}
	return cmp.Or(set.GetAcmeHttpPort(), 80)
}

// IsVoter reports whether a server is a voter and is meant to remain one. Such a server may see
// passwords, and has the whole catalog.
func IsVoter(s *argonv1.Server) bool {
	return record.HasRole(s, record.RoleVote) && s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER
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

// plan returns the server that should hold the console IP, and the problem to report. The address
// stays where it is if possible. If retry is true, a server that has reported a problem is replaced
// by the next candidate, and the problem remains until some server succeeds.
func plan(st *catalog.State, retry bool) (serverID, problem string) {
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

const (
	// failureTimeout is how long a newly assigned server may fail before the next one is tried.
	failureTimeout = 10 * time.Second
	writeTimeout   = 2 * time.Second
)

// Leader keeps the console IP assigned. All fields are required.
type Leader struct {
	Store *catalog.Store
	View  *catalog.View
	Now   func() time.Time
	Log   *slog.Logger
}

// Run runs on the cluster's leader until ctx is done.
func (l Leader) Run(ctx context.Context) error {
	assigned := l.Now()
	for {
		changed := l.View.ChangedAmong(catalog.KindCluster, catalog.KindServer, catalog.KindLease)
		st := l.View.State()
		id, problem := plan(st, l.Now().Sub(assigned) > failureTimeout)
		outdated := id != st.Cluster.GetConsole().GetServerId() || problem != st.Cluster.GetConsole().GetIpProblem()
		if outdated {
			assigned = l.Now()
			if err := Record(ctx, l.Store, l.View, st.Cluster, id, problem); err != nil && ctx.Err() == nil {
				l.Log.Warn("failed to assign console IP; retrying", "err", err)
			}
		}
		var retry <-chan time.Time
		if outdated || problem != "" {
			retry = time.After(time.Second)
		}
		select {
		case <-changed:
		case <-retry:
		case <-ctx.Done():
			return nil
		}
	}
}

// Record writes the console IP's server and problem to the catalog. It has no effect if the address
// or its server is no longer the one in seen.
func Record(ctx context.Context, store *catalog.Store, view *catalog.View, seen *argonv1.Cluster, serverID, problem string) error {
	ctx, cancel := view.WithTimeout(ctx, writeTimeout)
	defer cancel()
	_, err := store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if Of(c) == Of(seen) && c.GetConsole().GetServerId() == seen.GetConsole().GetServerId() {
			c.Console = cmp.Or(c.Console, &argonv1.ConsoleStatus{})
			c.Console.ServerId, c.Console.IpProblem = serverID, problem
		}
	})
	return err
}

// Warnings returns the cluster warnings about the console IP.
func Warnings(c *argonv1.Cluster) []string {
	if problem := c.GetConsole().GetIpProblem(); problem != "" && Of(c).IsValid() {
		return []string{fmt.Sprintf("no server answers on console IP %s: %s", Of(c), problem)}
	}
	return nil
}
