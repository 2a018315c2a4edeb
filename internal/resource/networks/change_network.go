package networks

import (
	"cmp"
	"net/netip"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// This file implements changes to networks that are in use.

func planChange(w standard.Write, old, n *catalogv1.Network) error {
	for kind := range w.State.Referrers(catalog.KindNetwork, old.GetMeta()) {
		if kind == catalog.KindProject && old.GetMeta().GetName() != n.GetMeta().GetName() { // The name may be taken there.
			const shared = "%s is shared with other projects: remove it from them first"
			return resource.Errorf(resource.ReasonInUse, shared, networkObject(old)).
				Suggest(resource.Remedy(resource.ActionList, catalog.KindProject, ""))
		}
	}
	switch {
	case old.GetSpec().GetOverlay().GetMtu() != n.GetSpec().GetOverlay().GetMtu():
		return checkNewMTU(w.State, n)
	case !proto.Equal(old.GetSpec().GetBridged(), n.GetSpec().GetBridged()):
		w.Txn.Serialize(w.State.Revision) // An app or a server may be taking an address.
		return cmp.Or(checkRangeFree(w.State, n), checkChanged(w.State, old, n))
	}
	return nil
}

// checkChanged rejects a change to a bridged network that would exclude or conflict with addresses
// in use.
func checkChanged(st *catalog.State, old, n *catalogv1.Network) error {
	is, lan := networkObject(old), n.GetSpec().GetBridged()
	had, has := record.Range(old), record.Range(n)
	for _, m := range members(st, old) {
		a := firstAddress(m)
		switch {
		case a.IsValid() && a.String() == lan.GetGateway():
			return resource.Errorf(resource.ReasonInUse, "%s: machine %s has %s, so that address cannot be the gateway",
				is, m.GetMachine(), a)
		case had.Contains(a) && !has.Contains(a):
			return resource.Errorf(resource.ReasonInUse, "%s: machine %s has address %s, which is outside range %s",
				is, m.GetMachine(), a, has).
				Suggest(resource.RemedyWith(resource.ActionChangeAddress, "machine", m.GetMachine(), old.GetMeta().GetName()))
		}
	}
	for app := range st.AppsIn(old.GetMeta().GetId()) { // An app keeps its addresses even without instances.
		owner := resource.Describe(st, record.AppNoun(app), app)
		for _, a := range requestedAddresses(app, old) {
			if a.String() == lan.GetGateway() || had.Contains(a) && !has.Contains(a) {
				return resource.Errorf(resource.ReasonInUse,
					"%s: %s has address %s, which cannot become the gateway or leave the range", is, owner, a)
			}
		}
	}
	for a := range st.FloatingIPsIn(old.GetMeta().GetId()) {
		floatingIP := resource.Object{Kind: "floating-ip", Name: a.GetMeta().GetName()}
		for _, ip := range record.FloatingAddresses(a) {
			if ip.String() == lan.GetGateway() {
				return resource.Errorf(resource.ReasonInUse,
					"%s: %s has address %s, so that address cannot be the gateway", is, floatingIP, ip)
			}
			if lan.GetBgpPeer() == nil && checkOnLink(st, floatingIP, ip) != nil {
				return resource.Errorf(resource.ReasonInUse,
					"%s: %s (%s) is reachable only through a BGP peer: remove it first, and then remove the peer",
					is, floatingIP, ip)
			}
		}
	}
	return nil
}

// requestedAddresses returns the addresses that an app's template requests in a network.
func requestedAddresses(app *catalogv1.App, n *catalogv1.Network) (list []netip.Addr) {
	for _, nic := range app.GetSpec().GetTemplate().GetNetworks() {
		for _, text := range nic.GetAddresses() {
			if a, err := netip.ParseAddr(text); err == nil && nic.GetNetworkId() == n.GetMeta().GetId() {
				list = append(list, a)
			}
		}
	}
	return list
}
