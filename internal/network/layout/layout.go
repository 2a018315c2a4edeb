// Package layout computes the machine networks as one server sees them: which networks the server
// takes part in, which machine interfaces each network has, and which server each interface is on.
//
// The computation is a pure function from catalog records to the plain values that packages fabric,
// dhcp, dns and filter consume. The package also defines the names of the host's devices. It has no
// side effects.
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

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Prefix is the name prefix of all of Argon's devices on a host. Other devices are never touched.
const Prefix = "argon"

// Port is the UDP port of the VXLAN tunnels between servers.
const Port = 7444

// IsTunnelPort reports whether the servers use a UDP port for VXLAN or WireGuard.
func IsTunnelPort(port int) bool { return port >= Port && port <= InnerPort }

// NAT gives the outbound flows of workloads source ports from these up to 65535. No UDP port in its range can be
// published. The range for TCP is wider, because each closed connection holds its port for two minutes.
const FirstNATPortTCP, FirstNATPortUDP = 32768, 61000

// MTU is the default MTU of machine networks. It leaves enough headroom for tunnel overhead, even over
// IPv6, on 1500-byte links and on the links of most cloud providers.
const MTU = 1400

// Burst returns the rate limiter's burst size in bytes for a rate in bytes per second. The burst
// covers 20 ms at that rate, and is at least large enough for one unsegmented (GSO) packet.
func Burst(rate uint64) uint32 { return uint32(min(max(rate/50, 128<<10), math.MaxUint32)) }

// Network describes a network as one server sees it. The server runs machines in that network, or
// is about to receive such a machine.
type Network struct {
	ID, Name string
	Number   uint32
	// Project is the project that owns the network.
	Project string `json:"-"`
	// LAN is the name of the host bridge of a bridged network (see bridged.go). If the network uses
	// a VLAN, LAN may name a NIC instead. LAN is empty for an overlay network. Most of the
	// remaining fields apply only to overlays.
	LAN  string
	VLAN uint32
	// Subnets holds the network's address ranges.
	Subnets []netip.Prefix
	// Router is the default gateway of a bridged network. If it is zero, machines get none.
	Router netip.Addr
	// Isolated is true if the network has no outbound access. NAT is true if outbound traffic gets
	// the server's address as its source.
	Isolated, NAT bool
	// Encrypted is true if the network's traffic between servers is encrypted. Peers lists the
	// other servers.
	Encrypted bool
	Peers     []Peer
	// CustomMTU overrides the default MTU unless it is zero.
	CustomMTU int
	// Learning is true for an overlay in which addresses can move without the catalog's knowledge,
	// because a NIC has extra addresses. Such a network behaves like a switch: it learns MAC addresses,
	// and floods other frames to the tunnel endpoints in FloodTo.
	Learning bool
	FloodTo  []netip.Addr
	// Members holds the network's machine interfaces on all servers. The interfaces with a device
	// on this server come first, followed by all others. Each of the two groups is sorted by MAC
	// address.
	//
	// Updates holds newer entries that override the entries in Members. An entry in Updates with an
	// empty Machine field marks a deletion. Use the All or LocalMembers method to read the combined
	// list.
	Members, Updates []Member
	// Rules holds the firewall rules in evaluation order.
	Rules []Rule
	// Servers holds the addresses of all other servers. These addresses are allowed to send the
	// network's VXLAN traffic.
	Servers []netip.Addr
	// Underlay describes the servers' own addresses and ports. It is the same for all networks of a
	// server.
	Underlay Underlay
	// FloatingIPs holds the floating IPs of the network's machines on this server.
	FloatingIPs []FloatingIP
}

// Member is one interface in a network.
type Member struct {
	// Machine is the name of the workload that owns the interface. If the workload is an instance
	// of an app, App is the app's name.
	Machine   string
	App       string
	MAC       string
	Addresses []netip.Addr
	// Aliases holds additional DNS names. HideIPv6 is true if DNS omits the IPv6 address of a
	// dual-stack interface.
	Aliases  []string `json:",omitempty"`
	HideIPv6 bool     `json:",omitempty"`
	// Exceptions relaxes anti-spoofing. It is nil for most interfaces, and if Tap is empty.
	Exceptions *Exceptions `json:"-"`
	// PreserveClientIP is true if a published port of a machine on this server has that option.
	PreserveClientIP bool `json:"-"`
	// Tap is the interface's device on this server, or empty. Local is true if the machine is
	// assigned to this server. While a machine is migrating to this server, Tap is already set but
	// Local is still false.
	Tap   string
	Local bool
	// Withdrawn is true for an app instance that is out of load balancing.
	Withdrawn bool
	// MachineID is the machine's ID. It is set only together with Tap.
	MachineID string
	// Rate is the machine's bandwidth limit in bytes per second in each direction, or 0 for none.
	Rate uint64
	// BootURL is the network boot URL of a machine on this server. It may be empty.
	BootURL string
	// OwnResolvers is true for a container on this server that has its own upstream name servers.
	OwnResolvers bool
	// Endpoint is the tunnel endpoint of the remote server that runs the machine, or zero if there
	// is none.
	Endpoint netip.Addr
}

// Bridge returns the name of the bridge that connects an overlay's interfaces on this host.
func (n Network) Bridge() string { return fmt.Sprintf("%sb%d", Prefix, n.Number) }

// Tunnel returns the name of the device that connects the network to other servers.
func (n Network) Tunnel() string { return fmt.Sprintf("%sv%d", Prefix, n.Number) }

// HasIPv6 reports whether the network's machines have IPv6 addresses.
func (n Network) HasIPv6() bool {
	return slices.ContainsFunc(n.Subnets, func(p netip.Prefix) bool { return p.Addr().Is6() })
}

// WithoutIPv6 returns the network without its IPv6 parts, for a server whose kernel has IPv6
// disabled. An IPv6-only network is returned unchanged.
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
	n.Members, n.Updates = without(n.Members), without(n.Updates)
	return n
}

// IsOwnDevice reports whether name is that of a device that carries only the traffic of workloads.
func IsOwnDevice(name string) bool { return strings.HasPrefix(name, Prefix) && !IsNICBridge(name) }

// IsTap reports whether name is that of a machine's tap device.
func IsTap(name string) bool { return strings.HasPrefix(name, tapPrefix) }

const tapPrefix = Prefix + "t"

// VethPeerName returns the temporary name that the container's end of a veth pair has until it is
// moved into the container.
func VethPeerName(instanceID, mac string) string {
	return Prefix + "e" + strings.TrimPrefix(TapName(instanceID, mac), tapPrefix)
}

// TapName returns the name of the host's tap device for a machine's interface. Linux limits device
// names to 15 bytes.
func TapName(machineID, mac string) string {
	sum := sha256.Sum256([]byte(machineID + "/" + mac))
	return tapPrefix + strings.ToLower(base32.StdEncoding.EncodeToString(sum[:])[:9])
}

// Of returns a server's networks, sorted by number.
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

// joined returns the networks that a server takes part in.
func joined(st *catalog.State, serverID string) (list []*catalogv1.Network) {
	seen := map[string]bool{"": true}
	for m := range st.MachinesOn(serverID) {
		for _, i := range m.GetSpec().GetNetworks() {
			if n := st.Networks.Get(i.GetNetworkId()); n != nil && !seen[i.GetNetworkId()] {
				seen[i.GetNetworkId()] = true
				list = append(list, n)
			}
		}
	}
	slices.SortFunc(list, func(a, b *catalogv1.Network) int { return cmp.Compare(a.GetVni(), b.GetVni()) })
	return list
}

// complete fills in the fields that depend on more than one network: floating IPs, server addresses
// and the underlay.
func complete(st *catalog.State, serverID string, list []Network) []Network {
	if len(list) == 0 {
		return nil
	}
	addFloatingIPs(st, serverID, list)
	servers, underlay := list[0].Servers, list[0].Underlay
	if servers == nil {
		servers, underlay = otherServers(st, serverID), UnderlayOf(st, serverID)
	}
	for i := range list {
		list[i].Servers, list[i].Underlay = servers, underlay
	}
	return list
}

// otherServers returns the main addresses of the other servers, followed by their fallback addresses.
func otherServers(st *catalog.State, serverID string) (list []netip.Addr) {
	var main, fallback []netip.Addr
	for id, s := range st.Servers.All() {
		if id != serverID {
			main, fallback = append(main, parseAddress(s.GetAddress())), append(fallback, fallbackAddress(s))
		}
	}
	slices.SortFunc(main, netip.Addr.Compare)
	slices.SortFunc(fallback, netip.Addr.Compare)
	seen := map[netip.Addr]bool{{}: true}
	for _, a := range slices.Concat(main, fallback) {
		if !seen[a] {
			list, seen[a] = append(list, a), true
		}
	}
	return list
}

func network(st *catalog.State, serverID string, n *catalogv1.Network) Network {
	o := n.GetSpec().GetOverlay()
	is := Network{
		ID: n.GetMeta().GetId(), Name: n.GetMeta().GetName(), Number: n.GetVni(), LAN: lanDevice(n),
		VLAN: n.GetSpec().GetBridged().GetVlan(), Subnets: record.Subnets(n),
		Project:  n.GetMeta().GetProject(),
		Isolated: o.GetIsolated(), NAT: o != nil && !o.GetNoNat() && !o.GetIsolated(),
		Encrypted: o.GetEncrypted(), Peers: peers(st, serverID, n), CustomMTU: int(o.GetMtu()), Learning: learns(st, n),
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
	if is.Learning {
		is.FloodTo = endpoints(is.Members)
	}
	is.Rules = rules(st, serverID, is.ID)
	return is
}

// interfaces returns a machine's interfaces in a network.
func interfaces(m *catalogv1.Machine, networkID string) (list []*argonv1.NetworkInterface) {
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

func member(st *catalog.State, serverID string, m *catalogv1.Machine, i *argonv1.NetworkInterface) Member {
	is := Member{
		Machine: m.GetMeta().GetName(), App: m.GetInstanceOf().GetApp(), MAC: i.GetMac(), Addresses: addresses(i),
		Rate: m.GetSpec().GetLimits().GetNetworkBytesPerSecond(),
	}
	is.Aliases, is.HideIPv6 = i.GetAliases(), is.App != "" && !i.GetDnsIpv6()
	on := m.GetAssignment().GetServerId()
	if onServer(m, serverID) {
		is.OwnResolvers = len(m.GetSpec().GetContainer().GetDnsServers()) > 0
		is.MachineID, is.Exceptions, is.PreserveClientIP = m.GetMeta().GetId(), exceptions(i), preservesClientIP(m)
		is.Tap, is.BootURL = TapName(m.GetMeta().GetId(), i.GetMac()), m.GetSpec().GetBootUrl()
	}
	is.Withdrawn = m.GetInstanceOf().GetWithdrawn() != nil
	if is.Local = on == serverID; !is.Local {
		is.Endpoint = tunnelEndpoint(st, i.GetNetworkId(), serverID, on)
	}
	return is
}

func preservesClientIP(m *catalogv1.Machine) bool {
	return slices.ContainsFunc(m.GetSpec().GetPorts(), (*argonv1.PublishedPort).GetPreserveClientIp)
}
