package networks

import (
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file contains the pure functions that validate firewall rules.

const (
	maxPriority = 1_000_000
	// priorityStep is the spacing of automatically assigned priorities, which leaves gaps for
	// inserting rules.
	priorityStep = 10
	maxRulePeers = 64
	maxRanges    = 32
)

func planRule(st *catalog.State, req *argonv1.CreateFirewallRuleRequest) (*argonv1.FirewallRule, error) {
	is := resource.Object{Kind: "rule", Name: req.GetName()}
	if _, ok := resource.ByName(&st.Firewall, req.GetName()); ok {
		return nil, resource.Errorf(resource.ReasonExists, "%s already exists: choose another name", is)
	}
	spec := proto.CloneOf(req.GetSpec())
	if spec.GetNetworkId() == "" {
		return nil, resource.Invalidf("%s: a network is required", is)
	}
	n, ok := resource.ByNameOrID(st, &st.Networks, spec.GetNetworkId())
	if !ok {
		return nil, resource.NotFound("network", spec.GetNetworkId())
	}
	spec.NetworkId = n.GetMeta().GetId()
	if spec.GetPriority() == 0 {
		for r := range st.RulesFor(spec.GetNetworkId()) {
			spec.Priority = max(spec.GetPriority(), r.GetSpec().GetPriority())
		}
		spec.Priority = (spec.GetPriority()/priorityStep + 1) * priorityStep
	}
	r := &argonv1.FirewallRule{Meta: st.NewMeta(req.GetName()), Spec: spec}
	return r, checkRule(st, r, nil)
}

// alterRule returns a copy of a rule with the requested changes.
func alterRule(st *catalog.State, old *argonv1.FirewallRule, req *argonv1.SetFirewallRuleRequest) (*argonv1.FirewallRule, error) {
	is := resource.Object{Kind: "rule", Name: req.GetName()}
	r := proto.CloneOf(old)
	paths := req.GetUpdateMask().GetPaths()
	if req.UpdateMask == nil {
		paths = schema.PopulatedPaths(req.GetSpec().ProtoReflect(), "")
	}
	for _, path := range paths {
		if path == "network_id" {
			return nil, resource.Invalidf("%s: the network cannot be changed: create a new rule in the other network", is)
		}
		if err := schema.SetField(r.GetSpec().ProtoReflect(), proto.CloneOf(req.GetSpec()).ProtoReflect(), path); err != nil {
			return nil, resource.Invalidf("%s: %w", is, err)
		}
	}
	return r, checkRule(st, r, old.GetSpec())
}

// checkRule validates a rule and replaces machine names in it with IDs. old is the rule's previous
// spec.
func checkRule(st *catalog.State, r *argonv1.FirewallRule, old *argonv1.FirewallRuleSpec) error {
	is, s := resource.Object{Kind: "rule", Name: r.GetMeta().GetName()}, r.GetSpec()
	switch {
	case s.GetAction() == argonv1.FirewallAction_FIREWALL_ACTION_UNSPECIFIED || !resource.IsKnownEnum(s.GetAction()):
		return resource.Invalidf("%s: an action is required (allow or deny)", is)
	case !resource.IsKnownEnum(s.GetProtocol()):
		return resource.Invalidf("%s: invalid protocol (want tcp, udp or icmp)", is)
	case s.GetProtocol() == argonv1.FirewallProtocol_FIREWALL_PROTOCOL_ICMP && len(s.GetPorts()) > 0:
		return resource.Invalidf("%s: ICMP has no ports", is)
	case s.GetPriority() < 1 || s.GetPriority() > maxPriority:
		return resource.Invalidf("%s: invalid priority %d (want 1-%d)", is, s.GetPriority(), maxPriority)
	case len(s.GetFrom()) > maxRulePeers || len(s.GetTo()) > maxRulePeers:
		return resource.Invalidf("%s: more than %d sources or destinations: use a label to group machines", is, maxRulePeers)
	case len(s.GetPorts()) > maxRanges:
		return resource.Invalidf("%s: too many port ranges: %d (limit %d)", is, len(s.GetPorts()), maxRanges)
	}
	for _, p := range s.GetPorts() {
		if p.GetFirst() < 1 || p.GetFirst() > 65535 || p.GetLast() > 65535 || p.GetLast() != 0 && p.GetLast() < p.GetFirst() {
			return resource.Invalidf("%s: invalid port range %d-%d (want 1-65535, lower port first)", is, p.GetFirst(), max(p.GetFirst(), p.GetLast()))
		}
	}
	for other := range st.RulesFor(s.GetNetworkId()) {
		if other.GetSpec().GetPriority() == s.GetPriority() && other.GetMeta().GetId() != r.GetMeta().GetId() {
			return resource.Errorf(resource.ReasonInUse, "%s: rule %s has priority %d: choose another priority", is, other.GetMeta().GetName(), s.GetPriority())
		}
	}
	return checkSides(st, r, old)
}

// checkSides validates a firewall rule's sources and destinations. It skips the entries that the
// old rule already had, because such an entry may refer to an object that has since been removed.
func checkSides(st *catalog.State, r *argonv1.FirewallRule, old *argonv1.FirewallRuleSpec) error {
	is, n := resource.Object{Kind: "rule", Name: r.GetMeta().GetName()}, st.Networks.Get(r.GetSpec().GetNetworkId())
	machines, others := record.Sides(r.GetSpec())
	for _, p := range machines {
		if p.GetSubnet() != "" {
			return resource.Invalidf("%s: subnet %s is not allowed as the target of the rule: select machines of network %s by name or label (the target is the destination, or with --out the source)", is, p.GetSubnet(), n.GetMeta().GetName())
		}
	}
	for _, p := range others {
		if p.GetSubnet() == "" && len(record.Subnets(n)) == 0 {
			return resource.Invalidf("%s: sources and destinations must be given as addresses: Argon does not know the addresses in network %s, which has no subnet", is, n.GetMeta().GetName())
		}
	}
	before := record.Peers(old)
	for _, p := range slices.Concat(machines, others) {
		if containsPeer(before, p) {
			continue
		}
		if err := checkFirewallPeer(st, is, n, p); err != nil {
			return err
		}
	}
	return nil
}

// checkFirewallPeer validates a peer and converts it to the canonical form stored in the catalog.
func checkFirewallPeer(st *catalog.State, is resource.Object, n *argonv1.Network, p *argonv1.FirewallPeer) error {
	switch kind := p.GetKind().(type) {
	case *argonv1.FirewallPeer_MachineId:
		m, ok := resource.ByNameOrID(st, &st.Machines, kind.MachineId)
		if !ok {
			return unknownPeer(st, is, kind.MachineId)
		}
		if !slices.ContainsFunc(m.GetSpec().GetNetworks(), func(i *argonv1.NetworkInterface) bool { return i.GetNetworkId() == n.GetMeta().GetId() }) {
			return resource.Errorf(resource.ReasonUnsuitable, "%s: %s %s is not in network %s", is, record.Noun(m), m.GetMeta().GetName(), n.GetMeta().GetName())
		}
		kind.MachineId = m.GetMeta().GetId()
	case *argonv1.FirewallPeer_Label:
		if key, _, ok := strings.Cut(kind.Label, "="); !ok || key == "" || len(kind.Label) > 1024 {
			return resource.Invalidf("%s: invalid label %.50q (want label:KEY=VALUE)", is, kind.Label)
		}
	case *argonv1.FirewallPeer_Subnet:
		subnet, err := netip.ParsePrefix(kind.Subnet)
		if a, failed := netip.ParseAddr(kind.Subnet); failed == nil {
			subnet, err = netip.PrefixFrom(a.Unmap().WithZone(""), a.Unmap().BitLen()), nil
		}
		switch {
		case err != nil || subnet.Addr().Is4In6():
			return resource.Invalidf("%s: %.50q is neither an address nor a subnet such as 192.0.2.0/24", is, kind.Subnet)
		case subnet != subnet.Masked():
			return resource.Invalidf("%s: subnet %s has host bits set: its network address is %s, so use %s", is, subnet, subnet.Masked().Addr(), subnet.Masked())
		}
		kind.Subnet = subnet.String()
	default:
		return resource.Invalidf("%s: a source or destination must be a machine, a label or a subnet", is)
	}
	return nil
}

// unknownPeer returns the error for a peer that names no machine or instance. If it names an app,
// the error says how to select the app's instances.
func unknownPeer(st *catalog.State, is resource.Object, name string) error {
	if _, ok := resource.ByName(&st.Apps, name); !ok {
		return resource.NotFound("machine", name)
	}
	return resource.Invalidf("%s: %s is an app, and rules select its instances by label: give the app a label such as app=%[2]s, and write label:app=%[2]s", is, name)
}
