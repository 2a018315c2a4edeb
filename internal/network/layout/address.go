package layout

import (
	"net/netip"
	"slices"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Address is one of a network outside that leads to a machine on this server, which answers for
// it there, or will as soon as the machine has come.
type Address struct {
	Name string
	IP   netip.Addr
	// Bridge is the host's own, which leads to the network that the address is of.
	Bridge string
	// Machine is the id of the machine, To its own address, and Tap its device on this server.
	Machine string
	To      netip.Addr
	Tap     string
	// Router is told which server answers; without an IP there is none.
	Router Router
	// Ports are those that lead there; none: all.
	Ports []AddressPort
	// Comes: the machine is on its way here, and another server still answers. But from the moment
	// that it goes on, what it sends must be from the address, or its connections break.
	Comes bool
	// Leaves is the migration by which the machine is about to leave this server; empty: it
	// stays.
	Leaves string
}

// FloatingIPPort is one of TCP, or of UDP.
type AddressPort struct {
	UDP    bool
	Number uint16
}

// lead finds the addresses that lead to machines on this server, by the networks that those have
// their own addresses in.
func lead(st *catalog.State, serverID string, list []Network) {
	for m := range st.MachinesOn(serverID) {
		comes, leaves := m.GetAssignment().GetServerId() != serverID, m.GetAssignment().GetMigration().GetId()
		if comes {
			leaves = ""
		}
		for a := range st.AddressesTo(m.GetMeta().GetId()) {
			for _, text := range a.GetSpec().GetIps() {
				ip, _ := netip.ParseAddr(text) // the catalog has good ones only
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

// Answered are those of all networks that this server answers for.
func Answered(networks []Network) []Address {
	return slices.DeleteFunc(Addresses(networks), func(a Address) bool { return a.Comes })
}

// Addresses are those of all networks.
func Addresses(networks []Network) (all []Address) {
	for _, n := range networks {
		all = append(all, n.Addresses...)
	}
	return all
}
