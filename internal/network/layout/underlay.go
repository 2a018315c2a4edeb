package layout

import (
	"net/netip"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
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
	// Addresses are the addresses that any server listens on, sorted.
	Addresses []netip.Addr
	// Ports are the cluster TCP ports of all servers, sorted.
	Ports []uint16
	// Storage holds the sorted addresses of external Ceph clusters. Only bridged networks may reach Ceph's ports there.
	Storage []netip.Addr `json:",omitempty"`
}

// UnderlayOf returns the underlay as seen from a server. The cost is linear in the number of servers.
func UnderlayOf(st *catalog.State, serverID string) Underlay {
	u := Underlay{Storage: driver.ExternalAddresses(st)}
	for port := uint16(firstClusterPort); port <= lastClusterPort; port++ {
		u.Ports = append(u.Ports, port)
	}
	u.Ports = append(u.Ports, driver.Deployed(st).Ports()...)
	for s := range st.Servers.Values() {
		for _, text := range []string{s.GetAddress(), s.GetDataAddress()} {
			if a, err := netip.ParseAddr(text); err == nil {
				u.Addresses = append(u.Addresses, a.Unmap().WithZone(""))
			}
		}
		for _, port := range configuredPorts(s) {
			if port != 0 {
				u.Ports = append(u.Ports, port)
			}
		}
	}
	if a, err := netip.ParseAddr(st.Cluster.GetSettings().GetConsoleIp()); err == nil {
		u.Addresses = append(u.Addresses, a)
	}
	local, _ := netip.ParseAddr(st.Servers.Get(serverID).GetAddress()) // zero for a host name
	slices.SortFunc(u.Addresses, netip.Addr.Compare)
	slices.Sort(u.Ports)
	u.Local, u.Addresses, u.Ports = local.Unmap().WithZone(""), slices.Compact(u.Addresses), slices.Compact(u.Ports)
	return u
}

// IsClusterPort reports whether a TCP endpoint is one on which a server listens for other servers
// or for administrators.
func (u Underlay) IsClusterPort(to netip.AddrPort) bool {
	return slices.Contains(u.Ports, to.Port()) && slices.Contains(u.Addresses, to.Addr().Unmap())
}

// configuredPorts returns those of a server's ports that are configurable with flags of `argon
// server`.
func configuredPorts(s *argonv1.Server) [4]uint16 {
	return [4]uint16{uint16(s.GetApiPort()), uint16(s.GetDataPort()), uint16(s.GetPeerPort()), uint16(s.GetEtcdPort())}
}
