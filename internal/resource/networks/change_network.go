package networks

import (
	"cmp"
	"context"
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

// This file implements changes to networks that are in use.

// changeable lists the fields of a bridged network that can be changed after its creation. Changing
// any other field requires a new network.
var changeable = []string{"bridged.range", "bridged.gateway", "bridged.bgp_peer"}

// SetNetwork updates a network. It returns once the change is recorded, and servers then apply it.
// Machines learn of a new gateway when they next renew their address.
func (s Service) SetNetwork(ctx context.Context, req *argonv1.SetNetworkRequest) (*argonv1.SetNetworkResponse, error) {
	var id string
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := resource.ByName(&st.Networks, req.GetName())
		if !ok {
			return resource.NotFound("network", req.GetName())
		}
		if err := resource.CheckRevision("network", old.GetMeta(), req); err != nil {
			return err
		}
		id = old.GetMeta().GetId()
		n, err := alterNetwork(st, old, req)
		if err != nil || proto.Equal(old, n) {
			return err
		}
		s.Env.SetChangedBy(ctx, st, n.GetMeta())
		txn.PutNetwork(n, old)
		return nil
	})
	if err != nil {
		return nil, err
	}
	n := st.Networks.Get(id)
	if n == nil {
		return nil, resource.NotFound("network", req.GetName())
	}
	return &argonv1.SetNetworkResponse{Network: NetworkView(st, n)}, nil
}

// alterNetwork returns a copy of a network with the requested changes.
func alterNetwork(st *catalog.State, old *argonv1.Network, req *argonv1.SetNetworkRequest) (*argonv1.Network, error) {
	is, n := resource.Object{Kind: "network", Name: old.GetMeta().GetName()}, proto.CloneOf(old)
	paths := req.GetUpdateMask().GetPaths()
	if req.UpdateMask == nil {
		paths = schema.PopulatedPaths(req.GetSpec().ProtoReflect(), "")
	}
	for _, path := range paths {
		if path == "overlay.mtu" {
			if err := setMTU(st, n, req.GetSpec().GetOverlay().GetMtu()); err != nil {
				return nil, err
			}
			continue
		}
		below := func(field string) bool { return path == field || strings.HasPrefix(path, field+".") }
		switch {
		case !slices.ContainsFunc(changeable, below):
			return nil, resource.Invalidf("%s: %s cannot be changed: create another network and move the machines to it", is, path)
		case old.GetSpec().GetBridged() == nil:
			return nil, resource.Invalidf("%s: this setting applies only to networks created with --bridge", is)
		case !below("bridged.bgp_peer") && len(old.GetSpec().GetBridged().GetSubnets()) == 0:
			return nil, resource.Invalidf("%s: cannot set a range or gateway: its machines get their addresses and gateway from outside the cluster", is)
		}
		if err := schema.SetField(n.GetSpec().ProtoReflect(), proto.CloneOf(req.GetSpec()).ProtoReflect(), path); err != nil {
			return nil, resource.Invalidf("%s: %w", is, err)
		}
	}
	if len(paths) > 0 && n.GetSpec().GetBridged() != nil {
		if err := checkChanged(st, is, old, n.GetSpec().GetBridged()); err != nil {
			return nil, err
		}
	}
	if to := req.GetNewName(); to != "" && to != is.Name {
		if err := cmp.Or(checkNewName(st, to), checkNotShared(st, old)); err != nil {
			return nil, err
		}
		n.Meta.Name = to
	}
	return n, resource.SetLabels("network", n.GetMeta(), req.GetLabels(), req.GetRemoveLabels())
}

// checkChanged rejects a change to a bridged network that would exclude or conflict with addresses
// in use.
func checkChanged(st *catalog.State, is resource.Object, old *argonv1.Network, lan *argonv1.Bridged) error {
	if err := checkAddresses(st, is, lan); err != nil {
		return err
	}
	if err := checkPeer(is, lan); err != nil {
		return err
	}
	had, has := record.Range(old), record.Range(&argonv1.Network{Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: lan}}})
	for _, m := range members(st, old) {
		a := firstAddress(m)
		switch {
		case a.IsValid() && a.String() == lan.GetGateway():
			return resource.Errorf(resource.ReasonInUse, "%s: machine %s has %s, so that address cannot be the gateway", is, m.GetMachine(), a)
		case had.Contains(a) && !has.Contains(a):
			return resource.Errorf(resource.ReasonInUse, "%s: machine %s has address %s, which is outside range %s", is, m.GetMachine(), a, has).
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
		for _, text := range a.GetSpec().GetIps() {
			ip, _ := netip.ParseAddr(text) // validated before it was stored
			if text == lan.GetGateway() {
				return resource.Errorf(resource.ReasonInUse, "%s: %s has address %s, so that address cannot be the gateway", is, floatingIP, ip)
			}
			if lan.GetBgpPeer() == nil && checkOnLink(st, floatingIP, ip) != nil {
				return resource.Errorf(resource.ReasonInUse, "%s: %s (%s) is reachable only through a BGP peer: remove it first, and then remove the peer", is, floatingIP, ip)
			}
		}
	}
	return nil
}

// requestedAddresses returns the addresses that an app's template requests in a network.
func requestedAddresses(app *argonv1.App, n *argonv1.Network) (list []netip.Addr) {
	for _, nic := range app.GetSpec().GetTemplate().GetNetworks() {
		for _, text := range nic.GetAddresses() {
			if a, err := netip.ParseAddr(text); err == nil && nic.GetNetworkId() == n.GetMeta().GetId() {
				list = append(list, a)
			}
		}
	}
	return list
}
