package networks

import (
	"net/netip"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/resource"
)

// The range of an overlay's MTU. IPv6 needs at least 1280 bytes.
const minMTU, maxMTU = 1280, 9000

// checkMTU rejects a custom MTU whose tunnelled packets would not fit on a server's link.
func checkMTU(st *catalog.State, name string, o *argonv1.Overlay) error {
	mtu := int(o.GetMtu())
	if mtu == 0 {
		return nil
	}
	if mtu < minMTU || mtu > maxMTU {
		return resource.Invalidf("network %s: invalid MTU %d (want %d-%d)", name, mtu, minMTU, maxMTU)
	}
	for _, s := range resource.SortedRecords(&st.Servers) {
		address, _ := netip.ParseAddr(s.GetAddress())
		if link, overhead := int(s.GetLinkMtu()), layout.TunnelOverhead(o, address); link != 0 && !s.GetWitness() && mtu+overhead > link {
			return resource.Errorf(resource.ReasonUnsuitable, "network %s: MTU %d is too large: the link of server %s has MTU %d, and the tunnel adds %d bytes", name, mtu, s.GetMeta().GetName(), link, overhead)
		}
	}
	return nil
}

// setMTU changes the MTU of an overlay. A guest learns the MTU only when it starts.
func setMTU(st *catalog.State, n *argonv1.Network, mtu uint32) error {
	name, overlay := n.GetMeta().GetName(), n.GetSpec().GetOverlay()
	if overlay == nil {
		return resource.Invalidf("network %s: a bridged network has the MTU of its bridge", name)
	}
	for m := range st.MachinesIn(n.GetMeta().GetId()) {
		if m.GetAssignment().GetServerId() != "" && mtu != overlay.GetMtu() {
			return resource.Errorf(resource.ReasonRunning, "network %s: cannot change the MTU while %s is running", name, resource.Describe(st, record.Noun(m), m))
		}
	}
	overlay.Mtu = mtu
	return checkMTU(st, name, overlay)
}
