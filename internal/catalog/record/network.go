package record

import (
	"net/netip"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// DefaultNetwork is the name of the network that machines join by default. It is created with the
// cluster if the first server supports networks. Removing it, or creating another network with this
// name, changes the default.
const DefaultNetwork = "default"

// Subnets returns a network's subnets, which were validated when it was created. A bridged network
// has none if Argon does not manage its addresses.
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
