package networks

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// Firewall implements the operations on firewall rules.
type Firewall struct {
	Env *resource.Env
}

// CreateFirewallRule creates a rule. It returns once the rule is recorded, and servers then enforce
// it.
func (s Firewall) CreateFirewallRule(ctx context.Context, req *argonv1.CreateFirewallRuleRequest) (*argonv1.CreateFirewallRuleResponse, error) {
	if err := resource.CheckName("rule", req.GetName()); err != nil {
		return nil, err
	}
	view, err := s.write(ctx, req.GetName(), func(st *catalog.State, txn *catalog.Txn) (*argonv1.FirewallRule, error) {
		r, err := planRule(st, req)
		if err == nil {
			// Write the oldest server's record, so that this transaction conflicts with a
			// concurrent one that adds a server to the cluster; see planNetwork.
			txn.Create(r).Put(proto.CloneOf(resource.OldestServer(st)))
		}
		return r, err
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.CreateFirewallRuleResponse{Rule: view}, nil
}

// SetFirewallRule updates a rule. It returns once the change is recorded.
func (s Firewall) SetFirewallRule(ctx context.Context, req *argonv1.SetFirewallRuleRequest) (*argonv1.SetFirewallRuleResponse, error) {
	view, err := s.write(ctx, req.GetName(), func(st *catalog.State, txn *catalog.Txn) (*argonv1.FirewallRule, error) {
		old, err := ruleOf(st, req)
		if err != nil {
			return nil, err
		}
		r, err := alterRule(st, old, req)
		if err != nil || proto.Equal(old, r) {
			return r, err
		}
		s.Env.SetChangedBy(ctx, st, r.GetMeta())
		txn.Put(r)
		return r, nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetFirewallRuleResponse{Rule: view}, nil
}

// write calls plan to build a firewall rule, commits the rule, and returns it as the API presents
// it.
func (s Firewall) write(ctx context.Context, name string, plan func(*catalog.State, *catalog.Txn) (*argonv1.FirewallRule, error)) (*argonv1.FirewallRuleView, error) {
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		r, err := plan(st, txn)
		if err == nil && !txn.Empty() {
			// Write the network's record, so that this transaction conflicts with a concurrent one
			// that gives another rule the same priority or removes the network.
			txn.Put(proto.CloneOf(st.Networks.Get(r.GetSpec().GetNetworkId())))
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	r, err := ruleOf(st, resource.AnyRevision(name))
	return RuleView(st, r), err
}

func (s Firewall) ListFirewallRules(ctx context.Context, req *argonv1.ListFirewallRulesRequest) (*argonv1.ListFirewallRulesResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	if name := req.GetNetwork(); name != "" {
		if _, ok := resource.ByName(&st.Networks, name); !ok {
			return nil, resource.NotFound("network", name)
		}
	}
	list, next, err := resource.Page(req, resource.FromSlice(slices.Collect(st.Firewall.InProject()), func(r *argonv1.FirewallRule) string {
		return fmt.Sprintf("%s/%010d/%s", networkOf(st, r), r.GetSpec().GetPriority(), r.GetMeta().GetName())
	}), func(r *argonv1.FirewallRule) bool {
		return strings.HasPrefix(r.GetMeta().GetName(), req.GetNamePrefix()) && (req.GetNetwork() == "" || networkOf(st, r) == req.GetNetwork())
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.ListFirewallRulesResponse{Rules: resource.MapViews(st, list, RuleView), NextPageToken: next}, nil
}

func (s Firewall) GetFirewallRule(ctx context.Context, req *argonv1.GetFirewallRuleRequest) (*argonv1.GetFirewallRuleResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	r, err := ruleOf(st, resource.AnyRevision(req.GetName()))
	if err != nil {
		return nil, err
	}
	return &argonv1.GetFirewallRuleResponse{Rule: RuleView(st, r)}, nil
}

// RemoveFirewallRule deletes a rule. Servers then stop enforcing it.
func (s Firewall) RemoveFirewallRule(ctx context.Context, req *argonv1.RemoveFirewallRuleRequest) (*argonv1.RemoveFirewallRuleResponse, error) {
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		r, err := ruleOf(st, req)
		if err == nil {
			txn.Delete(r)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.RemoveFirewallRuleResponse{}, nil
}

// ruleOf returns the rule that a request names.
func ruleOf(st *catalog.State, req resource.RecordRequest) (*argonv1.FirewallRule, error) {
	r, ok := resource.ByName(&st.Firewall, req.GetName())
	if !ok {
		return nil, resource.Errorf(resource.ReasonNotFound, "%s does not exist", resource.Object{Kind: "rule", Name: req.GetName()}).
			Suggest(resource.Remedy(resource.ActionList, "rule", ""))
	}
	return r, resource.CheckRevision("rule", r.GetMeta(), req)
}

func networkOf(st *catalog.State, r *argonv1.FirewallRule) string {
	return cmp.Or(st.Networks.Get(r.GetSpec().GetNetworkId()).GetMeta().GetName(), r.GetSpec().GetNetworkId())
}

// RuleView returns the API view of a firewall rule.
func RuleView(st *catalog.State, r *argonv1.FirewallRule) *argonv1.FirewallRuleView {
	if r == nil {
		return nil
	}
	v := &argonv1.FirewallRuleView{
		Rule: r, Network: networkOf(st, r),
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
	if !slices.ContainsFunc(in, func(m *argonv1.Machine) bool { return record.MatchesPeers(others, m) }) && len(others) > 0 {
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
	return v
}

// unreachableSubnetsReason explains why no traffic in a rule's network can involve the given
// subnets, or returns "" if some can.
func unreachableSubnetsReason(st *catalog.State, r *argonv1.FirewallRule, outside []netip.Prefix) (why string) {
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
func overlayContaining(st *catalog.State, p netip.Prefix) *argonv1.Network {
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
func formatPeers(st *catalog.State, r *argonv1.FirewallRule, side []*argonv1.FirewallPeer) (list []string) {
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
func shadowedBy(st *catalog.State, r *argonv1.FirewallRule) *argonv1.FirewallRule {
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
