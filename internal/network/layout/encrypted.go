package layout

import (
	"cmp"
	"crypto/sha256"
	"encoding/base32"
	"net/netip"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// This file has what sets encrypted networks apart: what a server sends for them to another
// goes through one device, which encrypts it (WireGuard), with addresses that only exist there.

const (
	// WireGuardPort is the UDP port where servers take what is encrypted.
	WireGuardPort = 7445
	// InnerPort is that of the tunnels of encrypted networks. Nothing comes there but from the
	// device that decrypts.
	InnerPort = 7446
)

// EncryptedMTU leaves so much room for the encryption that the links between servers need not
// carry more than for other networks.
const EncryptedMTU = MTU - 80

// InnerMTU is that of the device that encrypts: the packets of an encrypted network, in a
// tunnel of IPv6.
const InnerMTU = EncryptedMTU + 70

// Inner has the addresses of all servers' ends of encrypted tunnels.
var Inner = netip.MustParsePrefix("fd61:7267:6f6e::/48")

// Peer is another server that has a part in an encrypted network of this one.
type Peer struct {
	// Key is its public key, in base64.
	Key string
	// Address is where it is reached, Inner its address behind the encryption.
	Address, Inner netip.Addr
}

// MTU is how large a packet of its machines may be.
func (n Network) MTU() int {
	if n.Encrypted {
		return EncryptedMTU
	}
	return MTU
}

// InnerAddress is a server's own in Inner: it follows from the server's id.
func InnerAddress(serverID string) netip.Addr {
	sum := sha256.Sum256([]byte(serverID))
	a := Inner.Addr().As16()
	copy(a[6:], sum[:])
	return netip.AddrFrom16(a)
}

// WireGuard is what a server's device is called that encrypts. Each has another name: those of
// one host's network namespaces have the same directory of sockets.
func WireGuard(serverID string) string {
	sum := sha256.Sum256([]byte(serverID))
	return Prefix + "w" + strings.ToLower(base32.StdEncoding.EncodeToString(sum[:])[:9])
}

// Mark begins the alias of each device that a server has made.
func Mark(serverID string) string { return "argon server " + serverID + ", " }

// way returns the tunnel endpoint at which one server reaches another in a network, or the zero
// address if there is none. A server of the other address family has none: the kernel would refuse
// its FDB entries, and that would stop the network for all workloads.
func way(st *catalog.State, networkID, fromID, toID string) netip.Addr {
	s := st.Servers.Get(toID)
	if s != nil && st.Networks.Get(networkID).GetSpec().GetOverlay().GetEncrypted() {
		return InnerAddress(toID)
	}
	local, _ := netip.ParseAddr(st.Servers.Get(fromID).GetAddress()) // a host name means IPv4
	remote, _ := netip.ParseAddr(s.GetAddress())
	if remote.Unmap().Is6() != local.Unmap().Is6() {
		return netip.Addr{}
	}
	return remote.Unmap()
}

// peers are the servers that have machines in a network, or are about to, but for one. Who has
// no key yet is none: nothing is sent to it.
func peers(st *catalog.State, serverID string, n *argonv1.Network) []Peer {
	if !n.GetSpec().GetOverlay().GetEncrypted() {
		return nil
	}
	var list []Peer
	seen := map[string]bool{serverID: true}
	for m := range st.MachinesIn(n.GetMeta().GetId()) {
		for _, id := range serversOf(m) {
			if p, ok := peer(st, id); ok && !seen[id] {
				list = append(list, p)
			}
			seen[id] = true
		}
	}
	slices.SortFunc(list, inPlace)
	return list
}

// serversOf are those that a machine is on, or on its way to.
func serversOf(m *argonv1.Machine) []string {
	list := []string{m.GetAssignment().GetServerId(), m.GetAssignment().GetMigration().GetToServerId()}
	return slices.DeleteFunc(list, func(id string) bool { return id == "" })
}

func peer(st *catalog.State, id string) (Peer, bool) {
	s := st.Servers.Get(id)
	address, err := netip.ParseAddr(s.GetAddress())
	key := s.GetEncryption().GetPublicKey()
	return Peer{Key: key, Address: address.Unmap(), Inner: InnerAddress(id)}, err == nil && key != ""
}

func inPlace(a, b Peer) int { return cmp.Or(a.Inner.Compare(b.Inner), strings.Compare(a.Key, b.Key)) }
