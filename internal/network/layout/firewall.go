package layout

import (
	"cmp"
	"net/netip"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Rule is one of the firewall's rules for the machines in a network, with those whom it names
// now.
type Rule struct {
	Name string
	// Out: it is about what they send, and otherwise about what they are sent.
	Out, Allow bool
	// Taps are the devices here of the machines that it is about. Addresses are those of all
	// of them, on whichever server they are.
	Taps      []string
	Addresses []netip.Addr
	// Peers are whom they talk to; Anyone: it does not matter whom.
	Anyone bool
	Peers  []netip.Prefix
	// Protocols are IP's numbers of them; none: all.
	Protocols []byte
	// Ports are the receiver's; none: all.
	Ports []Ports
}

// Ports are some in a row.
type Ports struct{ First, Last uint16 }

// IP's numbers of protocols.
const (
	icmp   = 1
	tcp    = 6
	udp    = 17
	icmpv6 = 58
)

// rules are those for a network, in the order in which they are asked.
func rules(st *catalog.State, serverID, networkID string) (list []Rule) {
	for _, r := range inOrder(st, networkID) {
		list = append(list, rule(st, serverID, r))
	}
	return list
}

func inOrder(st *catalog.State, networkID string) []*argonv1.FirewallRule {
	return slices.SortedFunc(st.RulesFor(networkID), func(a, b *argonv1.FirewallRule) int {
		return cmp.Or(cmp.Compare(a.GetSpec().GetPriority(), b.GetSpec().GetPriority()), cmp.Compare(a.GetMeta().GetId(), b.GetMeta().GetId()))
	})
}

func rule(st *catalog.State, serverID string, r *argonv1.FirewallRule) Rule {
	s := r.GetSpec()
	_, others := record.Sides(s)
	is := Rule{
		Name: r.GetMeta().GetName(),
		// What a newer argon may say beside allow and deny does not open anything.
		Out: s.GetEgress(), Allow: s.GetAction() == argonv1.FirewallAction_FIREWALL_ACTION_ALLOW,
		Anyone: len(others) == 0, Peers: record.Outside(others), Protocols: protocols(s),
	}
	for _, p := range s.GetPorts() {
		is.Ports = append(is.Ports, Ports{uint16(p.GetFirst()), uint16(max(p.GetFirst(), p.GetLast()))})
	}
	for m := range st.MachinesIn(s.GetNetworkId()) {
		is.count(s, serverID, m)
	}
	return is
}

// count adds a machine to those whom a rule names, if it is one of them.
func (r *Rule) count(s *argonv1.FirewallRuleSpec, serverID string, m *argonv1.Machine) {
	machines, others := record.Sides(s)
	about, peer := record.Among(machines, m), len(others) > 0 && record.Among(others, m)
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
