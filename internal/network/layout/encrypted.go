package layout

import (
	"cmp"
	"crypto/sha256"
	"encoding/base32"
	"net/netip"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file holds the specifics of encrypted networks. Their traffic between servers passes through
// one WireGuard device, using addresses that exist only inside that tunnel.

const (
	// WireGuardPort is the UDP port for WireGuard traffic between servers.
	WireGuardPort = 7445
	// InnerPort is the VXLAN port of encrypted networks. It accepts packets only from the WireGuard
	// device.
	InnerPort = 7446
)

// EncryptedMTU is the default MTU of encrypted networks. It is reduced by WireGuard's overhead, so that an
// encrypted network does not require a larger MTU on the links between servers.
const EncryptedMTU = MTU - 80

// InnerMTU is the minimum MTU of the WireGuard device. It is large enough for an encrypted network's
// packets after they are encapsulated in VXLAN over IPv6.
const InnerMTU = EncryptedMTU + ipv6Header + vxlanHeaders

// The sizes of the headers that tunnels add to a packet, in bytes.
const (
	ipv4Header, ipv6Header = 20, 40
	vxlanHeaders           = 8 + 8 + 14 // UDP, VXLAN and the inner Ethernet header
	wireGuardHeaders       = 8 + 32     // UDP and WireGuard
)

// Peer is another server that shares an encrypted network with this one.
type Peer struct {
	// Key is the server's public key, in base64.
	Key string
	// Address is the IP address of the server's WireGuard endpoint. Inner is the server's address
	// inside the WireGuard tunnel.
	Address, Inner netip.Addr
}

// MTU returns the MTU of the network's machines.
func (n Network) MTU() int {
	if n.Encrypted {
		return cmp.Or(n.CustomMTU, EncryptedMTU)
	}
	return cmp.Or(n.CustomMTU, MTU)
}

// OverlayMTU returns the MTU of an overlay's machines.
func OverlayMTU(o *argonv1.Overlay) int {
	return Network{Encrypted: o.GetEncrypted(), CustomMTU: int(o.GetMtu())}.MTU()
}

// AdvertisedMTU returns the MTU that a NIC in a network advertises to its guest. That is 0 for a bridged network, whose
// hosts already know it.
func AdvertisedMTU(n *catalogv1.Network) int {
	if n.GetSpec().GetBridged() != nil {
		return 0
	}
	return OverlayMTU(n.GetSpec().GetOverlay())
}

// WireGuardMTU returns the MTU that the WireGuard device needs for the networks.
func WireGuardMTU(networks []Network) int {
	mtu := InnerMTU
	for _, n := range networks {
		if n.Encrypted {
			mtu = max(mtu, n.MTU()+ipv6Header+vxlanHeaders)
		}
	}
	return mtu
}

// TunnelOverhead returns the number of bytes that a server with the given address adds to an
// overlay's packets.
func TunnelOverhead(o *argonv1.Overlay, server netip.Addr) int {
	size := ipv4Header + vxlanHeaders
	if server.Is6() {
		size = ipv6Header + vxlanHeaders
	}
	if o.GetEncrypted() {
		size += ipv6Header + wireGuardHeaders
	}
	return size
}

// InnerAddress returns a server's address inside the WireGuard tunnel. The address is derived from
// the server's ID and has the prefix record.TunnelPrefix.
func InnerAddress(serverID string) netip.Addr {
	sum := sha256.Sum256([]byte(serverID))
	a := record.TunnelPrefix.Addr().As16()
	copy(a[6:], sum[:])
	return netip.AddrFrom16(a)
}

// WireGuard returns the name of a server's WireGuard device. The name differs per server, because
// all network namespaces of a host share one directory of control sockets.
func WireGuard(serverID string) string {
	sum := sha256.Sum256([]byte(serverID))
	return Prefix + "w" + strings.ToLower(base32.StdEncoding.EncodeToString(sum[:])[:9])
}

// Mark returns the alias prefix of every device that a server has created.
func Mark(serverID string) string { return "argon server " + serverID + ", " }

// tunnelEndpoint returns the VXLAN endpoint address at which one server reaches another in a
// network. It returns the zero address if there is no usable endpoint. An endpoint is unusable if
// the two servers use different address families. The kernel would reject FDB entries for such an
// endpoint, and that failure would stop the network for all workloads.
func tunnelEndpoint(st *catalog.State, networkID, fromID, toID string) netip.Addr {
	s := st.Servers.Get(toID)
	if s != nil && st.Networks.Get(networkID).GetSpec().GetOverlay().GetEncrypted() {
		return InnerAddress(toID)
	}
	from := st.Servers.Get(fromID)
	if remote := remoteAddress(from, s); remote.Is6() == parseAddress(from.GetAddress()).Is6() { // a host name means IPv4
		return remote
	}
	return netip.Addr{}
}

// peers returns the other servers that have machines in an encrypted network, or are about to
// receive one. A server without a WireGuard public key is omitted, so nothing is sent to it.
func peers(st *catalog.State, serverID string, n *catalogv1.Network) []Peer {
	if !n.GetSpec().GetOverlay().GetEncrypted() {
		return nil
	}
	var list []Peer
	seen := map[string]bool{serverID: true}
	for m := range st.MachinesIn(n.GetMeta().GetId()) {
		for _, id := range serversOf(m) {
			if p, ok := peer(st, serverID, id); ok && !seen[id] {
				list = append(list, p)
			}
			seen[id] = true
		}
	}
	slices.SortFunc(list, comparePeers)
	return list
}

// serversOf returns the servers that a machine is on or migrating to.
func serversOf(m *catalogv1.Machine) []string {
	list := []string{m.GetAssignment().GetServerId(), m.GetAssignment().GetMigration().GetToServerId()}
	return slices.DeleteFunc(list, func(id string) bool { return id == "" })
}

func peer(st *catalog.State, fromID, id string) (Peer, bool) {
	s := st.Servers.Get(id)
	address, key := remoteAddress(st.Servers.Get(fromID), s), s.GetEncryption().GetPublicKey()
	return Peer{Key: key, Address: address, Inner: InnerAddress(id)}, address.IsValid() && key != ""
}

func comparePeers(a, b Peer) int {
	return cmp.Or(a.Inner.Compare(b.Inner), strings.Compare(a.Key, b.Key))
}
