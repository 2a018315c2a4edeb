package record

import (
	"net/netip"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Behind is the interface of a machine that an address outside leads to, and the machine's own
// address there: the first of the same family. Nil if it has none, as in networks that give no
// addresses.
func Behind(outside netip.Addr, m *argonv1.Machine) (*argonv1.NetworkInterface, netip.Addr) {
	for _, i := range m.GetSpec().GetNetworks() {
		for _, text := range i.GetAddresses() {
			if own, err := netip.ParseAddr(text); err == nil && own.Is4() == outside.Is4() {
				return i, own
			}
		}
	}
	return nil, netip.Addr{}
}

// Meet reports whether two addresses would lead to a port of one machine. What comes from there
// could have either.
func Meet(a, b *argonv1.FloatingIPTarget) bool {
	same := func(p *argonv1.FloatingIPPort) bool {
		return slices.ContainsFunc(b.GetPorts(), func(q *argonv1.FloatingIPPort) bool { return p.GetPort() == q.GetPort() && p.GetUdp() == q.GetUdp() })
	}
	return a.GetMachineId() == b.GetMachineId() && (len(a.GetPorts()) == 0 || len(b.GetPorts()) == 0 || slices.ContainsFunc(a.GetPorts(), same))
}
