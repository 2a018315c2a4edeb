package layout

import (
	"net/netip"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Router is one of a network outside. Servers tell it by BGP which addresses they answer for.
type Router struct {
	IP netip.Addr
	// AS is the number of its autonomous system, and Own that of the servers'.
	AS, Own uint32
	// Password signs what is said in the session; empty: nothing does.
	Password string
	// Hops is how far away it may be; 0: it is in that network.
	Hops uint8
}

// Routers are those that a server tells, as it has a way to their networks. It may answer for
// nothing yet: a session takes seconds to begin, and a machine may come at any time.
func Routers(st *catalog.State, serverID string) (list []Router) {
	server := st.Servers.Get(serverID)
	for n := range st.Networks.Values() {
		if r := routerOf(n); r.IP.IsValid() && record.Leads(server, n.GetSpec().GetBridged()) {
			list = append(list, r)
		}
	}
	return list
}

func routerOf(n *argonv1.Network) Router {
	peer := n.GetSpec().GetBridged().GetBgpPeer()
	ip, _ := netip.ParseAddr(peer.GetAddress()) // checked when the network was made
	return Router{IP: ip, AS: peer.GetAs(), Own: peer.GetOwnAs(), Password: peer.GetPassword(), Hops: uint8(peer.GetHops())}
}
