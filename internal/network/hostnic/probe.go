package hostnic

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/network/netdump"
)

// This file checks that a server still has connectivity after a network change. It probes the peers
// that responded before the change.

const (
	// maxProbes is the maximum number of peers that are probed after a change. maxCandidates is the
	// maximum number of servers that are tried beforehand to find responsive peers.
	maxProbes, maxCandidates = 3, 10
	// probeTimeout bounds a single probe.
	probeTimeout = 300 * time.Millisecond
	// timeout bounds the wait for any peer to respond. It is shorter than the time after which a
	// disconnected server's machines are fenced.
	timeout = 2 * time.Second
)

// findProbes returns one connectivity probe for each of the given servers that currently responds.
// If no server responds, findProbes falls back to the host's routers, and returns one probe for
// each router that responds. An empty result means that the host has no connectivity that a change
// could break.
func (k kernel) findProbes(ctx context.Context, servers []string, h Host) (list []func(context.Context) bool) {
	for _, at := range servers[:min(len(servers), maxCandidates)] {
		answers := func(ctx context.Context) bool { return connects(ctx, at) }
		if len(list) < maxProbes && answers(ctx) {
			list = append(list, answers)
		}
	}
	if len(list) > 0 {
		return list
	}
	for _, r := range append(h.Configs[OnNIC].Routes, h.Configs[OnBridge].Routes...) {
		answers := func(ctx context.Context) bool { return k.resolves(ctx, r.Gw) }
		if r.Gw.To4() != nil && answers(ctx) {
			list = append(list, answers)
		}
	}
	return list
}

// anyProbeSucceeds reports whether a probe succeeds in time, or the list is empty.
func anyProbeSucceeds(ctx context.Context, list []func(context.Context) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for len(list) > 0 {
		for _, answers := range list {
			if answers(ctx) {
				return true
			}
		}
		if backoff.Sleep(ctx, probeTimeout/10) != nil { // a refused connection fails immediately
			return false
		}
	}
	return true
}

// connects reports whether a TCP connection to the given address succeeds.
func connects(ctx context.Context, at string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", at)
	if err == nil {
		_ = conn.Close()
	}
	return err == nil
}

// resolves reports whether a router answers ARP on the device that currently routes to it.
func (k kernel) resolves(ctx context.Context, router net.IP) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "udp", net.JoinHostPort(router.String(), "9")) // discard (RFC 863)
	if err != nil {
		return false
	}
	defer conn.Close()
	for {
		_, _ = conn.Write([]byte{0}) // triggers ARP resolution
		if k.hasNeighbour(router) {
			return true
		}
		if backoff.Sleep(ctx, probeTimeout/10) != nil {
			return false
		}
	}
}

// hasNeighbour reports whether the kernel has a router's MAC address on the device that routes to
// it.
func (k kernel) hasNeighbour(router net.IP) bool {
	routes, err := k.handle.RouteGet(router)
	if err != nil || len(routes) == 0 {
		return false
	}
	list, err := netdump.Retry(func() ([]netlink.Neigh, error) { return k.handle.NeighList(routes[0].LinkIndex, netlink.FAMILY_V4) })
	if err != nil {
		return false
	}
	const known = netlink.NUD_REACHABLE | netlink.NUD_STALE | netlink.NUD_DELAY | netlink.NUD_PERMANENT
	return slices.ContainsFunc(list, func(n netlink.Neigh) bool { return n.IP.Equal(router) && n.State&known != 0 })
}
