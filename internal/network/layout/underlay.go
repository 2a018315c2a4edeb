package layout

import (
	"net/netip"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// The default range of TCP ports that servers listen on for each other and for administrators.
const firstClusterPort, lastClusterPort = 7440, RelayPort

// RelayPort is the TCP port on which the proxies of routes reach each other.
const RelayPort = 7447

// Underlay describes the endpoints of the servers and of their storage, which workloads must not connect to.
type Underlay struct {
	// Local is the address that other servers send VXLAN packets to.
	Local netip.Addr
	// Fallback is the address that they use while a main network is down, or zero.
	Fallback netip.Addr `json:",omitzero"`
	// MainDown is true while this server has lost the main network, and possibly its address there.
	MainDown bool `json:",omitempty"`
	// Rerouted holds the fallback addresses to which this server now sends tunnel traffic.
	Rerouted []netip.Addr `json:",omitempty"`
	// Addresses are the addresses that any server listens on, sorted.
	Addresses []netip.Addr
	// Ports are the cluster TCP ports of all servers, sorted.
	Ports []uint16
	// Storage holds driver.DaemonAddresses. This server routes no workload to Ceph's ports there.
	Storage []netip.Addr `json:",omitempty"`
	// StorageClients holds all addresses of the servers that can connect to those daemons.
	StorageClients []netip.Addr `json:",omitempty"`
}

// UnderlayOf returns the underlay as seen from a server. The cost is linear in the number of servers.
func UnderlayOf(st *catalog.State, serverID string) Underlay {
	u := Underlay{Storage: driver.DaemonAddresses(st)}
	for port := uint16(firstClusterPort); port <= lastClusterPort; port++ {
		u.Ports = append(u.Ports, port)
	}
	u.Ports = append(u.Ports, driver.Deployed(st).Ports()...)
	own := st.Servers.Get(serverID)
	u.Local, u.Fallback = parseAddress(own.GetAddress()), fallbackAddress(own)
	u.MainDown = own.GetMainNetworkDown() && u.Fallback.IsValid()
	for s := range st.Servers.Values() {
		if s != own && isRerouted(own, s) {
			u.Rerouted = append(u.Rerouted, fallbackAddress(s))
		}
		if len(u.Storage) > 0 {
			u.StorageClients = append(u.StorageClients, clientAddresses(s)...)
		}
		for _, text := range []string{s.GetAddress(), s.GetDataAddress()} {
			if a := parseAddress(text); a.IsValid() {
				u.Addresses = append(u.Addresses, a)
			}
		}
		for _, port := range record.ServerPorts(s) {
			if port != 0 {
				u.Ports = append(u.Ports, uint16(port))
			}
		}
	}
	if a, err := netip.ParseAddr(st.Cluster.GetSettings().GetConsoleIp()); err == nil {
		u.Addresses = append(u.Addresses, a)
	}
	slices.SortFunc(u.Addresses, netip.Addr.Compare)
	slices.Sort(u.Ports)
	u.Addresses, u.Ports = slices.Compact(u.Addresses), slices.Compact(u.Ports)
	return u
}

// clientAddresses returns the addresses from which a server may connect to Ceph. A confined server has no key for it.
func clientAddresses(s *argonv1.Server) []netip.Addr {
	if record.Confined(s) {
		return nil
	}
	return record.HostAddresses(s)
}

// parseAddress returns the zero address for a host name.
func parseAddress(text string) netip.Addr {
	a, _ := netip.ParseAddr(text)
	return a.Unmap().WithZone("")
}

// fallbackAddress returns a server's data address if tunnels can use it, and otherwise the zero address. One VXLAN device serves
// only one address family.
func fallbackAddress(s *argonv1.Server) netip.Addr {
	if data := parseAddress(s.GetDataAddress()); data.BitLen() == parseAddress(s.GetAddress()).BitLen() {
		return data
	}
	return netip.Addr{}
}

// isRerouted reports whether the tunnels between two servers use the data network. Both servers reach the same verdict.
func isRerouted(a, b *argonv1.Server) bool {
	return (a.GetMainNetworkDown() || b.GetMainNetworkDown()) && fallbackAddress(a).IsValid() && fallbackAddress(b).IsValid()
}

// remoteAddress returns the address to which one server sends its tunnel traffic for another.
func remoteAddress(from, to *argonv1.Server) netip.Addr {
	if isRerouted(from, to) {
		return fallbackAddress(to)
	}
	return parseAddress(to.GetAddress())
}

// IsClusterPort reports whether a TCP endpoint is one on which a server listens for other servers
// or for administrators.
func (u Underlay) IsClusterPort(to netip.AddrPort) bool {
	return slices.Contains(u.Ports, to.Port()) && slices.Contains(u.Addresses, to.Addr().Unmap())
}
