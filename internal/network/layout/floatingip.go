package layout

import (
	"net/netip"
	"slices"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// FloatingIP is an address in an external network whose traffic is forwarded to a machine on this
// server. This server receives the traffic for the address, or will receive it once the machine has
// migrated here.
type FloatingIP struct {
	Name string
	IP   netip.Addr
	// Bridge is the host bridge that connects to the address's network.
	Bridge string
	// Machine is the machine's ID, To is the machine's own address, and Tap is the machine's tap
	// device on this server.
	Machine string
	To      netip.Addr
	Tap     string
	// Epoch is the epoch of the machine's assignment. Only the guest of that epoch may have the
	// address.
	Epoch uint64
	// Router is the BGP peer to which the address is announced. Its IP is zero if there is none.
	Router Router
	// Ports lists the forwarded ports. Empty means all ports.
	Ports []FloatingIPPort
	// Incoming is true while the machine is migrating to this server and the source server still
	// holds the floating IP. NAT must already be set up on this server, because the machine's
	// packets need the floating IP as their source from the moment the machine resumes. Without
	// NAT, the machine's connections would break.
	Incoming bool
	// OutgoingMigration is the ID of the migration that is moving the machine off this server, or
	// empty.
	OutgoingMigration string
}

// FloatingIPPort is a TCP or UDP port.
type FloatingIPPort struct {
	UDP    bool
	Number uint16
}

// addFloatingIPs adds the floating IPs of this server's machines to the networks in list. Each
// floating IP is added to the network that contains its machine's own address. It omits a floating
// IP that another server has yet to release.
func addFloatingIPs(st *catalog.State, serverID string, list []Network) {
	for m := range st.MachinesOn(serverID) {
		comes, leaves := m.GetAssignment().GetServerId() != serverID, m.GetAssignment().GetMigration().GetId()
		if comes {
			leaves = ""
		}
		for a := range st.FloatingIPsOf(m.GetMeta().GetId()) {
			if record.AwaitedServer(a, serverID) != "" {
				continue
			}
			for _, ip := range record.FloatingAddresses(a) {
				i, own := record.FloatingIPBackend(ip, m)
				at := slices.IndexFunc(list, func(n Network) bool { return n.ID == i.GetNetworkId() })
				bridge := lanDevice(st.Networks.Get(a.GetSpec().GetNetworkId()))
				if at < 0 || list[at].Isolated || bridge == "" {
					continue
				}
				one := FloatingIP{
					Name: a.GetMeta().GetName(), IP: ip, Bridge: bridge, Machine: m.GetMeta().GetId(), To: own,
					Tap:      TapName(m.GetMeta().GetId(), i.GetMac()),
					Incoming: comes, OutgoingMigration: leaves, Epoch: m.GetAssignment().GetEpoch(),
					Router: routerOf(st.Networks.Get(a.GetSpec().GetNetworkId())),
				}
				for _, p := range a.GetSpec().GetTo().GetPorts() {
					one.Ports = append(one.Ports, FloatingIPPort{UDP: p.GetUdp(), Number: uint16(p.GetPort())})
				}
				list[at].FloatingIPs = append(list[at].FloatingIPs, one)
			}
		}
	}
	for _, n := range list {
		slices.SortFunc(n.FloatingIPs, func(a, b FloatingIP) int { return a.IP.Compare(b.IP) })
	}
}

// ActiveFloatingIPs returns the floating IPs that this server currently holds, across all networks.
// It omits the floating IPs of machines that are still migrating to this server.
func ActiveFloatingIPs(networks []Network) []FloatingIP {
	return slices.DeleteFunc(FloatingIPs(networks), func(a FloatingIP) bool { return a.Incoming })
}

// FloatingIPs returns the floating IPs of all networks.
func FloatingIPs(networks []Network) (all []FloatingIP) {
	for _, n := range networks {
		all = append(all, n.FloatingIPs...)
	}
	return all
}
