// Package firewall checks firewall rules, reports whether they have an effect, and extends them to clones and restored
// workloads. Package network/filter enforces them.
package firewall

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// priorityStep is the spacing of automatically assigned priorities, which leaves gaps for inserting rules.
const priorityStep = 10

// Kind returns the rules of firewall rules.
func Kind() standard.Kind {
	return standard.Rules[*catalogv1.FirewallRule, *argonv1.FirewallRule]{
		Check: checkNamesNoApp, Default: setDefaults, Validate: validate, Plan: plan, Show: show, Warn: warn,
	}
}

func object(r *catalogv1.FirewallRule) resource.Object {
	return resource.Object{Kind: catalog.KindFirewallRule, Name: r.GetMeta().GetName()}
}

// checkNamesNoApp rejects a peer that names an app, with advice on selecting its instances.
func checkNamesNoApp(_ context.Context, w standard.Write, old, r *catalogv1.FirewallRule) error {
	for _, p := range record.Peers(r.GetSpec()) {
		name := p.GetMachineId()
		hasName := func(ref schema.Reference) bool { return w.State.TargetName(ref) == name }
		if slices.ContainsFunc(schema.References(old), hasName) {
			continue // The instance of a singleton has the name of its app.
		}
		if catalog.Named(&w.State.Apps, name) != nil && catalog.Named(&w.State.Machines, name) == nil {
			const advice = "give the app a label such as app=%[2]s, and write label:app=%[2]s"
			return resource.Invalidf("%s: %s is an app, and rules select its instances by label: "+advice, object(r), name)
		}
	}
	return nil
}

func setDefaults(_ context.Context, st *catalog.State, r *catalogv1.FirewallRule) error {
	s := r.GetSpec()
	if s.GetPriority() == 0 && !st.Firewall.Has(r.GetMeta().GetId()) {
		for other := range st.RulesFor(tenancy.Network(st, s.GetNetworkId()).GetMeta().GetId()) {
			s.Priority = max(s.GetPriority(), other.GetSpec().GetPriority())
		}
		s.Priority = (s.GetPriority()/priorityStep + 1) * priorityStep
	}
	for _, p := range record.Peers(s) {
		if subnet, err := parseSubnet(p.GetSubnet()); err == nil {
			p.Kind = &argonv1.FirewallPeer_Subnet{Subnet: subnet.String()}
		}
	}
	return nil
}

// parseSubnet also accepts a single address.
func parseSubnet(text string) (netip.Prefix, error) {
	if a, err := netip.ParseAddr(text); err == nil {
		return netip.PrefixFrom(a.Unmap(), a.Unmap().BitLen()), nil
	}
	subnet, err := netip.ParsePrefix(text)
	switch masked := subnet.Masked(); {
	case err != nil || subnet.Addr().Is4In6():
		err = fmt.Errorf("%.50q is neither an address nor a subnet such as 192.0.2.0/24", text)
	case subnet != masked:
		err = fmt.Errorf("subnet %s has host bits set: its network address is %s, so use %s", subnet, masked.Addr(), masked)
	}
	return subnet, err
}

func validate(r *catalogv1.FirewallRule) error {
	s := r.GetSpec()
	if s.GetProtocol() == argonv1.FirewallProtocol_FIREWALL_PROTOCOL_ICMP && len(s.GetPorts()) > 0 {
		return errors.New("ICMP has no ports")
	}
	for _, p := range s.GetPorts() {
		if p.GetLast() != 0 && p.GetLast() < p.GetFirst() {
			return fmt.Errorf("invalid port range %d-%d (want the lower port first)", p.GetFirst(), p.GetLast())
		}
	}
	targets, _ := record.Sides(s)
	for _, p := range record.Peers(s) {
		if _, isSubnet := p.GetKind().(*argonv1.FirewallPeer_Subnet); !isSubnet {
			continue
		}
		if _, err := parseSubnet(p.GetSubnet()); err != nil {
			return err
		}
		if slices.Contains(targets, p) {
			const advice = "select machines by name or label (the target is the destination, or with --out the source)"
			return fmt.Errorf("subnet %s is not allowed as the target of the rule: %s", p.GetSubnet(), advice)
		}
	}
	return nil
}

func plan(_ context.Context, w standard.Write, old, r *catalogv1.FirewallRule) error {
	st, s := w.State, r.GetSpec()
	n := st.Networks.Get(s.GetNetworkId())
	if !st.Owns(n) { // The rules of a shared network would apply to other projects.
		return resource.Errorf(resource.ReasonNotAllowed, "%s: network %s is shared by another project, which sets its rules",
			object(r), n.GetMeta().GetName())
	}
	if old.GetSpec().GetPriority() != s.GetPriority() {
		w.Txn.Touch(n) // This conflicts with another rule that takes the same priority.
	}
	if err := CheckInNetwork(st, r); err != nil || w.Restoring {
		return err
	}
	for _, p := range record.Peers(s) {
		if IsAbsent(st, p, s.GetNetworkId()) && !containsPeer(record.Peers(old.GetSpec()), p) {
			m := st.Machines.Get(p.GetMachineId())
			return resource.Errorf(resource.ReasonUnsuitable, "%s: %s %s is not in network %s",
				object(r), record.Noun(m), m.GetMeta().GetName(), n.GetMeta().GetName())
		}
	}
	return nil
}

// CheckInNetwork checks that a rule's priority is unique, and that its network knows the addresses of its peers.
func CheckInNetwork(st *catalog.State, r *catalogv1.FirewallRule) error {
	s := r.GetSpec()
	for other := range st.RulesFor(s.GetNetworkId()) {
		if other.GetSpec().GetPriority() == s.GetPriority() && other.GetMeta().GetId() != r.GetMeta().GetId() {
			return resource.Errorf(resource.ReasonInUse, "%s: rule %s has priority %d: choose another priority",
				object(r), other.GetMeta().GetName(), s.GetPriority())
		}
	}
	n := st.Networks.Get(s.GetNetworkId())
	if _, others := record.Sides(s); len(record.PeerSubnets(others...)) < len(others) && len(record.Subnets(n)) == 0 {
		const why = "Argon does not know the addresses in network %s, which has no subnet"
		return resource.Invalidf("%s: sources and destinations must be given as addresses: "+why,
			object(r), n.GetMeta().GetName())
	}
	return nil
}

func warn(r *argonv1.FirewallRule) (warnings []string) {
	for _, why := range r.GetStatus().GetInactiveReasons() {
		warnings = append(warnings, fmt.Sprintf("rule %s is inactive: %s", r.GetMeta().GetName(), why))
	}
	return warnings
}
