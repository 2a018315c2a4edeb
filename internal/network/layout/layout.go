// Package layout says what one server has to know of the networks of machines: which of
// them it takes part in, and who is in them where.
//
// What lives here: one function from the catalog's records to plain values, which the
// packages beside it work from (fabric, dhcp, dns, filter), and the names that this host
// gives to their devices. What must not: effects, and what any of them does with it.
package layout

import (
	"cmp"
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Prefix begins the names of all devices that are Argon's own on a host. Others are
// never touched.
const Prefix = "argon"

// Port is the UDP port of tunnels between servers.
const Port = 7444

// MTU is that of all networks: with what is put around packets between servers, by IPv6,
// too, they fit through links of 1500 bytes, and through those of most clouds.
const MTU = 1400

// Burst is how many bytes may pass at once at a rate: what was not used in the last moments,
// and at least one of the packets that guests and their hosts divide later.
func Burst(rate uint64) uint32 { return uint32(min(max(rate/50, 128<<10), math.MaxUint32)) }

// Network is a network that a server has machines in, or is about to.
type Network struct {
	ID, Name string
	Number   uint32
	// LAN is the host's own bridge, by which its machines are in a network outside; see
	// lan.go. Empty: it is an overlay, which the rest is about. With a VLAN it may be a
	// network card as well.
	LAN  string
	VLAN uint32
	// Subnets are where its addresses are from.
	Subnets []netip.Prefix
	// Router leads out of a LAN; zero: machines are told of none.
	Router netip.Addr
	// Isolated: there is no way out. NAT: what goes out has its server's address.
	Isolated, NAT bool
	// Encrypted: servers encrypt what they send each other for it. Peers are those others.
	Encrypted bool
	Peers     []Peer
	// Members are all interfaces in it, whichever server they are on, by their hardware
	// addresses: first those that have a device here. What Later says of one is newer, and
	// without a machine it is gone. See All and Here.
	Members, Later []Member
	// Rules are the firewall's for its members, the first that fits first.
	Rules []Rule
	// Servers are the addresses of all others, which may send what is for it.
	Servers []netip.Addr
	// Underlay is the same for all networks of a server.
	Underlay Underlay
	// Addresses are those outside that lead to machines which are in it, and here.
	Addresses []Address
}

// Member is one interface in a network.
type Member struct {
	// Machine is its machine's name, and Program that of the program that it is a copy of.
	Machine   string
	App       string
	MAC       string
	Addresses []netip.Addr
	// Tap is its device on this server; empty: it has none here. It is Here if it is
	// the one that counts: one that is on its way here has a device before that.
	Tap  string
	Here bool
	// Rate is what its machine may send, and may be sent, in bytes per second; 0: what it can.
	Rate uint64
	// BootURL is what a machine on this server loads if it boots from the network; may be empty.
	BootURL string
	// At is the address of the other server that it is on, by which the network gets there;
	// zero: none.
	At netip.Addr
}

// Bridge is the device that the interfaces of an overlay on this host are connected by, and
// Tunnel the one that leads to other servers.
func (n Network) Bridge() string { return fmt.Sprintf("%sb%d", Prefix, n.Number) }

// Tunnel: see Bridge.
func (n Network) Tunnel() string { return fmt.Sprintf("%sv%d", Prefix, n.Number) }

// HasIPv6 reports whether its machines have IPv6 addresses.
func (n Network) HasIPv6() bool {
	return slices.ContainsFunc(n.Subnets, func(p netip.Prefix) bool { return p.Addr().Is6() })
}

// WithoutIPv6 is what a server has of the network whose kernel does without IPv6: the rest, if
// there is any.
func (n Network) WithoutIPv6() Network {
	if !slices.ContainsFunc(n.Subnets, func(p netip.Prefix) bool { return p.Addr().Is4() }) {
		return n
	}
	n.Subnets = slices.DeleteFunc(slices.Clone(n.Subnets), func(p netip.Prefix) bool { return p.Addr().Is6() })
	without := func(list []Member) []Member {
		list = slices.Clone(list)
		for i, m := range list {
			list[i].Addresses = slices.DeleteFunc(slices.Clone(m.Addresses), netip.Addr.Is6)
		}
		return list
	}
	n.Members, n.Later = without(n.Members), without(n.Later)
	return n
}

// IsTap reports whether a device is called as the taps are.
func IsTap(name string) bool { return strings.HasPrefix(name, tapPrefix) }

const tapPrefix = Prefix + "t"

// CableEnd is what the end of the cable to a container is called until that has it.
func CableEnd(copyID, mac string) string {
	return Prefix + "e" + strings.TrimPrefix(TapName(copyID, mac), tapPrefix)
}

// TapName is what a machine's interface is called on its host. Linux allows 15 bytes.
func TapName(machineID, mac string) string {
	sum := sha256.Sum256([]byte(machineID + "/" + mac))
	return tapPrefix + strings.ToLower(base32.StdEncoding.EncodeToString(sum[:])[:9])
}

// Of is what a server has to know, in the order of the networks' numbers.
func Of(st *catalog.State, serverID string) []Network {
	if st == nil {
		return nil
	}
	var list []Network
	for _, n := range joined(st, serverID) {
		list = append(list, network(st, serverID, n))
	}
	return complete(st, serverID, list)
}

// joined are the networks that a server has a part in.
func joined(st *catalog.State, serverID string) (list []*argonv1.Network) {
	seen := map[string]bool{"": true}
	for m := range st.MachinesOn(serverID) {
		for _, i := range m.GetSpec().GetNetworks() {
			if n := st.Networks.Get(i.GetNetworkId()); n != nil && !seen[i.GetNetworkId()] {
				seen[i.GetNetworkId()] = true
				list = append(list, n)
			}
		}
	}
	slices.SortFunc(list, func(a, b *argonv1.Network) int { return cmp.Compare(a.GetVni(), b.GetVni()) })
	return list
}

// complete adds what does not belong to one network alone.
func complete(st *catalog.State, serverID string, list []Network) []Network {
	if len(list) == 0 {
		return nil
	}
	lead(st, serverID, list)
	servers, underlay := list[0].Servers, list[0].Underlay
	if servers == nil {
		servers, underlay = others(st, serverID), UnderlayOf(st, serverID)
	}
	for i := range list {
		list[i].Servers, list[i].Underlay = servers, underlay
	}
	return list
}

func others(st *catalog.State, serverID string) (list []netip.Addr) {
	for s := range st.Servers.Values() {
		if a, err := netip.ParseAddr(s.GetAddress()); err == nil && s.GetMeta().GetId() != serverID {
			list = append(list, a.Unmap())
		}
	}
	slices.SortFunc(list, netip.Addr.Compare)
	return slices.Compact(list)
}

func network(st *catalog.State, serverID string, n *argonv1.Network) Network {
	o := n.GetSpec().GetOverlay()
	is := Network{
		ID: n.GetMeta().GetId(), Name: n.GetMeta().GetName(), Number: n.GetVni(), LAN: lanDevice(n), VLAN: n.GetSpec().GetBridged().GetVlan(), Subnets: record.Subnets(n),
		Isolated: o.GetIsolated(), NAT: o != nil && !o.GetNoNat() && !o.GetIsolated(),
		Encrypted: o.GetEncrypted(), Peers: peers(st, serverID, n),
	}
	is.Router, _ = netip.ParseAddr(n.GetSpec().GetBridged().GetGateway())
	for m := range st.MachinesIn(is.ID) {
		for _, i := range interfaces(m, is.ID) {
			is.Members = append(is.Members, member(st, serverID, m, i))
		}
	}
	slices.SortFunc(is.Members, func(a, b Member) int {
		switch {
		case a.Tap != "" && b.Tap == "":
			return -1
		case a.Tap == "" && b.Tap != "":
			return 1
		}
		return cmp.Compare(a.MAC, b.MAC)
	})
	is.Rules = rules(st, serverID, is.ID)
	return is
}

// interfaces are those that a machine has in a network.
func interfaces(m *argonv1.Machine, networkID string) (list []*argonv1.NetworkInterface) {
	for _, i := range m.GetSpec().GetNetworks() {
		if i.GetNetworkId() == networkID {
			list = append(list, i)
		}
	}
	return list
}

func addresses(i *argonv1.NetworkInterface) (list []netip.Addr) {
	for _, text := range i.GetAddresses() {
		if a, err := netip.ParseAddr(text); err == nil {
			list = append(list, a)
		}
	}
	return list
}

func member(st *catalog.State, serverID string, m *argonv1.Machine, i *argonv1.NetworkInterface) Member {
	is := Member{Machine: m.GetMeta().GetName(), App: m.GetInstanceOf().GetApp(), MAC: i.GetMac(), Addresses: addresses(i), Rate: m.GetSpec().GetLimits().GetNetworkBytesPerSecond()}
	on := m.GetAssignment().GetServerId()
	if onServer(m, serverID) {
		is.Tap, is.BootURL = TapName(m.GetMeta().GetId(), i.GetMac()), m.GetSpec().GetBootUrl()
	}
	if is.Here = on == serverID; !is.Here {
		is.At = way(st, i.GetNetworkId(), serverID, on)
	}
	return is
}
