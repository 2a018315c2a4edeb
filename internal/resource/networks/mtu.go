package networks

import (
	"net/netip"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/resource"
)

// checkMTU rejects a custom MTU whose tunnelled packets would not fit on a server's link.
func checkMTU(st *catalog.State, n *catalogv1.Network) error {
	name, o := n.GetMeta().GetName(), n.GetSpec().GetOverlay()
	mtu := int(o.GetMtu())
	if mtu == 0 {
		return nil
	}
	for _, s := range resource.SortedRecords(&st.Servers) {
		address, _ := netip.ParseAddr(s.GetAddress())
		if link, overhead := int(s.GetLinkMtu()), layout.TunnelOverhead(o, address); link != 0 && !s.GetWitness() && mtu+overhead > link {
			return resource.Errorf(resource.ReasonUnsuitable,
				"network %s: MTU %d is too large: the link of server %s has MTU %d, and the tunnel adds %d bytes",
				name, mtu, s.GetMeta().GetName(), link, overhead)
		}
	}
	return nil
}

// checkNewMTU checks a change of an overlay's MTU. A guest learns the MTU only when it starts.
func checkNewMTU(st *catalog.State, n *catalogv1.Network) error {
	for m := range st.MachinesIn(n.GetMeta().GetId()) {
		if m.GetAssignment().GetServerId() != "" {
			return resource.Errorf(resource.ReasonRunning, "%s: cannot change the MTU while %s is running",
				networkObject(n), resource.Describe(st, record.Noun(m), m))
		}
	}
	return checkMTU(st, n)
}
