package filter

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// vxlans is the prefix of the names of VXLAN devices (layout.Network.Tunnel).
const vxlans = layout.Prefix + "v"

// closeClusterPorts drops TCP segments from workloads to the cluster ports, on which servers listen
// for each other and for administrators. The rule filters at the workload's device, so it covers
// both overlay and bridged networks. It also runs before NAT replaces the source address with this
// server's address.
func closeClusterPorts(c *nftables.Conn, t *nftables.Table, u layout.Underlay) error {
	ports := &nftables.Set{Table: t, Name: "cluster_ports", KeyType: nftables.TypeInetService}
	var elements []nftables.SetElement
	for _, p := range u.Ports {
		elements = append(elements, nftables.SetElement{Key: binary.BigEndian.AppendUint16(nil, p)})
	}
	servers4, servers6, err := addressSets(c, t, u.Addresses)
	if err := errors.Join(err, addSet(c, ports, elements)); err != nil {
		return err
	}
	toClusterPort := join(protocol(tcp), exprs{
		packetField{transportHeader, 2, 2}.load(1),
		&expr.Lookup{SourceRegister: 1, SetName: ports.Name, SetID: ports.ID},
	})
	bridgeChain(c, t, "cluster_ports", nftables.ChainHookPrerouting).add(
		join(not(from(taps)), accept),
		join(etherType(ip4), addressInSet(servers4, ipv4.destination, ipv4.size), toClusterPort, drop),
		join(etherType(ip6), addressInSet(servers6, ipv6.destination, ipv6.size), toClusterPort, drop),
	)
	return nil
}

// dropForgedFrames adds rules that drop forged frames arriving from a VXLAN device. Servers tunnel
// only unicast frames addressed to a workload, so any broadcast frame, multicast frame or frame for
// the gateway must be forged. With these rules, an attacker can inject a frame only by knowing a
// workload's MAC address. A learning network also tunnels the multicast frames of its workloads.
func dropForgedFrames(c *nftables.Conn, t *nftables.Table, networks []layout.Network) {
	groupBit := []byte{1, 0, 0, 0, 0, 0}
	multicast := join(masked(linkHeader, 0, groupBit), exprs{equals(groupBit)})
	in, out := bridgeChain(c, t, "from_vxlan", nftables.ChainHookPrerouting), bridgeChain(c, t, "from_host_to_vxlan", nftables.ChainHookOutput)
	for _, n := range networks {
		if n.Learning || n.VLAN != 0 { // The uplink of a VLAN is named like a VXLAN device.
			in.add(join(from(n.Tunnel()+"\x00"), accept))
			out.add(join(to(n.Tunnel()+"\x00"), multicast, drop)) // Every server has its own gateway.
		}
	}
	in.add(join(from(vxlans), multicast, drop))
	bridgeChain(c, t, "from_vxlan_to_host", nftables.ChainHookInput).add(join(from(vxlans), drop))
}

// wrongDestination returns rules for an inet table that drop packets whose destination is not the
// given address.
func wrongDestination(local netip.Addr) []exprs {
	if !local.IsValid() {
		return nil
	}
	own, other, v := nftables.TableFamilyIPv4, nftables.TableFamilyIPv6, ipv4
	if local.Is6() {
		own, other, v = other, own, ipv6
	}
	return []exprs{
		join(family(other), drop),
		join(family(own), not(addressIs(local, packetField{networkHeader, v.destination, v.size})), drop),
	}
}

func bridgeChain(c *nftables.Conn, t *nftables.Table, name string, hook *nftables.ChainHook) rules {
	return rules{c, t, c.AddChain(&nftables.Chain{
		Table: t, Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: nftables.ChainPriorityRef(-290),
	})}
}

// addressSets adds the sets servers4 and servers6 to a table.
func addressSets(c *nftables.Conn, t *nftables.Table, servers []netip.Addr) (of4, of6 *nftables.Set, err error) {
	of4 = &nftables.Set{Table: t, Name: "servers4", KeyType: nftables.TypeIPAddr}
	of6 = &nftables.Set{Table: t, Name: "servers6", KeyType: nftables.TypeIP6Addr}
	var in4, in6 []nftables.SetElement
	for _, a := range servers {
		if key := (nftables.SetElement{Key: a.AsSlice()}); a.Is4() {
			in4 = append(in4, key)
		} else {
			in6 = append(in6, key)
		}
	}
	return of4, of6, errors.Join(addSet(c, of4, in4), addSet(c, of6, in6))
}
