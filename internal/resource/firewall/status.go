package firewall

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

func show(st *catalog.State, _ authz.Rights, r *catalogv1.FirewallRule, out *argonv1.FirewallRule) bool {
	v := &argonv1.FirewallRuleStatus{
		From: formatPeers(st, r, r.GetSpec().GetFrom()), To: formatPeers(st, r, r.GetSpec().GetTo()),
	}
	machines, others := record.Sides(r.GetSpec())
	in := resource.SortByName(st.MachinesIn(r.GetSpec().GetNetworkId()))
	for _, m := range in {
		if st.Owns(m) && record.MatchesPeers(machines, m) {
			v.Machines = append(v.Machines, m.GetMeta().GetName())
		}
	}
	if len(v.GetMachines()) == 0 {
		v.InactiveReasons = append(v.InactiveReasons, "it applies to no machine in the network")
	}
	if !slices.ContainsFunc(in, func(m *catalogv1.Machine) bool { return record.MatchesPeers(others, m) }) && len(others) > 0 {
		if outside := record.PeerSubnets(others...); len(outside) == 0 {
			v.InactiveReasons = append(v.InactiveReasons,
				"no machine in the network matches "+strings.Join(formatPeers(st, r, others), ", "))
		} else if why := unreachableSubnetsReason(st, r, outside); why != "" {
			v.InactiveReasons = append(v.InactiveReasons, why)
		}
	}
	if by := shadowedBy(st, r); by != nil {
		v.InactiveReasons = append(v.InactiveReasons, fmt.Sprintf("shadowed by rule %s, which is evaluated first", by.GetMeta().GetName()))
	}
	out.Status = v
	return true
}

// unreachableSubnetsReason explains why no traffic in a rule's network can involve the given
// subnets, or returns "" if some can.
func unreachableSubnetsReason(st *catalog.State, r *catalogv1.FirewallRule, outside []netip.Prefix) (why string) {
	n := st.Networks.Get(r.GetSpec().GetNetworkId())
	if n.GetSpec().GetOverlay() == nil {
		return "" // any address can reach a bridged network
	}
	hasFloatingIP := false // traffic through a floating IP may keep its source address
	for m := range st.MachinesIn(n.GetMeta().GetId()) {
		for range st.FloatingIPsOf(m.GetMeta().GetId()) {
			hasFloatingIP = true
		}
	}
	for _, p := range outside {
		own := func(subnet netip.Prefix) bool { return subnet.Overlaps(p) }
		other := overlayContaining(st, p)
		switch {
		case slices.ContainsFunc(record.Subnets(n), own):
			return ""
		case n.GetSpec().GetOverlay().GetIsolated():
			why = fmt.Sprintf("%s is outside the network, which is isolated", p)
		case other != nil && !hasFloatingIP:
			why = fmt.Sprintf("%s is in network %s: machines in different networks cannot reach each other", p, other.GetMeta().GetName())
		default:
			return ""
		}
	}
	return why
}

// overlayContaining returns the overlay network that contains the whole prefix, or nil if there is
// none.
func overlayContaining(st *catalog.State, p netip.Prefix) *catalogv1.Network {
	for n := range st.Networks.InProject() {
		around := func(subnet netip.Prefix) bool { return subnet.Bits() <= p.Bits() && subnet.Contains(p.Addr()) }
		if n.GetSpec().GetOverlay() != nil && slices.ContainsFunc(record.Subnets(n), around) {
			return n
		}
	}
	return nil
}

// formatPeers formats a firewall rule's sources or destinations in CLI syntax. A machine that has
// been removed appears without a name.
func formatPeers(st *catalog.State, r *catalogv1.FirewallRule, side []*argonv1.FirewallPeer) (list []string) {
	for _, p := range side {
		appID, instance, _ := record.ParsePendingInstance(p.GetMachineId())
		switch id := p.GetMachineId(); {
		case st.Apps.Has(appID) && st.Apps.Get(appID).GetMeta().GetProject() == r.GetMeta().GetProject():
			list = append(list, instance)
		case st.Machines.Has(id) && st.Machines.Get(id).GetMeta().GetProject() == r.GetMeta().GetProject():
			list = append(list, st.Machines.Get(id).GetMeta().GetName())
		case st.Machines.Has(id), st.Apps.Has(appID):
			list = append(list, "a machine of another project")
		case id != "":
			list = append(list, "a removed machine")
		case p.GetLabel() != "":
			list = append(list, "label:"+p.GetLabel())
		default:
			list = append(list, p.GetSubnet())
		}
	}
	return list
}

// shadowedBy returns a rule that is evaluated before r and matches all traffic that r matches, or
// nil if it finds none. It compares sources, destinations and ports only literally.
func shadowedBy(st *catalog.State, r *catalogv1.FirewallRule) *catalogv1.FirewallRule {
	s := r.GetSpec()
	for other := range st.RulesFor(s.GetNetworkId()) {
		o := other.GetSpec()
		wide, _ := record.Sides(o)
		narrow, _ := record.Sides(s)
		if o.GetPriority() < s.GetPriority() && CoversTraffic(o, s) && coversPeers(wide, narrow) {
			return other
		}
	}
	return nil
}

// CoversTraffic reports whether one rule matches all traffic that another matches, for a machine to which
// both apply. It compares peers and ports only literally.
func CoversTraffic(wide, narrow *argonv1.FirewallRuleSpec) bool {
	service := func(s *argonv1.FirewallRuleSpec) proto.Message {
		return &argonv1.FirewallRuleSpec{Protocol: s.GetProtocol(), Ports: s.GetPorts()}
	}
	_, widePeers := record.Sides(wide)
	_, narrowPeers := record.Sides(narrow)
	return wide.GetEgress() == narrow.GetEgress() && coversPeers(widePeers, narrowPeers) &&
		(proto.Size(service(wide)) == 0 || proto.Equal(service(wide), service(narrow)))
}

func coversPeers(wide, narrow []*argonv1.FirewallPeer) bool {
	uncovered := func(p *argonv1.FirewallPeer) bool { return !containsPeer(wide, p) }
	return len(wide) == 0 || len(narrow) > 0 && !slices.ContainsFunc(narrow, uncovered)
}

func containsPeer(list []*argonv1.FirewallPeer, p *argonv1.FirewallPeer) bool {
	return slices.ContainsFunc(list, func(other *argonv1.FirewallPeer) bool { return proto.Equal(other, p) })
}
