package filter

import (
	"encoding/binary"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/host/proc/confine"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file restricts the guests that use this host's sockets: machines with a user-mode NIC, and containers in the host network.
// Package loopback closes the host's ports to them, also on a server without networks. The rules that keep them from posing as a
// floating IP are in nat.go, because those must change together with the floating IPs.

// closeOverlays keeps those guests out of the overlays, and away from their gateways. Like external hosts, they need a floating IP.
// The table must be in the inet family, because a bridge can carry IPv6 even if no network has an IPv6 subnet.
func closeOverlays(c *nftables.Conn, t *nftables.Table, networks []layout.Network) {
	const chain = "from_host_sockets"
	guest := addChain(c, t, chain)
	// IPV6_FREEBIND needs no privilege. NAT would track a packet from a workload's address, and route the "replies" to that workload.
	guest.add(join(not(localSource()), drop))
	guest.add(join(redirected(), accept), join(to(bridges), drop))
	guest.add(join(to(taps), drop), join(to(vxlans), drop)) // SO_BINDTODEVICE can select a port instead of its bridge.
	for _, p := range overlaySubnets(networks, t) {
		guest.add(join(destination(ipam.Gateway(p)), drop))
	}
	output := filterChain(c, t, "user_mode", nftables.ChainHookOutput, nftables.ChainPriorityFilter)
	output.add(join(sentByHypervisor(), jump(chain)), join(marked(layout.MarkHostNetwork), jump(chain)))
}

// sentByHypervisor matches a packet whose socket belongs to the Unix user of a machine.
func sentByHypervisor() exprs {
	native := func(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }
	return exprs{
		&expr.Meta{Key: expr.MetaKeySKUID, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: native(^uint32(1<<confine.UserBits - 1)), Xor: native(0)},
		equals(native(confine.FirstUser)),
	}
}
