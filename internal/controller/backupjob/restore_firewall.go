package backupjob

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/firewall"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// A restored rule names a machine that does not exist yet by its saved ID. The transaction that restores a
// workload puts the new IDs into the rules, so the workload never runs without them. See decision 0105.

// savedNames returns the names of the networks and machines in the definition, by ID.
func (r *restorer) savedNames() map[string]string {
	names := map[string]string{}
	for _, n := range r.definition.GetNetworks() {
		names[n.GetMeta().GetId()] = n.GetMeta().GetName()
	}
	for _, m := range r.definition.GetMachines() {
		names[m.GetId()] = m.GetName()
	}
	return names
}

func (r *restorer) savedNetwork(id string) *catalogv1.Network {
	for _, n := range r.definition.GetNetworks() {
		if n.GetMeta().GetId() == id {
			return n
		}
	}
	return nil
}

func (r *restorer) savedRules(n *catalogv1.Network) []*catalogv1.FirewallRule {
	return slices.DeleteFunc(slices.Clone(r.definition.GetFirewallRules()), func(rule *catalogv1.FirewallRule) bool {
		return rule.GetSpec() == nil || rule.GetSpec().GetNetworkId() != n.GetMeta().GetId()
	})
}

// restoreRule creates a saved rule, unless its network has a rule of that name.
func (r *restorer) restoreRule(ctx context.Context, _ *catalog.State, saved *catalogv1.FirewallRule) error {
	return r.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		from := r.savedNetwork(saved.GetSpec().GetNetworkId())
		n, name := findNetwork(st, from), saved.GetMeta().GetName()
		if n == nil || saved.GetSpec() == nil {
			return resource.NotFound(catalog.KindNetwork, from.GetMeta().GetName())
		}
		for _, name := range []string{name, record.WithSuffix(name, shortHash(n.GetMeta().GetId()))} {
			switch existing := catalog.Named(&st.Firewall, name); {
			case existing == nil:
				return createRule(ctx, r.write(st, txn), metaNamed(name, saved), r.translateRule(st, saved, n))
			case existing.GetSpec().GetNetworkId() == n.GetMeta().GetId():
				return nil
			}
		}
		return resource.AlreadyExists(catalog.KindFirewallRule, name)
	})
}

func createRule(ctx context.Context, w standard.Write, meta *argonv1.Meta, spec *argonv1.FirewallRuleSpec) error {
	_, err := w.Create(ctx, firewall.Kind(), &argonv1.FirewallRule{Meta: meta, Spec: spec})
	return err
}

// translateRule returns the spec of a saved rule for network n. If n lacks a saved subnet, a rule for that
// whole subnet, and a deny rule for a part of it, also match n's subnet of the same IP version.
func (r *restorer) translateRule(
	st *catalog.State, saved *catalogv1.FirewallRule, n *catalogv1.Network,
) *argonv1.FirewallRuleSpec {
	s, names := proto.CloneOf(saved.GetSpec()), r.savedNames()
	s.NetworkId = n.GetMeta().GetId()
	for _, peer := range record.Peers(s) {
		namesake := catalog.Named(&st.Machines, names[peer.GetMachineId()])
		if firewall.IsAbsent(st, peer, s.GetNetworkId()) && record.HasNIC(namesake.GetSpec(), s.GetNetworkId()) {
			peer.Kind = record.MachinePeer(namesake.GetMeta().GetId()).GetKind()
		}
	}
	targets, others := record.Sides(s)
	for _, old := range record.Subnets(r.savedNetwork(saved.GetSpec().GetNetworkId())) {
		matched := slices.ContainsFunc(record.PeerSubnets(others...), func(p netip.Prefix) bool {
			return p.Overlaps(old) && (record.Denies(s) || p == old)
		})
		for _, now := range record.Subnets(n) {
			if matched && now != old && now.Addr().Is4() == old.Addr().Is4() {
				others = append(others, &argonv1.FirewallPeer{Kind: &argonv1.FirewallPeer_Subnet{Subnet: now.String()}})
			}
		}
	}
	setSides(s, targets, others)
	return s
}

// setSides is the inverse of record.Sides.
func setSides(s *argonv1.FirewallRuleSpec, targets, others []*argonv1.FirewallPeer) {
	s.From, s.To = others, targets
	if s.GetEgress() {
		s.From, s.To = targets, others
	}
}

// instances returns at least one instance of a restored app, with the fields that firewall rules match.
func (p *plan) instances(st *catalog.State, app *catalogv1.App) (list []*catalogv1.Machine, _ firewall.Successors) {
	savedIDs, successors := map[string]string{}, firewall.Successors{}
	for _, m := range p.definition.GetMachines() {
		savedIDs[m.GetName()] = m.GetId()
	}
	slots := appplan.Slots(st, app)
	if len(slots) == 0 {
		slots = []appplan.Slot{{Number: 1}}
	}
	for _, slot := range slots {
		name := appplan.Name(app, slot.Number)
		pending := appplan.PendingID(p.workloadID, app.GetMeta().GetName(), slot.Number)
		meta := &argonv1.Meta{Id: pending, Labels: app.GetMeta().GetLabels()}
		if m := catalog.Named(&st.Machines, name); m.GetInstanceOf().GetAppId() == p.workloadID {
			meta.Id = m.GetMeta().GetId()
		}
		saved := p.definition.GetApp()
		successors[appplan.PendingID(saved.GetMeta().GetId(), saved.GetMeta().GetName(), slot.Number)] = meta.GetId()
		if id := savedIDs[appplan.Name(saved, slot.Number)]; id != "" {
			successors[id] = meta.GetId()
		}
		list = append(list, &catalogv1.Machine{Meta: meta, Spec: app.GetSpec().GetTemplate()})
	}
	addresses, first := firewall.Successors{}, p.definition.GetMachine()
	addresses.AddAddresses(first, first.GetMeta().GetId()) // Older backups lack the addresses of the other instances.
	maps.Copy(addresses, p.definition.GetInstanceAddresses())
	for address, savedID := range addresses {
		if id := successors[savedID]; id != "" && p.old.App == nil { // Existing instances keep their addresses.
			successors[address] = id
		}
	}
	return list, successors
}

// firewall adds the changes of firewall rules that protect the restored machine or instances.
func (p *plan) firewall(ctx context.Context, st *catalog.State, restored []*catalogv1.Machine, successors firewall.Successors) error {
	if p.isDrill() { // A drill's networks are isolated, and hold only its own copies.
		return nil
	}
	st, _ = p.txn.Preview(st)
	spec := restored[0].GetSpec()
	for _, id := range record.NetworksOf(spec) {
		if err := successors.InheritRules(ctx, p.write(st, p.txn), id, !p.isCopy() || p.savedNetwork(id) == nil); err != nil {
			return err
		}
		p.noteStaleRules(st, id, successors)
	}
	for _, from := range p.definition.GetNetworks() {
		key := resource.Object{Kind: catalog.KindNetwork, Name: from.GetMeta().GetId()}
		n := tenancy.Network(st, cmp.Or(p.options.GetNetwork(), p.names[key]))
		id := n.GetMeta().GetId()
		if !record.HasNIC(spec, id) || p.replacesOriginal() && id == key.Name { // The current rules are the newer ones.
			continue
		}
		if isIsolated(from) && !isIsolated(n) {
			p.notef("network %s is not isolated, unlike the network in the backup", n.GetMeta().GetName())
		}
		for _, saved := range p.savedRules(from) {
			if err := p.ensureDenied(ctx, st, saved, n, restored, successors); err != nil {
				return resource.PrefixError("restore firewall rule "+saved.GetMeta().GetName(), err)
			}
		}
	}
	return nil
}

// noteStaleRules reports the rules that name a removed machine which the backup does not know. An earlier
// restore of the same workload may have created that machine.
func (p *plan) noteStaleRules(st *catalog.State, networkID string, successors firewall.Successors) {
	known := p.savedNames()
	stale := func(peer *argonv1.FirewallPeer) bool {
		id := peer.GetMachineId()
		return firewall.IsAbsent(st, peer, networkID) && known[id] == "" && successors[id] == ""
	}
	for rule := range st.RulesFor(networkID) {
		if p.old.Meta == nil && st.Owns(rule) && slices.ContainsFunc(record.Peers(rule.GetSpec()), stale) {
			p.notef("firewall rule %s names a removed machine: check whether it should apply", rule.GetMeta().GetName())
		}
	}
}

// matchedBy returns the restored machines whose originals matched one side of a saved rule for network n.
func matchedBy(
	side []*argonv1.FirewallPeer, n *catalogv1.Network, restored []*catalogv1.Machine, successors firewall.Successors,
) []*catalogv1.Machine {
	var selected []string
	for _, peer := range side {
		selected = append(selected, successors.Of(peer, n)...)
	}
	return slices.DeleteFunc(slices.Clone(restored), func(m *catalogv1.Machine) bool {
		return !slices.Contains(selected, m.GetMeta().GetId()) && !record.MatchesPeers(side, m)
	})
}

// ensureDenied recreates a saved deny rule in network n, for only the machines that lack an equivalent.
func (p *plan) ensureDenied(
	ctx context.Context, st *catalog.State, saved *catalogv1.FirewallRule, n *catalogv1.Network,
	restored []*catalogv1.Machine, successors firewall.Successors,
) error {
	if !record.Denies(saved.GetSpec()) {
		return nil
	}
	spec := p.translateRule(st, saved, n)
	for _, peer := range record.Peers(spec) {
		if id := successors[peer.GetMachineId()]; id != "" && firewall.IsAbsent(st, peer, spec.GetNetworkId()) {
			peer.Kind = record.MachinePeer(id).GetKind()
		}
	}
	targets, others := record.Sides(saved.GetSpec())
	from := p.savedNetwork(saved.GetSpec().GetNetworkId())
	if len(others) > 0 {
		peers := matchedBy(others, from, restored, successors)
		if err := p.denyAsPeers(ctx, st, saved, proto.CloneOf(spec), peers); err != nil {
			return err
		}
	}
	return p.denyAsTargets(ctx, st, saved, spec, matchedBy(targets, from, restored, successors))
}

// denyAsPeers recreates a rule that denied other machines the traffic to or from the given machines.
func (p *plan) denyAsPeers(
	ctx context.Context, st *catalog.State, saved *catalogv1.FirewallRule, spec *argonv1.FirewallRuleSpec, machines []*catalogv1.Machine,
) error {
	st, _ = p.txn.Preview(st)
	name, limit := saved.GetMeta().GetName(), uint32(math.MaxUint32)
	targets, _ := record.Sides(spec)
	present := func(peer *argonv1.FirewallPeer) bool { return !firewall.IsAbsent(st, peer, spec.GetNetworkId()) }
	if len(targets) > 0 && !slices.ContainsFunc(targets, present) {
		return nil
	}
	for rule := range st.RulesFor(spec.GetNetworkId()) {
		s := rule.GetSpec()
		switch _, others := record.Sides(s); {
		case s.GetEgress() != spec.GetEgress():
		case !record.Denies(s):
			limit = min(limit, s.GetPriority())
		case isVersionOf(rule, saved):
			machines = slices.DeleteFunc(machines, func(m *catalogv1.Machine) bool {
				return record.MatchesPeers(others, m) || record.HasAddressIn(m.GetSpec(), record.PeerSubnets(others...)...)
			})
		}
	}
	if len(machines) == 0 {
		return nil
	}
	var exposed []*argonv1.FirewallPeer
	for _, m := range machines {
		exposed = append(exposed, record.MachinePeer(m.GetMeta().GetId()))
	}
	setSides(spec, targets, exposed)
	return p.recreateRule(ctx, st, name, spec, limit)
}

// isVersionOf reports whether a rule is the saved rule, or has a name that restoreRule gives to that rule.
func isVersionOf(rule, saved *catalogv1.FirewallRule) bool {
	name := saved.GetMeta().GetName()
	names := []string{name, record.WithSuffix(name, shortHash(rule.GetSpec().GetNetworkId()))}
	return rule.GetMeta().GetId() == saved.GetMeta().GetId() || slices.Contains(names, rule.GetMeta().GetName())
}

// denyAsTargets recreates a rule that applied to the given machines.
func (p *plan) denyAsTargets(
	ctx context.Context, st *catalog.State, saved *catalogv1.FirewallRule, spec *argonv1.FirewallRuleSpec, machines []*catalogv1.Machine,
) error {
	st, _ = p.txn.Preview(st)
	limit := uint32(math.MaxUint32)
	var exposed []*argonv1.FirewallPeer
	for _, m := range machines {
		if denied, firstAllow := p.evaluate(st, saved, spec, m); !denied {
			exposed, limit = append(exposed, record.MachinePeer(m.GetMeta().GetId())), min(limit, firstAllow)
		}
	}
	if len(exposed) == 0 {
		return nil
	}
	_, others := record.Sides(spec)
	setSides(spec, exposed, others)
	return p.recreateRule(ctx, st, saved.GetMeta().GetName(), spec, limit)
}

// recreateRule creates a deny rule with a priority below limit.
func (p *plan) recreateRule(ctx context.Context, st *catalog.State, name string, spec *argonv1.FirewallRuleSpec, limit uint32) error {
	n := st.Networks.Get(spec.GetNetworkId())
	if !st.Owns(n) {
		p.notef("firewall rule %s does not apply in the shared network %s", name, n.GetMeta().GetName())
		return nil
	}
	if spec.Priority = freePriority(st, spec, limit); spec.GetPriority() == 0 {
		return resource.Errorf(resource.ReasonInUse, "network %s has no free priority below %d: renumber its rules",
			n.GetMeta().GetName(), limit)
	}
	if catalog.Named(&st.Firewall, name) != nil {
		name = record.WithSuffix(name, shortHash(p.id, p.workloadID, fmt.Sprint(spec.GetPriority())))
	}
	p.notef("firewall rule %s is recreated for this workload only, without the allow rules that preceded it", name)
	return createRule(ctx, p.write(st, p.txn), &argonv1.Meta{Name: name}, spec)
}

// evaluate reports whether the current rules deny a machine the traffic of a saved rule, whose translated
// spec is want. It also returns the priority of the first allow rule that applies to the machine.
func (p *plan) evaluate(
	st *catalog.State, saved *catalogv1.FirewallRule, want *argonv1.FirewallRuleSpec, m *catalogv1.Machine,
) (denied bool, firstAllow uint32) {
	firstDeny, firstAllow := uint32(math.MaxUint32), uint32(math.MaxUint32)
	for rule := range st.RulesFor(want.GetNetworkId()) {
		s, sameName := rule.GetSpec(), strings.HasPrefix(rule.GetMeta().GetName(), saved.GetMeta().GetName())
		switch targets, _ := record.Sides(s); {
		case s.GetEgress() != want.GetEgress() || !record.MatchesPeers(targets, m):
		case !record.Denies(s):
			firstAllow = min(firstAllow, s.GetPriority())
		case rule.GetMeta().GetId() == saved.GetMeta().GetId(),
			sameName && p.createdDuringJob(rule) && s.GetPriority() == want.GetPriority(),
			sameName && firewall.CoversTraffic(s, want):
			denied = true // This is the saved rule, so the allow rules before it are its exceptions.
		case firewall.CoversTraffic(s, want):
			firstDeny = min(firstDeny, s.GetPriority())
		}
	}
	return denied || firstDeny < firstAllow, firstAllow
}

// freePriority returns an unused priority below limit, close to the spec's own, or 0 if there is none.
func freePriority(st *catalog.State, s *argonv1.FirewallRuleSpec, limit uint32) uint32 {
	used := map[uint32]bool{}
	for rule := range st.RulesFor(s.GetNetworkId()) {
		used[rule.GetSpec().GetPriority()] = true
	}
	priority := min(s.GetPriority(), limit-1)
	for used[priority] && priority < limit-1 {
		priority++
	}
	for used[priority] && priority > 0 {
		priority--
	}
	return priority
}
