package record

import (
	"net/netip"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Sides returns the two peer lists of a firewall rule. The first list selects the machines that the
// rule applies to, within the rule's network. The second list selects the other end of the traffic.
func Sides(s *argonv1.FirewallRuleSpec) (machines, others []*argonv1.FirewallPeer) {
	if s.GetEgress() {
		return s.GetFrom(), s.GetTo()
	}
	return s.GetTo(), s.GetFrom()
}

// MatchesPeers reports whether a machine matches a firewall rule's list of sources or destinations.
// An empty list matches every machine.
func MatchesPeers(side []*argonv1.FirewallPeer, m *catalogv1.Machine) bool {
	return len(side) == 0 || slices.ContainsFunc(side, func(p *argonv1.FirewallPeer) bool {
		if p.GetLabel() == "" {
			return p.GetMachineId() != "" && p.GetMachineId() == m.GetMeta().GetId()
		}
		key, value, _ := strings.Cut(p.GetLabel(), "=")
		has, ok := m.GetMeta().GetLabels()[key]
		return ok && has == value
	})
}

// PeerSubnets returns the subnets in a firewall rule's list of sources or destinations. The subnets
// were validated when the rule was created.
func PeerSubnets(side ...*argonv1.FirewallPeer) (list []netip.Prefix) {
	for _, p := range side {
		if subnet, err := netip.ParsePrefix(p.GetSubnet()); err == nil {
			list = append(list, subnet)
		}
	}
	return list
}

// PartialSubnets returns the subnets among peers that cover some, but not all, of one of the network's
// subnets. They select machines by address, so they may not match a machine's clone or replacement.
func PartialSubnets(n *catalogv1.Network, peers ...*argonv1.FirewallPeer) []netip.Prefix {
	return slices.DeleteFunc(PeerSubnets(peers...), func(peer netip.Prefix) bool {
		return !slices.ContainsFunc(Subnets(n), func(whole netip.Prefix) bool {
			return whole.Overlaps(peer) && whole.Bits() < peer.Bits()
		})
	})
}

// HasAddressIn reports whether one of the NICs in a spec has an address in one of the subnets.
func HasAddressIn(spec *argonv1.MachineSpec, subnets ...netip.Prefix) bool {
	for _, nic := range spec.GetNetworks() {
		for _, text := range nic.GetAddresses() {
			address, _ := netip.ParseAddr(text) // No subnet contains an invalid address.
			if slices.ContainsFunc(subnets, func(subnet netip.Prefix) bool { return subnet.Contains(address) }) {
				return true
			}
		}
	}
	return false
}

// PendingInstance returns the value that a firewall rule holds in place of the ID of an instance that does
// not exist. The controller updates the rule in the transactions that create and delete the instance.
func PendingInstance(appID, instance string) string { return appID + "/" + instance }

// ParsePendingInstance is the inverse of PendingInstance. For a machine's ID, ok is false.
func ParsePendingInstance(id string) (appID, instance string, ok bool) { return strings.Cut(id, "/") }

// MachinePeer returns a peer that selects one machine.
func MachinePeer(id string) *argonv1.FirewallPeer {
	return &argonv1.FirewallPeer{Kind: &argonv1.FirewallPeer_MachineId{MachineId: id}}
}

// Peers returns the sources and the destinations of a firewall rule.
func Peers(s *argonv1.FirewallRuleSpec) []*argonv1.FirewallPeer {
	return slices.Concat(s.GetFrom(), s.GetTo())
}

// Denies reports whether a firewall rule denies traffic. An unknown action counts as deny.
func Denies(s *argonv1.FirewallRuleSpec) bool {
	return s.GetAction() != argonv1.FirewallAction_FIREWALL_ACTION_ALLOW
}

// HasNIC reports whether a spec has a NIC in a network.
func HasNIC(s *argonv1.MachineSpec, networkID string) bool {
	return slices.ContainsFunc(s.GetNetworks(), func(nic *argonv1.NetworkInterface) bool {
		return nic.GetNetworkId() == networkID
	})
}

// NetworksOf returns the IDs of the networks in which a spec has a NIC.
func NetworksOf(s *argonv1.MachineSpec) (ids []string) {
	for _, nic := range s.GetNetworks() {
		if id := nic.GetNetworkId(); id != "" && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}
