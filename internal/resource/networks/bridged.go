package networks

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file validates bridged networks, which are external networks that are reached through the
// servers' own bridges.

// checkUplink rejects a bridged network whose bridge and VLAN are taken, or that no server can connect to.
func checkUplink(st *catalog.State, is resource.Object, lan *argonv1.Bridged) error {
	for n := range st.Networks.Values() {
		if other := n.GetSpec().GetBridged(); other.GetBridge() == lan.GetBridge() && other.GetVlan() == lan.GetVlan() {
			return resource.Errorf(resource.ReasonInUse, "%s: network %s already uses this bridge and VLAN",
				is, record.QualifiedName(n))
		}
	}
	nics, bridges, vlans := 0, 0, 0
	for s := range st.Servers.Values() {
		if record.NIC(s, lan.GetBridge()) != nil { // The NIC may be in a bridge of another network that is being removed.
			nics++
		} else if slices.Contains(s.GetBridges(), lan.GetBridge()) {
			bridges++
		}
		if record.HasCapability(s, record.CapVLANs) {
			vlans++
		}
	}
	switch {
	case bridges+nics == 0:
		return resource.Errorf(resource.ReasonUnsuitable, "%s: no server has a bridge named %.20q; %s",
			is, lan.GetBridge(), describeBridges(st))
	case lan.GetVlan() != 0 && vlans == 0:
		return resource.Errorf(resource.ReasonUnsuitable, "%s: no server supports VLANs: their kernels lack the module 8021q", is)
	case lan.GetNic() && nics == 0:
		return resource.Invalidf("%s: %s is already a bridge: do not request that a bridge be created for it", is, lan.GetBridge())
	case lan.GetVlan() == 0 && !lan.GetNic() && bridges == 0:
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: %s is a NIC, not a bridge: request that each server create a bridge for the NIC and move the NIC's addresses to it",
			is, lan.GetBridge())
	}
	return nil
}

// problemsWith returns the known reasons why servers cannot connect to a bridged network.
func problemsWith(st *catalog.State, lan *argonv1.Bridged) (list []string) {
	for _, s := range resource.SortedRecords(&st.Servers) {
		problem := ""
		switch nic := record.NIC(s, lan.GetBridge()); {
		case record.SupportsBridged(s, lan):
		case lan.GetVlan() != 0 && !record.HasCapability(s, record.CapVLANs):
			problem = "its kernel does not support VLANs (module 8021q)"
		case lan.GetNic():
			problem = nic.GetProblem()
		}
		if problem != "" {
			list = append(list, s.GetMeta().GetName()+": "+problem)
		}
	}
	return list
}

// validateAddresses validates the subnet, address range and gateway of a bridged network.
func validateAddresses(lan *argonv1.Bridged) error {
	switch n := len(lan.GetSubnets()); {
	case n == 0 && lan.GetRange()+lan.GetGateway() == "":
		return nil // Machines use the external network's own address assignment.
	case n == 0:
		return errors.New("a range or gateway requires a subnet")
	case n > 1 || strings.Contains(lan.GetSubnets()[0], ":"):
		return errors.New("specify exactly one IPv4 subnet")
	case lan.GetRange() == "":
		const advice = "specify the addresses that are free for machines, such as --range 192.0.2.100-192.0.2.150"
		return fmt.Errorf("subnet %s is shared with other hosts: %s", lan.GetSubnets()[0], advice)
	}
	p, err := ipam.ParseSubnet(lan.GetSubnets()[0])
	if err != nil {
		return err
	}
	r, err := ipam.ParseRange(lan.GetRange())
	if err = cmp.Or(err, ipam.CheckHost(p, r.First), ipam.CheckHost(p, r.Last)); err != nil || lan.GetGateway() == "" {
		return err
	}
	switch gateway, err := netip.ParseAddr(lan.GetGateway()); {
	case err != nil:
		return fmt.Errorf("gateway %.50q is not an IP address", lan.GetGateway())
	case ipam.CheckHost(p, gateway) != nil:
		return fmt.Errorf("gateway: %w", ipam.CheckHost(p, gateway))
	case r.Contains(gateway):
		return fmt.Errorf("gateway address %s is in the range %s", gateway, r)
	}
	return nil
}

// checkRangeFree rejects a bridged network whose subnet or range has addresses that are in use elsewhere.
func checkRangeFree(st *catalog.State, n *catalogv1.Network) error {
	is, subnets, r := networkObject(n), record.Subnets(n), record.Range(n)
	own := record.Subnets(st.Networks.Get(n.GetMeta().GetId()))
	taken, whose := takenSubnets(st)
	for i, other := range taken {
		switch {
		case slices.Contains(own, other):
		case other.IsSingleIP() && r.Contains(other.Addr()): // Servers may be in the subnet, but not in the range.
			return resource.Errorf(resource.ReasonInUse, "%s: %s has %s, which is in the range %s: choose another range",
				is, whose[i], other.Addr(), r)
		case !other.IsSingleIP() && ipam.Overlapping(other, subnets) >= 0:
			return resource.Errorf(resource.ReasonInUse, "%s: subnet %s overlaps %s of %s", is, subnets[0], other, whose[i])
		}
	}
	return nil
}

// validatePeer validates the BGP peer to which a bridged network's addresses are announced.
func validatePeer(lan *argonv1.Bridged) error {
	switch peer := lan.GetBgpPeer(); {
	case peer == nil:
	case !isHostAddress(peer.GetAddress()):
		return fmt.Errorf("BGP peer %.50q is not a valid unicast IP address", peer.GetAddress())
	case lan.GetVlan() != 0:
		return errors.New("a VLAN has no addresses to announce to a BGP peer")
	}
	return nil
}

func isHostAddress(text string) bool {
	ip, err := netip.ParseAddr(text)
	return err == nil && !ip.Is4In6() && ip.Zone() == "" && ip.IsGlobalUnicast()
}

// checkFreeInBridged returns an error if an IP address belongs to a machine in the bridged network,
// or could be assigned to a machine there. It is used when the address is requested for another
// kind of resource, such as a floating IP.
func checkFreeInBridged(st *catalog.State, n *catalogv1.Network, is resource.Object, a netip.Addr) error {
	if r := record.Range(n); r.Contains(a) {
		return resource.Errorf(resource.ReasonInUse,
			"%s: network %s assigns the range %s to machines: choose another address", is, n.GetMeta().GetName(), r)
	}
	for _, m := range addressUsers(st, n, a) {
		return resource.Errorf(resource.ReasonInUse, "%s: %s has %s already: choose another address",
			is, resource.Describe(st, record.Noun(m), m), a)
	}
	if owner := otherApp(st, "", st.AppsWithAddress(n.GetMeta().GetId(), a.String())); owner != "" {
		return resource.Errorf(resource.ReasonInUse, "%s: %s has %s already: choose another address", is, owner, a)
	}
	lan := n.GetSpec().GetBridged()
	for _, p := range record.Subnets(n) {
		if err := ipam.CheckHost(p, a); err != nil && p.Contains(a) {
			return resource.Invalidf("%s: %w", is, err)
		}
	}
	if record.SameAddress(lan.GetBgpPeer().GetAddress(), a.String()) {
		return resource.Errorf(resource.ReasonInUse, "%s: the BGP peer has %s already: choose another address", is, a)
	}
	if a.String() == lan.GetGateway() {
		return resource.Errorf(resource.ReasonInUse,
			"%s: the gateway of network %s has %s already: choose another address", is, n.GetMeta().GetName(), a)
	}
	return nil
}

// CheckAddressUnused returns an error if an address belongs to a server, a floating IP, a machine or
// an overlay network, or if a bridged network could assign it to a machine.
func CheckAddressUnused(st *catalog.State, is resource.Object, a netip.Addr) error {
	var bridged []netip.Prefix
	for n := range st.Networks.Values() {
		if n.GetSpec().GetBridged() == nil {
			continue
		}
		if err := checkFreeInBridged(st, n, is, a); err != nil {
			return err
		}
		bridged = append(bridged, record.Subnets(n)...)
	}
	taken, whose := takenSubnets(st)
	if i := slices.IndexFunc(taken, func(p netip.Prefix) bool { return p.Contains(a) && !slices.Contains(bridged, p) }); i >= 0 {
		return resource.Errorf(resource.ReasonInUse, "%s: %s has %s already: choose another address", is, whose[i], a)
	}
	return nil
}

// checkOnLink returns an error if an address is outside the subnets of all servers, because no
// server would then answer for it on the local network.
func checkOnLink(st *catalog.State, is resource.Object, a netip.Addr) error {
	known := false
	for s := range st.Servers.Values() {
		for _, text := range s.GetHostAddresses() {
			p, err := netip.ParsePrefix(text)
			known = known || err == nil
			if err == nil && p.Contains(a) {
				if err := ipam.CheckHost(p.Masked(), a); err != nil {
					return resource.Invalidf("%s: %w", is, err)
				}
				return nil
			}
		}
	}
	if known {
		return resource.Invalidf("%s: no server has an address in the subnet of %s, so none would answer ARP or NDP requests for it", is, a)
	}
	return nil
}

// checkAddress returns an error if an address cannot be assigned to a machine in the network. In a
// bridged network the operator is responsible for choosing a free address, so the only conflicts
// detected are with the cluster's infrastructure, floating IPs, the gateway and the BGP peer.
func checkAddress(st *catalog.State, n *catalogv1.Network, p netip.Prefix, a netip.Addr) error {
	lan := n.GetSpec().GetBridged()
	if lan == nil {
		return ipam.Check(p, a)
	}
	if owner, ok := workload.Infrastructure(st)[a]; ok {
		return fmt.Errorf("%s has the address %s already", owner, a)
	}
	for other := range st.FloatingIPs.Values() {
		if other.GetSpec().GetNetworkId() == n.GetMeta().GetId() && slices.Contains(other.GetSpec().GetIps(), a.String()) {
			return fmt.Errorf("%s has the address %s already", resource.Describe(st, "floating-ip", other), a)
		}
	}
	if a.String() == lan.GetGateway() {
		return fmt.Errorf("address %s belongs to the gateway", a)
	}
	if record.SameAddress(lan.GetBgpPeer().GetAddress(), a.String()) {
		return fmt.Errorf("address %s belongs to the BGP peer", a)
	}
	return ipam.CheckHost(p, a)
}

// serversWithout returns the names of the servers that cannot connect to a bridged network.
func serversWithout(st *catalog.State, lan *argonv1.Bridged) (names []string) {
	for _, s := range resource.SortedRecords(&st.Servers) {
		if !record.SupportsBridged(s, lan) {
			names = append(names, s.GetMeta().GetName())
		}
	}
	return names
}

func describeBridges(st *catalog.State) string {
	var names []string
	for s := range st.Servers.Values() {
		names = append(names, s.GetBridges()...)
		for _, c := range s.GetNics() {
			names = append(names, c.GetName())
		}
	}
	slices.Sort(names)
	if names = slices.Compact(names); len(names) == 0 {
		return "the servers have no bridges: create one as described in the networking documentation"
	}
	return "available devices: " + strings.Join(names, ", ")
}

// CheckPortsRoutable returns an error if a machine has published ports but the servers do not know
// its IP address, and so cannot forward to it.
func CheckPortsRoutable(st *catalog.State, m *catalogv1.Machine) error {
	if err := checkClientIP(st, resource.Object{Kind: "machine", Name: m.GetMeta().GetName()}, m.GetSpec()); err != nil {
		return err
	}
	if len(m.GetSpec().GetPorts()) == 0 || len(m.GetSpec().GetNetworks()) == 0 {
		return nil
	}
	n := st.Networks.Get(m.GetSpec().GetNetworks()[0].GetNetworkId())
	if n.GetSpec().GetBridged() == nil {
		return nil
	}
	return resource.Invalidf("%s: cannot publish ports: it is directly reachable at its own address in network %s",
		resource.Object{Kind: "machine", Name: m.GetMeta().GetName()}, n.GetMeta().GetName())
}
