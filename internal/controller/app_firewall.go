package controller

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// rulesAwaiting returns updated copies of the firewall rules that name a new instance as pending. They
// must be committed with the instance, so that the instance never runs without them.
func rulesAwaiting(st *catalog.State, m *catalogv1.Machine) []proto.Message {
	pending := []string{pendingID(m)}
	if of := m.GetInstanceOf(); of.GetNumber() == 1 { // Earlier versions omitted a singleton's number.
		pending = append(pending, record.PendingInstance(of.GetAppId(), of.GetApp()))
	}
	return replacePeer(st, m, pending, m.GetMeta().GetId())
}

// rulesOutliving returns updated copies of the firewall rules that name an instance which is being deleted,
// so that the rules apply to the app's next instance of that number. It returns nil for a virtual machine.
func rulesOutliving(st *catalog.State, m *catalogv1.Machine) []proto.Message {
	if m.GetInstanceOf() == nil {
		return nil
	}
	return replacePeer(st, m, []string{m.GetMeta().GetId()}, pendingID(m))
}

// checkRulesCoverSurge returns an error if a firewall rule selects one of an app's instances by name or by
// address. A surge instance would stand in for that instance without the rule.
func checkRulesCoverSurge(st *catalog.State, app *catalogv1.App) error {
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		names := func(p *argonv1.FirewallPeer) bool { return p.GetMachineId() == m.GetMeta().GetId() }
		for _, id := range record.NetworksOf(m.GetSpec()) {
			for r := range st.RulesFor(id) {
				peers := record.Peers(r.GetSpec())
				subnets := record.PartialSubnets(st.Networks.Get(id), peers...)
				if slices.ContainsFunc(peers, names) || record.HasAddressIn(m.GetSpec(), subnets...) {
					return fmt.Errorf("a firewall rule selects %s by name or address: use a label instead",
						m.GetMeta().GetName())
				}
			}
		}
	}
	return nil
}

func pendingID(m *catalogv1.Machine) string {
	of := m.GetInstanceOf()
	return appplan.PendingID(of.GetAppId(), of.GetApp(), of.GetNumber())
}

// candidateRules returns the rules that can name an instance: the rules in its networks, and all rules of its
// project, because the instance may return to a network that it has left.
func candidateRules(st *catalog.State, m *catalogv1.Machine) []*catalogv1.FirewallRule {
	st = st.InProjectOf(m)
	rules := slices.Collect(st.Firewall.InProject())
	for _, id := range record.NetworksOf(m.GetSpec()) {
		for r := range st.RulesFor(id) {
			if !st.Owns(r) {
				rules = append(rules, r)
			}
		}
	}
	return rules
}

// replacePeer returns copies of the rules that name instance m by one of oldIDs, with newID in its place.
func replacePeer(st *catalog.State, m *catalogv1.Machine, oldIDs []string, newID string) (updated []proto.Message) {
	isOld := func(p *argonv1.FirewallPeer) bool { return slices.Contains(oldIDs, p.GetMachineId()) }
	for _, r := range candidateRules(st, m) {
		if !slices.ContainsFunc(record.Peers(r.GetSpec()), isOld) {
			continue
		}
		r = proto.CloneOf(r)
		for _, p := range record.Peers(r.GetSpec()) {
			if isOld(p) {
				p.Kind = record.MachinePeer(newID).GetKind()
			}
		}
		updated = append(updated, r)
	}
	return updated
}
