package networkops

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// This file changes networks that are in use.

// changeable are the fields of a network that its machines and servers can learn anew. With any
// other it would be another network.
var changeable = []string{"bridged.range", "bridged.gateway", "bridged.bgp_peer"}

// SetNetwork answers once the change is recorded. Servers carry it out from then on; machines
// hear of a new gateway when they ask for their address again.
func (s Networks) SetNetwork(ctx context.Context, req *argonv1.SetNetworkRequest) (*argonv1.SetNetworkResponse, error) {
	var id string
	st, err := s.Parts.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := ops.ByName(&st.Networks, req.GetName())
		if !ok {
			return ops.NotFound("network", req.GetName())
		}
		if err := ops.CheckRevision("network", old.GetMeta(), req); err != nil {
			return err
		}
		id = old.GetMeta().GetId()
		n, err := alterNetwork(st, old, req)
		if err != nil || proto.Equal(old, n) {
			return err
		}
		s.Parts.SetChangedBy(ctx, st, n.GetMeta())
		txn.PutNetwork(n, old)
		return nil
	})
	if err != nil {
		return nil, err
	}
	n := st.Networks.Get(id)
	if n == nil {
		return nil, ops.NotFound("network", req.GetName())
	}
	return &argonv1.SetNetworkResponse{Network: networkView(st, n)}, nil
}

// alterNetwork is a network with the changes that are asked for.
func alterNetwork(st *catalog.State, old *argonv1.Network, req *argonv1.SetNetworkRequest) (*argonv1.Network, error) {
	is, n := ops.Resource{Kind: "network", Name: old.GetMeta().GetName()}, proto.CloneOf(old)
	paths := req.GetUpdateMask().GetPaths()
	if req.UpdateMask == nil {
		paths = ops.PopulatedPaths(req.GetSpec().ProtoReflect(), "")
	}
	for _, path := range paths {
		below := func(field string) bool { return path == field || strings.HasPrefix(path, field+".") }
		switch {
		case !slices.ContainsFunc(changeable, below):
			return nil, ops.Invalidf("%s: %s can't be changed: make another network, and have the machines move there", is, path)
		case old.GetSpec().GetBridged() == nil:
			return nil, ops.Invalidf("%s: only networks that were made with --bridge have that", is)
		case !below("bridged.bgp_peer") && len(old.GetSpec().GetBridged().GetSubnets()) == 0:
			return nil, ops.Invalidf("%s: its machines get their addresses from others there, and the gateway as well", is)
		}
		if err := ops.SetField(n.GetSpec().ProtoReflect(), proto.CloneOf(req.GetSpec()).ProtoReflect(), path); err != nil {
			return nil, ops.Invalidf("%s: %w", is, err)
		}
	}
	if len(paths) > 0 {
		if err := checkChanged(st, is, old, n.GetSpec().GetBridged()); err != nil {
			return nil, err
		}
	}
	if to := req.GetNewName(); to != "" && to != is.Name {
		if err := freeName(st, to); err != nil {
			return nil, err
		}
		n.Meta.Name = to
	}
	return n, nil
}

// checkChanged refuses what would leave out those who are in a LAN, or be in their way.
func checkChanged(st *catalog.State, is ops.Resource, old *argonv1.Network, lan *argonv1.Bridged) error {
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
			return ops.Errorf(ops.ReasonInUse, "%s: machine %s has %s, so the gateway can't", is, m.GetMachine(), a)
		case had.Contains(a) && !has.Contains(a):
			return ops.Errorf(ops.ReasonInUse, "%s: machine %s has address %s, which is outside range %s", is, m.GetMachine(), a, has).
				Suggest(ops.RemedyWith(ops.ActionChangeAddress, "machine", m.GetMachine(), old.GetMeta().GetName()))
		}
	}
	for a := range st.AddressesIn(old.GetMeta().GetId()) {
		follows := ops.Resource{Kind: "floating-ip", Name: a.GetMeta().GetName()}
		for _, text := range a.GetSpec().GetIps() {
			ip, _ := netip.ParseAddr(text) // the catalog has good ones only
			if text == lan.GetGateway() {
				return ops.Errorf(ops.ReasonInUse, "%s: %s is %s, so the gateway can't have it", is, follows, ip)
			}
			if lan.GetBgpPeer() == nil && near(st, follows, ip) != nil {
				return ops.Errorf(ops.ReasonInUse, "%s: only a BGP peer leads to %s (%s): remove that first", is, follows, ip)
			}
		}
	}
	return nil
}
