package filter

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// vxlans is the prefix of the names of VXLAN devices (layout.Network.Tunnel).
const vxlans = layout.Prefix + "v"

// closeClusterPorts drops TCP segments from workloads to the cluster ports, on which servers listen
// for each other and for administrators. The rule filters at the workload's device, so it covers
// both overlay and bridged networks. It also runs before NAT replaces the source address with this
// server's address. It also keeps workloads from lowering the path MTU between servers.
func closeClusterPorts(c *nftables.Conn, t *nftables.Table, u layout.Underlay) error {
	of4, of6, err := addressSets(c, t, "cluster", u.Addresses)
	if err != nil {
		return err
	}
	toCluster, err := matchEndpoints(c, t, "cluster", of4, of6, u.Ports)
	r := bridgeChain(c, t, "cluster_ports", nftables.ChainHookPrerouting)
	r.add(join(not(from(taps)), accept))
	for _, match := range toCluster {
		r.add(join(match, drop))
	}
	r.add(dropErrorsAbout(of4, of6)...)
	return err
}

// dropErrorsAbout returns rules against the ICMP errors that would lower the path MTU to an address in the sets. An error
// quotes the header of the packet that was too large. Honest errors are never fragmented, and a first fragment can hide the
// quoted address, so the rules drop those too.
func dropErrorsAbout(of4, of6 *nftables.Set) []exprs {
	const unreachable, packetTooBig, quoted = 3, 2, 8
	about := func(v ipVersion, set *nftables.Set) exprs {
		return packetField{transportHeader, quoted + v.destination, v.size}.inSet(set)
	}
	error4 := join(etherType(ip4), protocol(icmp), icmpType(unreachable))
	error6 := join(etherType(ip6), protocol(icmp6), icmpType(packetTooBig))
	return []exprs{
		join(error4, about(ipv4, of4), drop), join(error4, moreFragments4(), drop),
		join(error6, about(ipv6, of6), drop), join(error6, fragment6(), drop), // Only a fragment has the header to load.
	}
}

// dropClaims adds rules against the ARP and NDP messages with which a workload would attract the traffic for a server or for a
// Ceph daemon. A host in that position can take over Ceph's clients (decision 0131).
func dropClaims(r rules, u layout.Underlay) error {
	of4, of6, err := addressSets(r.conn, r.table, "reserved", slices.Concat(u.Addresses, u.Storage, u.StorageClients))
	ndp := join(etherType(ip6), protocol(icmp6))
	r.add(
		join(etherType(unix.ETH_P_ARP), arpSenderIP.inSet(of4), spoofed),
		join(ndp, icmpType(neighbourAdvertisement), ndpTarget.inSet(of6), spoofed),
		join(ndp, icmpType(neighbourSolicitation), source6.inSet(of6), spoofed),
		join(ndp, icmpType(routerSolicitation), source6.inSet(of6), spoofed),
	)
	return err
}

// closeStoragePorts drops the TCP segments that this server would route from a workload to a Ceph daemon.
func closeStoragePorts(c *nftables.Conn, t *nftables.Table, u layout.Underlay) error {
	if len(u.Storage) == 0 {
		return nil
	}
	of4, of6, err := addressSets(c, t, "storage", u.Storage)
	if err != nil {
		return err
	}
	toStorage, err := matchEndpoints(c, t, "storage", of4, of6, driver.DaemonPorts())
	r := filterChain(c, t, "storage_ports", nftables.ChainHookForward, nftables.ChainPriorityFilter)
	for _, match := range toStorage {
		r.add(join(from(bridges), not(to(bridges)), match, drop))
	}
	return err
}

// matchEndpoints returns one match for each IP version, for TCP segments to any of the ports at any of the addresses.
// It adds the set NAME_ports.
func matchEndpoints(c *nftables.Conn, t *nftables.Table, name string, of4, of6 *nftables.Set, ports []uint16) ([]exprs, error) {
	portSet := &nftables.Set{Table: t, Name: name + "_ports", KeyType: nftables.TypeInetService}
	var elements []nftables.SetElement
	for _, p := range ports {
		elements = append(elements, nftables.SetElement{Key: binary.BigEndian.AppendUint16(nil, p)})
	}
	if err := addSet(c, portSet, elements); err != nil {
		return nil, err
	}
	toPort := join(protocol(tcp), destinationPort.inSet(portSet))
	return []exprs{
		join(etherType(ip4), addressInSet(of4, ipv4.destination, ipv4.size), toPort),
		join(etherType(ip6), addressInSet(of6, ipv6.destination, ipv6.size), toPort),
	}, nil
}

// dropForgedFrames adds rules that drop forged frames arriving from a VXLAN device. Servers tunnel
// only unicast frames addressed to a workload, so any broadcast frame, multicast frame or frame for
// the gateway must be forged. With these rules, an attacker can inject a frame only by knowing a
// workload's MAC address. A learning network also tunnels the multicast frames of its workloads.
func dropForgedFrames(c *nftables.Conn, t *nftables.Table, networks []layout.Network) {
	groupBit := []byte{1, 0, 0, 0, 0, 0}
	multicast := join(masked(linkHeader, 0, groupBit), exprs{equals(groupBit)})
	in, out := bridgeChain(c, t, "from_vxlan", nftables.ChainHookPrerouting),
		bridgeChain(c, t, "from_host_to_vxlan", nftables.ChainHookOutput)
	for _, n := range networks {
		if n.Learning || n.VLAN != 0 { // The uplink of a VLAN is named like a VXLAN device.
			in.add(join(from(n.Tunnel()+"\x00"), accept))
			out.add(join(to(n.Tunnel()+"\x00"), multicast, drop)) // Every server has its own gateway.
		}
	}
	in.add(join(from(vxlans), multicast, drop))
	bridgeChain(c, t, "from_vxlan_to_host", nftables.ChainHookInput).add(join(from(vxlans), drop))
}

// wrongDestination returns rules for an inet table that drop packets whose destination is none of this server's tunnel
// addresses.
func wrongDestination(u layout.Underlay) []exprs {
	local := u.Local
	if !local.IsValid() {
		return nil
	}
	own, other, v := nftables.TableFamilyIPv4, nftables.TableFamilyIPv6, ipv4
	if local.Is6() {
		own, other, v = other, own, ipv6
	}
	destination := packetField{networkHeader, v.destination, v.size}
	elsewhere := not(addressIs(local, destination))
	if u.Fallback.IsValid() {
		elsewhere = join(elsewhere, not(addressIs(u.Fallback, destination)))
	}
	return []exprs{join(family(other), drop), join(family(own), elsewhere, drop)}
}

// rewriteTunnelSource gives the VXLAN packets on the data network a source address in that network, for reverse path filters. A
// VXLAN device has only one source address, and a change of that address would interrupt the traffic to all other servers.
func rewriteTunnelSource(c *nftables.Conn, t *nftables.Table, u layout.Underlay) error {
	if len(u.Rerouted) == 0 {
		return nil
	}
	of4, of6, err := addressSets(c, t, "rerouted", u.Rerouted)
	if err != nil {
		return err
	}
	own, v, rerouted := nftables.TableFamilyIPv4, ipv4, of4
	if u.Fallback.Is6() {
		own, v, rerouted = nftables.TableFamilyIPv6, ipv6, of6
	}
	output := filterChain(c, t, "rerouted", nftables.ChainHookOutput, nftables.ChainPriorityRaw)
	output.add(join(family(own), protocol(udp), port(layout.Port), addressInSet(rerouted, v.destination, v.size),
		exprs{&expr.Immediate{Register: 1, Data: u.Fallback.AsSlice()}}, v.write(1, v.source)))
	return nil
}

func bridgeChain(c *nftables.Conn, t *nftables.Table, name string, hook *nftables.ChainHook) rules {
	return filterChain(c, t, name, hook, nftables.ChainPriorityRef(-290))
}

// addressSets adds the sets NAME4 and NAME6 to a table.
func addressSets(c *nftables.Conn, t *nftables.Table, name string, addresses []netip.Addr) (of4, of6 *nftables.Set, err error) {
	of4 = &nftables.Set{Table: t, Name: name + "4", KeyType: nftables.TypeIPAddr}
	of6 = &nftables.Set{Table: t, Name: name + "6", KeyType: nftables.TypeIP6Addr}
	var in4, in6 []nftables.SetElement
	for _, a := range addresses {
		if key := (nftables.SetElement{Key: a.AsSlice()}); a.Is4() {
			in4 = append(in4, key)
		} else {
			in6 = append(in6, key)
		}
	}
	return of4, of6, errors.Join(addSet(c, of4, in4), addSet(c, of6, in6))
}
