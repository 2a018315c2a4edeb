package machineops

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/networkops"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
)

// This file changes which networks a machine is in. A guest that runs is given a new network
// card for each interface that becomes another, and lets go of the old one: so it asks for
// its address again, whatever its system is.

// askNetworks gives a machine the interfaces that a request asks for, and reports whether it
// asks for any.
func askNetworks(st *catalog.State, m, old *argonv1.Machine, req *argonv1.SetMachineRequest) (bool, error) {
	name := m.GetMeta().GetName()
	switch whole := changes(req, "networks"); {
	case len(req.GetJoinNetworks())+len(req.GetLeaveNetworks()) == 0:
		return whole, nil
	case whole:
		return false, ops.Invalidf("machine %s: give either all its networks, or those that it joins and leaves", name)
	}
	var list []*argonv1.NetworkInterface
	for _, n := range old.GetSpec().GetNetworks() {
		list = append(list, proto.CloneOf(n))
	}
	joins := slices.Clone(req.GetJoinNetworks())
	for _, left := range req.GetLeaveNetworks() {
		is := func(n *argonv1.NetworkInterface) bool {
			return networkops.NetworkID(st, n.GetNetworkId()) == networkops.NetworkID(st, left)
		}
		i := slices.IndexFunc(list, is)
		if i < 0 {
			return false, ops.Errorf(ops.ReasonUnsuitable, "%s is not in network %s", ops.Resource{Kind: "machine", Name: name}, left).
				Suggest(ops.Remedy(ops.ActionShow, "machine", name))
		}
		if again := slices.IndexFunc(joins, is); again >= 0 { // it gets another address, in the same place
			if m.GetAssignment().GetServerId() == "" {
				joins[again].Mac = cmp.Or(joins[again].GetMac(), list[i].GetMac())
			}
			list[i] = joins[again]
			joins = slices.Delete(joins, again, again+1)
			continue
		}
		list = slices.Delete(list, i, i+1)
	}
	for _, n := range joins {
		id := networkops.NetworkID(st, n.GetNetworkId())
		if id != "" && slices.ContainsFunc(list, func(has *argonv1.NetworkInterface) bool { return has.GetNetworkId() == id }) {
			return false, ops.Errorf(ops.ReasonExists, "%s is in network %s already", ops.Resource{Kind: "machine", Name: name}, n.GetNetworkId())
		}
	}
	m.Spec.Networks = append(list, joins...)
	return true, networkops.CheckNetworks(name, m.GetSpec().GetNetworks())
}

// setNetworks has a machine be in the networks that its spec names now.
func setNetworks(st *catalog.State, m, old *argonv1.Machine) error {
	is, had := ops.Resource{Kind: "machine", Name: m.GetMeta().GetName()}, old.GetSpec().GetNetworks()
	if len(m.GetSpec().GetNetworks()) == 0 {
		return ops.Invalidf("%s: 0 network interfaces: give 1 to %d", is, networkops.MaxNetworks)
	}
	for _, n := range m.GetSpec().GetNetworks() {
		n.NetworkId = networkops.NetworkID(st, n.GetNetworkId())
		// Where it stays it keeps its address, if no other is asked for.
		if i := slices.IndexFunc(had, func(h *argonv1.NetworkInterface) bool { return h.GetNetworkId() == n.GetNetworkId() }); i >= 0 && len(n.GetAddresses()) == 0 {
			n.Addresses = had[i].GetAddresses()
		}
	}
	if err := networkops.CheckMACsFree(st, m.GetMeta().GetName(), m.GetSpec().GetNetworks()); err != nil {
		return err
	}
	if m.GetAssignment().GetServerId() == "" {
		m.Spec.Networks = machines.Interfaces(m.GetMeta().GetId(), m.GetSpec().GetNetworks(), had)
	} else if err := plugNetworks(st, m, old); err != nil {
		return err
	}
	// One without a hardware address may have got another's.
	return cmp.Or(networkops.CheckNetworks(m.GetMeta().GetName(), m.GetSpec().GetNetworks()), networkops.JoinNetworks(st, m), networkops.CheckPortsRoutable(st, m), networkops.CheckFloatingIPsRoutable(st, m))
}

// plugNetworks gives each interface that is not as it was a hardware address that the guest
// has not got yet.
func plugNetworks(st *catalog.State, m, old *argonv1.Machine) error {
	name, wanted, had := m.GetMeta().GetName(), m.GetSpec().GetNetworks(), old.GetSpec().GetNetworks()
	is := ops.Resource{Kind: "machine", Name: name}
	if len(had) == 0 { // QEMU gave the one that it has its address
		return ops.Errorf(ops.ReasonRunning, "%s: its virtual hardware predates NIC hot-plug, so NICs cannot change while it is running", is).
			Suggest(ops.Remedy(ops.ActionStop, "machine", name))
	}
	var busy []string
	for _, d := range record.InForce(old).GetNetworks() {
		busy = append(busy, d.GetId())
	}
	for i, n := range wanted {
		before := asBefore(n, i, had)
		switch {
		case i == 0 && before != had[0]:
			return ops.Errorf(ops.ReasonRunning, "%s: published ports forward to the first NIC, which cannot change while the machine is running", is).
				Suggest(ops.Remedy(ops.ActionStop, "machine", name))
		case before != nil:
			n.Mac = before.GetMac()
		case slices.Contains(busy, n.GetMac()):
			return ops.Errorf(ops.ReasonRunning, "%s: its guest has a network card %s, which it has to let go of first: give the new one another hardware address, or stop the machine", is, n.GetMac())
		}
	}
	m.Spec.Networks = machines.Interfaces(m.GetMeta().GetId(), wanted, nil, busy...)
	return reaches(st, m)
}

// asBefore is the interface that there was of what is asked for; nil: it is to be another. One
// in no network is known by its place, or by its hardware address.
func asBefore(asked *argonv1.NetworkInterface, place int, had []*argonv1.NetworkInterface) *argonv1.NetworkInterface {
	is := func(h *argonv1.NetworkInterface) bool {
		return asked.GetNetworkId() == h.GetNetworkId() && slices.Equal(asked.GetAddresses(), h.GetAddresses()) &&
			(asked.GetMac() == "" || asked.GetMac() == h.GetMac())
	}
	if place < len(had) && is(had[place]) {
		return had[place]
	}
	if i := slices.IndexFunc(had, is); i >= 0 && asked.GetMac()+asked.GetNetworkId() != "" {
		return had[i]
	}
	return nil
}

// reaches refuses networks that the server that a machine runs on does not reach.
func reaches(st *catalog.State, m *argonv1.Machine) error {
	s := st.Servers.Get(m.GetAssignment().GetServerId())
	is, on := ops.Resource{Kind: "machine", Name: m.GetMeta().GetName()}, s.GetMeta().GetName()
	if record.InNetwork(m) && !record.HasCapability(s, record.CapNetworks) {
		return ops.Errorf(ops.ReasonUnsuitable, "%s runs on server %s, which can't have networks: see that server's log, or migrate the machine first", is, on)
	}
	for _, n := range m.GetSpec().GetNetworks() {
		if lan := st.Networks.Get(n.GetNetworkId()).GetSpec().GetBridged(); lan != nil && !record.Leads(s, lan) {
			return ops.Errorf(ops.ReasonUnsuitable, "%s runs on server %s, which has no %s: migrate it first", is, on, record.WayTo(lan))
		}
	}
	return nil
}
