package layout

import (
	"net/netip"
	"slices"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// FloatingIP is an address in an external network that is forwarded to a machine on this server.
// The server answers for it, or will once the machine has migrated here.
type Address struct {
	Name string
	IP   netip.Addr
	// Bridge is the host bridge that connects to the address's network.
	Bridge string
	// Machine is the machine's ID, To is its own address, and Tap is its device on this server.
	Machine string
	To      netip.Addr
	Tap     string
	// Router is the BGP peer to which the address is announced. Its IP is zero if there is none.
	Router Router
	// Ports lists the forwarded ports. Empty means all ports.
	Ports []AddressPort
	// Incoming is true while the machine is migrating here and another server still answers. The
	// translation is needed already, because the machine's packets must have the floating IP as
	// their source from the moment it resumes, or its connections break.
	Comes bool
	// OutgoingMigration is the ID of the migration that is moving the machine off this server, or
	// empty.
	Leaves string
}

// FloatingIPPort is a TCP or UDP port.
type AddressPort struct {
	UDP    bool
	Number uint16
}

// addFloatingIPs adds the floating IPs of this server's machines to the networks that hold the
// machines' own addresses.
func lead(st *catalog.State, serverID string, list []Network) {
	for m := range st.MachinesOn(serverID) {
		comes, leaves := m.GetAssignment().GetServerId() != serverID, m.GetAssignment().GetMigration().GetId()
		if comes {
			leaves = ""
		}
		for a := range st.AddressesTo(m.GetMeta().GetId()) {
			for _, text := range a.GetSpec().GetIps() {
				ip, _ := netip.ParseAddr(text) // the catalog holds only valid addresses
				i, own := record.Behind(ip, m)
				at := slices.IndexFunc(list, func(n Network) bool { return n.ID == i.GetNetworkId() })
				bridge := lanDevice(st.Networks.Get(a.GetSpec().GetNetworkId()))
				if at < 0 || list[at].Isolated || bridge == "" {
					continue
				}
				one := Address{
					Name: a.GetMeta().GetName(), IP: ip, Bridge: bridge, Machine: m.GetMeta().GetId(), To: own, Tap: TapName(m.GetMeta().GetId(), i.GetMac()),
					Comes: comes, Leaves: leaves,
					Router: routerOf(st.Networks.Get(a.GetSpec().GetNetworkId())),
				}
				for _, p := range a.GetSpec().GetTo().GetPorts() {
					one.Ports = append(one.Ports, AddressPort{UDP: p.GetUdp(), Number: uint16(p.GetPort())})
				}
				list[at].Addresses = append(list[at].Addresses, one)
			}
		}
	}
	for _, n := range list {
		slices.SortFunc(n.Addresses, func(a, b Address) int { return a.IP.Compare(b.IP) })
	}
}

// ActiveFloatingIPs returns the floating IPs of all networks that this server answers for.
func Answered(networks []Network) []Address {
	return slices.DeleteFunc(Addresses(networks), func(a Address) bool { return a.Comes })
}

// FloatingIPs returns the floating IPs of all networks.
func Addresses(networks []Network) (all []Address) {
	for _, n := range networks {
		all = append(all, n.Addresses...)
	}
	return all
}
