package filter

import (
	"encoding/binary"
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// wireGuardPrefix is the name prefix of the WireGuard devices (layout.WireGuard).
const wireGuardPrefix = layout.Prefix + "w"

// onlyEncrypted adds rules that allow the VXLAN traffic of encrypted networks only on the WireGuard
// device. The rules apply in both directions, regardless of the device's state. They also block all
// other traffic on the WireGuard device.
func onlyEncrypted(c *nftables.Conn, t *nftables.Table, networks []layout.Network) error {
	chain := func(name string, at *nftables.ChainHook) rules {
		return filterChain(c, t, name, at, nftables.ChainPriorityFilter)
	}
	inner := join(protocol(udp), port(layout.InnerPort))
	chain("encrypted_out", nftables.ChainHookOutput).add(join(inner, not(to(wireGuardPrefix)), drop))
	input := chain("encrypted_in", nftables.ChainHookInput)
	input.add(
		join(inner, not(from(wireGuardPrefix)), drop),
		join(not(from(wireGuardPrefix)), accept),
	)
	for _, n := range networks {
		if !n.Encrypted {
			continue
		}
		member, err := fromPeerOf(c, t, n)
		if err != nil {
			return err
		}
		input.add(join(inner, member, accept))
	}
	input.add(
		join(protocol(icmp6), accept), // lets an operator ping through the tunnel
		drop,
	)
	chain("encrypted_through", nftables.ChainHookForward).add(join(from(wireGuardPrefix), drop), join(to(wireGuardPrefix), drop))
	return nil
}

// vni locates the network identifier in the VXLAN header (RFC 7348). The offset is relative to the
// UDP header.
var vni = packetField{transportHeader, 8 + 4, 3}

// fromPeerOf matches the VXLAN packets of an encrypted network whose sender is a server with a
// workload in that network. This check is needed because all encrypted networks share one WireGuard
// device. WireGuard authenticates the source address, but accepts any VXLAN network identifier
// (VNI) from any peer.
func fromPeerOf(c *nftables.Conn, t *nftables.Table, n layout.Network) (exprs, error) {
	peers := &nftables.Set{Table: t, Name: fmt.Sprintf("peers%d", n.Number), KeyType: nftables.TypeIP6Addr}
	var elements []nftables.SetElement
	for _, p := range n.Peers {
		elements = append(elements, nftables.SetElement{Key: p.Inner.AsSlice()})
	}
	if err := addSet(c, peers, elements); err != nil {
		return nil, fmt.Errorf("add the peer servers of network %s to an nftables set: %w", n.Name, err)
	}
	inNetwork := exprs{vni.load(1), equals(binary.BigEndian.AppendUint32(nil, n.Number)[1:])}
	return join(inNetwork, family(nftables.TableFamilyIPv6), source6.inSet(peers)), nil
}

// tunnelPortIn matches the datagrams that have one of the servers' tunnel ports in a field.
func tunnelPortIn(field packetField) exprs {
	between := &expr.Range{
		Op: expr.CmpOpEq, Register: 1, FromData: []byte{layout.Port >> 8, layout.Port & 0xff},
		ToData: []byte{layout.InnerPort >> 8, layout.InnerPort & 0xff},
	}
	return join(protocol(udp), exprs{field.load(1), between})
}

// closeTunnelsTo returns the rules for a bridged NIC. It can forge its source, and so make a server answer into a tunnel.
func closeTunnelsTo(nic exprs) []exprs {
	return []exprs{join(nic, tunnelPortIn(destinationPort), drop), join(nic, tunnelPortIn(sourcePortField), drop)}
}
