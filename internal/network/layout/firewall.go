package layout

import (
	"cmp"
	"net/netip"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Rule is a firewall rule for a network, with its selectors resolved to the current machines.
type Rule struct {
	Name string
	// Out is true for an egress rule, and false for an ingress rule.
	Out, Allow bool
	// Taps holds the devices of the machines on this server that the rule applies to. Addresses
	// holds the addresses of every machine that the rule applies to, on any server.
	Taps      []string
	Addresses []netip.Addr
	// Peers holds the remote addresses. If Anyone is true, the rule matches any peer.
	Anyone bool
	Peers  []netip.Prefix
	// Protocols holds IP protocol numbers. Empty means any protocol.
	Protocols []byte
	// Ports holds the destination ports. Empty means any port.
	Ports []Ports
}

// Ports is an inclusive port range.
type Ports struct{ First, Last uint16 }

// IP protocol numbers.
const (
	icmp   = 1
	tcp    = 6
	udp    = 17
	icmpv6 = 58
)

// rules returns a network's rules in evaluation order.
func rules(st *catalog.State, serverID, networkID string) (list []Rule) {
	for _, r := range sortedRules(st, networkID) {
		list = append(list, rule(st, serverID, r))
	}
	return list
}

func sortedRules(st *catalog.State, networkID string) []*catalogv1.FirewallRule {
	return slices.SortedFunc(st.RulesFor(networkID), func(a, b *catalogv1.FirewallRule) int {
		return cmp.Or(cmp.Compare(a.GetSpec().GetPriority(), b.GetSpec().GetPriority()),
			cmp.Compare(a.GetMeta().GetId(), b.GetMeta().GetId()))
	})
}

func rule(st *catalog.State, serverID string, r *catalogv1.FirewallRule) Rule {
	s := r.GetSpec()
	_, others := record.Sides(s)
	is := Rule{
		Name: r.GetMeta().GetName(),
		// An unknown action from a newer version is treated as deny.
		Out: s.GetEgress(), Allow: s.GetAction() == argonv1.FirewallAction_FIREWALL_ACTION_ALLOW,
		Anyone: len(others) == 0, Peers: record.PeerSubnets(others...), Protocols: protocols(s),
	}
	for _, p := range s.GetPorts() {
		is.Ports = append(is.Ports, Ports{uint16(p.GetFirst()), uint16(max(p.GetFirst(), p.GetLast()))})
	}
	for m := range st.MachinesIn(s.GetNetworkId()) {
		is.addMachine(s, serverID, m)
	}
	return is
}

// addMachine adds a machine to the firewall rule if the rule's selectors match the machine. The
// machine can match in two roles: as a machine that the rule applies to, or as a remote peer.
func (r *Rule) addMachine(s *argonv1.FirewallRuleSpec, serverID string, m *catalogv1.Machine) {
	machines, others := record.Sides(s)
	about, peer := record.MatchesPeers(machines, m), len(others) > 0 && record.MatchesPeers(others, m)
	if !about && !peer {
		return
	}
	for _, i := range interfaces(m, s.GetNetworkId()) {
		has := addresses(i)
		if about {
			r.Addresses = append(r.Addresses, has...)
		}
		if about && onServer(m, serverID) {
			r.Taps = append(r.Taps, TapName(m.GetMeta().GetId(), i.GetMac()))
		}
		for _, a := range has {
			if peer {
				r.Peers = append(r.Peers, netip.PrefixFrom(a, a.BitLen()))
			}
		}
	}
}

func protocols(s *argonv1.FirewallRuleSpec) []byte {
	switch s.GetProtocol() {
	case argonv1.FirewallProtocol_FIREWALL_PROTOCOL_TCP:
		return []byte{tcp}
	case argonv1.FirewallProtocol_FIREWALL_PROTOCOL_UDP:
		return []byte{udp}
	case argonv1.FirewallProtocol_FIREWALL_PROTOCOL_ICMP:
		return []byte{icmp, icmpv6}
	}
	if len(s.GetPorts()) > 0 {
		return []byte{tcp, udp}
	}
	return nil
}
