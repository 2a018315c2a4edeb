package firewall

import (
	"context"
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// This file keeps firewall rules effective for clones and restored workloads, which have new IDs.

// Successors maps the ID of a machine or an instance, and each of its addresses, to the ID of its clone or its
// restored record.
type Successors map[string]string

// AddAddresses makes a machine the successor of the addresses of its original, which may be nil.
func (s Successors) AddAddresses(original *catalogv1.Machine, id string) {
	for _, nic := range original.GetSpec().GetNetworks() {
		for _, address := range nic.GetAddresses() {
			s[address] = id
		}
	}
}

// Of returns the sorted IDs of the successors of the machines that a peer in network n selects by ID or by address.
// A peer that covers a whole subnet of n has no successors.
func (s Successors) Of(p *argonv1.FirewallPeer, n *catalogv1.Network) (ids []string) {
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
func (s Successors) InheritRules(ctx context.Context, w standard.Write, networkID string, takeOver bool) error {
	st := w.State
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
			kept := slices.Clip(*side)
			*side = append(kept, added...)
			if len(added) > 0 && standard.Validate(Kind(), r) != nil { // The list has become too long.
				*side = append(slices.DeleteFunc(kept, absent), added...)
			}
		}
		if proto.Equal(old, r) {
			continue
		}
		if _, err := w.Update(ctx, Kind(), r, schema.SpecPath); err != nil {
			return err
		}
	}
	return nil
}

// InheritDenyRules adds a clone to the deny rules that select its source by name or by address. The clone must be
// in the transaction.
func InheritDenyRules(ctx context.Context, w standard.Write, source, clone *catalogv1.Machine) error {
	w.State, _ = w.Txn.Preview(w.State)
	s := Successors{source.GetMeta().GetId(): clone.GetMeta().GetId()}
	s.AddAddresses(source, clone.GetMeta().GetId())
	for _, id := range record.NetworksOf(clone.GetSpec()) {
		if err := s.InheritRules(ctx, w, id, false); err != nil {
			return err
		}
	}
	return nil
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
