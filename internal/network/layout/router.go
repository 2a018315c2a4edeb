package layout

import (
	"net/netip"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Router is a BGP peer in an external network, to which servers announce their floating IPs.
type Router struct {
	IP netip.Addr
	// AS is the router's autonomous system number, and LocalAS is that of the servers.
	AS, LocalAS uint32
	// Password authenticates the session. It may be empty.
	Password string
	// Hops is the maximum number of IP hops to the router. Zero means that the router is directly
	// connected.
	Hops uint8
}

// Routers returns the BGP peers of the networks that a server is connected to, even if the server
// has no floating IP yet. BGP sessions are set up in advance because a session takes seconds to
// establish, and a machine may move to the server at any time.
func Routers(st *catalog.State, serverID string) (list []Router) {
	server := st.Servers.Get(serverID)
	for n := range st.Networks.Values() {
		if r := routerOf(n); r.IP.IsValid() && record.SupportsBridged(server, n.GetSpec().GetBridged()) {
			list = append(list, r)
		}
	}
	return list
}

func routerOf(n *catalogv1.Network) Router {
	peer := n.GetSpec().GetBridged().GetBgpPeer()
	ip, _ := netip.ParseAddr(peer.GetAddress()) // validated when the network was created
	return Router{IP: ip, AS: peer.GetAs(), LocalAS: peer.GetOwnAs(), Password: peer.GetPassword(), Hops: uint8(peer.GetHops())}
}
