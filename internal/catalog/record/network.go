package record

import (
	"net/netip"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// DefaultNetwork is the name of the network that machines are in if nothing else is said. A
// cluster is made with one, where its first server can have networks. Whoever removes it, or
// makes another of that name, changes what that means.
const DefaultNetwork = "default"

// Subnets are a network's, which were checked when it was made; a network outside has none
// where Argon gives no addresses.
func Subnets(n *argonv1.Network) (list []netip.Prefix) {
	for _, text := range slices.Concat(n.GetSpec().GetOverlay().GetSubnets(), n.GetSpec().GetBridged().GetSubnets()) {
		if p, err := netip.ParsePrefix(text); err == nil {
			list = append(list, p)
		}
	}
	return list
}

// InNetwork reports whether a machine is in any network.
func InNetwork(m *argonv1.Machine) bool {
	return slices.ContainsFunc(m.GetSpec().GetNetworks(), func(i *argonv1.NetworkInterface) bool { return i.GetNetworkId() != "" })
}
