package record

import (
	"net/netip"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// DefaultNetwork is the name of the network that machines join by default. It is created with the
// cluster if the first server supports networks. Removing it, or creating another network with this
// name, changes the default.
const DefaultNetwork = "default"

// Subnets returns a network's subnets, which were validated when it was created. A bridged network
// has none if Argon does not manage its addresses.
func Subnets(n *catalogv1.Network) (list []netip.Prefix) {
	for _, text := range slices.Concat(n.GetSpec().GetOverlay().GetSubnets(), n.GetSpec().GetBridged().GetSubnets()) {
		if p, err := netip.ParsePrefix(text); err == nil {
			list = append(list, p)
		}
	}
	return list
}

// InNetwork reports whether a machine is in any network.
func InNetwork(m *catalogv1.Machine) bool {
	return slices.ContainsFunc(m.GetSpec().GetNetworks(), func(i *argonv1.NetworkInterface) bool { return i.GetNetworkId() != "" })
}

// HasExtraAddresses reports whether a NIC may use addresses besides its assigned ones.
func HasExtraAddresses(nic *argonv1.NetworkInterface) bool {
	return nic.GetNoAntiSpoofing() || len(nic.GetAllowedIps())+len(nic.GetAllowedMacs()) > 0
}

// AllowedIPs returns the valid entries of a NIC's allowed_ips.
func AllowedIPs(nic *argonv1.NetworkInterface) (list []netip.Prefix) {
	for _, text := range nic.GetAllowedIps() {
		if p, ok := ParseAllowedIP(text); ok {
			list = append(list, p)
		}
	}
	return list
}

// ParseAllowedIP parses a unicast address, or a subnet without host bits.
func ParseAllowedIP(text string) (p netip.Prefix, ok bool) {
	if a, err := netip.ParseAddr(text); err == nil {
		p, ok = netip.PrefixFrom(a, a.BitLen()), a.Zone() == "" && a.IsGlobalUnicast()
	} else if p, err = netip.ParsePrefix(text); err == nil {
		ok = p == p.Masked()
	}
	return p, ok && !p.Addr().Is4In6()
}

// MaxPorts is the maximum number of published ports per workload. Each port needs a socket on every
// address of every server.
const MaxPorts = 1024

// PortAddress returns the address that a published port is bound to. The zero value means every
// address.
func PortAddress(p *argonv1.PublishedPort) netip.Addr {
	a, _ := netip.ParseAddr(p.GetAddress()) // validated when the port was published
	return a.Unmap()
}

// InOverlay reports whether a network is an overlay whose subnets contain an address.
func InOverlay(n *catalogv1.Network, a netip.Addr) bool {
	return n.GetSpec().GetBridged() == nil && slices.ContainsFunc(Subnets(n), func(subnet netip.Prefix) bool { return subnet.Contains(a) })
}
