package machines

import (
	"cmp"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file changes the networks of a machine. On a running guest, a changed interface is replaced:
// a new NIC is hot-plugged and the old NIC is unplugged. The replacement makes every guest OS
// request an address again.

// setNetworks joins the machine to the networks in its updated spec.
func setNetworks(st *catalog.State, m, old *catalogv1.Machine) error {
	is, had := subject(m), old.GetSpec().GetNetworks()
	if len(m.GetSpec().GetNetworks()) == 0 {
		return resource.Invalidf("%s: no network interfaces (want 1-%d)", is, networks.MaxNetworks)
	}
	for _, n := range m.GetSpec().GetNetworks() {
		n.NetworkId = networks.NetworkID(st, n.GetNetworkId())
		// An interface that stays in its network keeps its addresses unless others are requested.
		i := slices.IndexFunc(had, func(h *argonv1.NetworkInterface) bool { return h.GetNetworkId() == n.GetNetworkId() })
		if i >= 0 && len(n.GetAddresses()) == 0 {
			n.Addresses = had[i].GetAddresses()
		}
	}
	if err := networks.CheckMACsFree(st, old.GetMeta().GetName(), m.GetSpec().GetNetworks()); err != nil {
		return err
	}
	if m.GetAssignment().GetServerId() == "" {
		m.Spec.Networks = workload.Interfaces(m.GetMeta().GetId(), m.GetSpec().GetNetworks(), had)
	} else if err := hotplugNetworks(st, m, old); err != nil {
		return err
	}
	// Validate again, because a generated MAC address may duplicate that of another interface.
	if err := networks.CheckNetworks(m.GetMeta().GetName(), m.GetSpec().GetNetworks()); err != nil {
		return err
	}
	if err := networks.JoinNetworks(st, m); err != nil {
		return err
	}
	return cmp.Or(networks.CheckPortsRoutable(st, m), networks.CheckFloatingIPsRoutable(st, m))
}

// hotplugNetworks gives each changed interface a MAC address that differs from those of the guest's
// current NICs. The interface is then hot-plugged as a new NIC.
func hotplugNetworks(st *catalog.State, m, old *catalogv1.Machine) error {
	name, wanted, had := m.GetMeta().GetName(), m.GetSpec().GetNetworks(), old.GetSpec().GetNetworks()
	is := subject(m)
	if len(had) == 0 { // QEMU chose the MAC address of the only NIC
		return resource.Errorf(resource.ReasonRunning, "%s: its record lists no NIC, so NICs cannot change while it is running", is).
			Suggest(resource.Remedy(resource.ActionStop, "machine", name))
	}
	var busy []string
	for _, d := range record.EffectiveHardware(old).GetNetworks() {
		busy = append(busy, d.GetId())
	}
	for i, n := range wanted {
		before := matchInterface(n, i, had)
		switch {
		case i == 0 && before != had[0]:
			return resource.Errorf(resource.ReasonRunning,
				"%s: the first NIC cannot change while the machine is running", is).
				Suggest(resource.Remedy(resource.ActionStop, "machine", name))
		case before != nil:
			n.Mac, n.Addresses = before.GetMac(), before.GetAddresses()
		case slices.Contains(busy, n.GetMac()):
			return resource.Errorf(resource.ReasonRunning,
				"%s: the guest has not released the NIC with MAC address %s: use another MAC address for the new NIC, or stop the machine",
				is, n.GetMac())
		}
	}
	m.Spec.Networks = workload.Interfaces(m.GetMeta().GetId(), wanted, nil, busy...)
	describeRemovedNICs(st, m, had)
	return checkNetworksReachable(st, m)
}

// describeRemovedNICs records how the removed NICs look to the guest, which may keep them. After a live migration or a
// resume, it needs identical devices, even if their networks no longer exist.
func describeRemovedNICs(st *catalog.State, m *catalogv1.Machine, had []*argonv1.NetworkInterface) {
	for _, d := range m.GetAssignment().GetActiveHardware().GetNetworks() {
		switch nic := record.InterfaceWithMAC(had, d.GetId()); {
		case nic == nil, record.InterfaceWithMAC(m.GetSpec().GetNetworks(), d.GetId()) != nil:
		case nic.GetNetworkId() == "":
			d.UserMode = true
		default:
			d.Mtu = uint32(layout.AdvertisedMTU(st.Networks.Get(nic.GetNetworkId())))
		}
	}
}

// matchInterface returns the existing interface that matches the requested one, or nil if a new NIC
// is needed. An interface that is in no network is matched by position or by MAC address.
func matchInterface(requested *argonv1.NetworkInterface, place int, had []*argonv1.NetworkInterface) *argonv1.NetworkInterface {
	is := func(h *argonv1.NetworkInterface) bool {
		isNew := func(address string) bool { return !slices.Contains(h.GetAddresses(), address) }
		return requested.GetNetworkId() == h.GetNetworkId() && !slices.ContainsFunc(requested.GetAddresses(), isNew) &&
			(requested.GetMac() == "" || requested.GetMac() == h.GetMac())
	}
	if place < len(had) && is(had[place]) {
		return had[place]
	}
	if i := slices.IndexFunc(had, is); i >= 0 && requested.GetMac()+requested.GetNetworkId() != "" {
		return had[i]
	}
	return nil
}

// checkNetworksReachable returns an error if the machine's server cannot reach one of the machine's
// networks.
func checkNetworksReachable(st *catalog.State, m *catalogv1.Machine) error {
	s := st.Servers.Get(m.GetAssignment().GetServerId())
	is, on := subject(m), s.GetMeta().GetName()
	if record.InNetwork(m) && !record.HasCapability(s, record.CapNetworks) {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s runs on server %s, which does not support networks: check that server's log, or migrate the machine first", is, on)
	}
	for _, n := range m.GetSpec().GetNetworks() {
		if lan := st.Networks.Get(n.GetNetworkId()).GetSpec().GetBridged(); lan != nil && !record.SupportsBridged(s, lan) {
			return resource.Errorf(resource.ReasonUnsuitable, "%s runs on server %s, which has no %s: migrate it first",
				is, on, record.BridgedRequirement(lan))
		}
	}
	return nil
}
