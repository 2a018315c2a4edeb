package networks

import (
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file keeps firewall rules effective for clones and restored workloads, which have new IDs.

// Successors maps the ID of a machine or an instance, and each of its addresses, to the ID of its clone or its
// restored record.
type Successors map[string]string

// AddAddresses makes a machine the successor of the addresses of its original, which may be nil.
func (s Successors) AddAddresses(original *argonv1.Machine, id string) {
	for _, nic := range original.GetSpec().GetNetworks() {
		for _, address := range nic.GetAddresses() {
			s[address] = id
		}
	}
}

// Of returns the sorted IDs of the successors of the machines that a peer in network n selects by ID or by address.
// A peer that covers a whole subnet of n has no successors.
func (s Successors) Of(p *argonv1.FirewallPeer, n *argonv1.Network) (ids []string) {
	if id := s[p.GetMachineId()]; id != "" {
		return []string{id}
	}
	for _, subnet := range record.PartialSubnets(n, p) {
		for key, id := range s {
			if address, err := netip.ParseAddr(key); err == nil && subnet.Contains(address) {
				ids = append(ids, id)
			}
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// InheritRules adds the successors to the deny rules that select their originals in a network. If takeOver is
// set, a successor whose original is not in the network instead replaces the original in all rules. The rules of
// a shared network belong to another project, and stay as they are.
func (s Successors) InheritRules(st *catalog.State, txn *catalog.Txn, networkID string, takeOver bool) error {
	absent := func(p *argonv1.FirewallPeer) bool { return IsAbsent(st, p, networkID) }
	for old := range st.RulesFor(networkID) {
		if !st.Owns(old) {
			continue
		}
		r := proto.CloneOf(old)
		for _, side := range []*[]*argonv1.FirewallPeer{&r.Spec.From, &r.Spec.To} {
			var added []*argonv1.FirewallPeer
			for _, p := range *side {
				for _, id := range s.Of(p, st.Networks.Get(networkID)) {
					switch next := record.MachinePeer(id); {
					case containsPeer(*side, next) || containsPeer(added, next):
					case record.HasAddressIn(specOf(st, id), record.PeerSubnets(p)...):
					case takeOver && absent(p):
						p.Kind = next.GetKind()
					case record.Denies(r.GetSpec()):
						added = append(added, next)
					}
				}
			}
			if len(*side)+len(added) > maxRulePeers {
				*side = slices.DeleteFunc(*side, absent)
			}
			*side = append(*side, added...)
		}
		if proto.Equal(old, r) {
			continue
		}
		if err := checkRule(st, r, r.GetSpec()); err != nil {
			return err
		}
		txn.Put(r)
	}
	return nil
}

// InheritDenyRules adds a clone to the deny rules that select its source by name or by address. The clone must be
// in txn.
func InheritDenyRules(st *catalog.State, txn *catalog.Txn, source, clone *argonv1.Machine) error {
	st, _ = txn.Preview(st)
	s := Successors{source.GetMeta().GetId(): clone.GetMeta().GetId()}
	s.AddAddresses(source, clone.GetMeta().GetId())
	for _, id := range record.NetworksOf(clone.GetSpec()) {
		if err := s.InheritRules(st, txn, id, false); err != nil {
			return err
		}
	}
	return nil
}

// JoinsNetwork reports whether next has a NIC in a network, or in user mode, where current has none.
func JoinsNetwork(current, next *argonv1.MachineSpec) bool {
	return slices.ContainsFunc(next.GetNetworks(), func(nic *argonv1.NetworkInterface) bool {
		return !record.HasNIC(current, nic.GetNetworkId())
	})
}

// KeepAntiSpoofing gives each saved NIC the anti-spoofing exceptions and the VLANs that the NIC has now. A NIC
// that was removed since gets none. KeepAntiSpoofing reports whether it has changed a NIC.
func KeepAntiSpoofing(saved, current []*argonv1.NetworkInterface) (changed bool) {
	current = slices.Clone(current)
	for _, nic := range saved {
		// The NICs in an app's template have no MAC addresses, and are matched in order.
		i := slices.IndexFunc(current, func(n *argonv1.NetworkInterface) bool {
			return n.GetNetworkId() == nic.GetNetworkId() && n.GetMac() == nic.GetMac()
		})
		var now *argonv1.NetworkInterface
		if i >= 0 {
			now = current[i]
			current = slices.Delete(current, i, i+1)
		}
		before := proto.CloneOf(nic)
		nic.AllowedIps, nic.AllowedMacs = now.GetAllowedIps(), now.GetAllowedMacs()
		nic.NoAntiSpoofing, nic.TrunkVlans = now.GetNoAntiSpoofing(), now.GetTrunkVlans()
		changed = changed || !proto.Equal(before, nic)
	}
	return changed
}

// IsAbsent reports whether a peer names a machine that was removed or is not in the network.
func IsAbsent(st *catalog.State, p *argonv1.FirewallPeer, networkID string) bool {
	id := p.GetMachineId()
	return id != "" && !record.HasNIC(specOf(st, id), networkID)
}

// specOf returns the spec of a machine, the template of an instance that does not exist yet, or nil.
func specOf(st *catalog.State, id string) *argonv1.MachineSpec {
	if appID, _, ok := record.ParsePendingInstance(id); ok {
		return st.Apps.Get(appID).GetSpec().GetTemplate()
	}
	return st.Machines.Get(id).GetSpec()
}

// PlanRestoredRule validates a rule from a backup, and adds it to a transaction. The rule may name machines
// that have not been restored yet.
func PlanRestoredRule(st *catalog.State, txn *catalog.Txn, name string, spec *argonv1.FirewallRuleSpec) error {
	if err := resource.CheckName("rule", name); err != nil {
		return err
	}
	n, ok := resource.ByNameOrID(st, &st.Networks, spec.GetNetworkId())
	if !ok {
		return resource.NotFound("network", spec.GetNetworkId())
	}
	r := &argonv1.FirewallRule{Meta: st.NewMeta(name), Spec: spec}
	machines := slices.DeleteFunc(record.Peers(spec), func(p *argonv1.FirewallPeer) bool {
		return p.GetMachineId() == ""
	})
	if err := checkRule(st, r, &argonv1.FirewallRuleSpec{To: machines}); err != nil {
		return err
	}
	txn.Create(r).Touch(proto.CloneOf(n)).Touch(proto.CloneOf(resource.OldestServer(st))) // See CreateFirewallRule.
	return nil
}
