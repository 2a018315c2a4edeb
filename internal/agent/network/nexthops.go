package network

import (
	"context"
	"net/netip"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/nexthop"
)

// pinInterval is how long a new server, a new route or a link that was down stays without pinned next hops.
const pinInterval = 30 * time.Second

// RunNextHops keeps the next hops that the cluster needs in the kernel's neighbour table until ctx is done. Otherwise a
// workload that fills the table would cut its server off, and then each server that it fails over to.
func (n *Reconciler) RunNextHops(ctx context.Context) error {
	var pins nexthop.Pins
	for failed := false; ; {
		if n.possible() {
			err := pins.Set(vitalDestinations(n.view.State(), n.Served()))
			if err != nil && !failed {
				n.log.Warn("failed to pin next hops in the neighbour table; retrying", "err", err)
			}
			failed = err != nil
		}
		if backoff.Sleep(ctx, pinInterval) != nil {
			return nil
		}
	}
}

// vitalDestinations returns the addresses that a server must always reach.
func vitalDestinations(st *catalog.State, served []layout.Network) (list []netip.Addr) {
	// The addresses for documentation (RFC 5737 and RFC 3849) stand for the default routes.
	addresses := []string{"127.0.0.1", "::1", "203.0.113.1", "2001:db8::1"}
	for s := range st.Servers.Values() {
		addresses = append(addresses, s.GetAddress(), s.GetDataAddress())
	}
	for _, address := range addresses {
		if ip, err := netip.ParseAddr(address); err == nil {
			list = append(list, ip)
		}
	}
	for _, network := range served {
		for _, peer := range network.Peers {
			list = append(list, peer.Inner)
		}
	}
	return list
}
