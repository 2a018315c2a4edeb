package record

import (
	"net/netip"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// FloatingIPBackend returns the interface and private address to which a floating IP is forwarded.
// That address is the machine's first one in the same address family as the floating IP. The
// interface is nil if there is no such address, as in networks without address management.
func FloatingIPBackend(outside netip.Addr, m *catalogv1.Machine) (*argonv1.NetworkInterface, netip.Addr) {
	for _, i := range m.GetSpec().GetNetworks() {
		for _, text := range i.GetAddresses() {
			if own, err := netip.ParseAddr(text); err == nil && own.Is4() == outside.Is4() {
				return i, own
			}
		}
	}
	return nil, netip.Addr{}
}

// TargetsOverlap reports whether two floating IP targets include the same port of the same machine.
// Traffic from that port would be ambiguous, because NAT could translate it to either floating IP.
func TargetsOverlap(a, b *argonv1.FloatingIPTarget) bool {
	same := func(p *argonv1.FloatingIPPort) bool {
		return slices.ContainsFunc(b.GetPorts(), func(q *argonv1.FloatingIPPort) bool {
			return p.GetPort() == q.GetPort() && p.GetUdp() == q.GetUdp()
		})
	}
	return a.GetMachineId() == b.GetMachineId() &&
		(len(a.GetPorts()) == 0 || len(b.GetPorts()) == 0 || slices.ContainsFunc(a.GetPorts(), same))
}

// AwaitedServer returns the ID of a server that must release a floating IP before the given server
// may answer for it, or "" if there is none.
func AwaitedServer(a *catalogv1.FloatingIP, serverID string) string {
	for _, r := range a.GetPendingReleases() {
		if r.GetServerId() != serverID {
			return r.GetServerId()
		}
	}
	return ""
}

// AcknowledgeRelease deletes a server's pending releases from a floating IP.
func AcknowledgeRelease(a *catalogv1.FloatingIP, serverID string) {
	a.PendingReleases = slices.DeleteFunc(a.PendingReleases, func(r *catalogv1.FloatingIPRelease) bool {
		return r.GetServerId() == serverID
	})
}

// FloatingAddresses returns the valid addresses of a floating IP.
func FloatingAddresses(f *catalogv1.FloatingIP) (list []netip.Addr) {
	for _, text := range f.GetSpec().GetIps() {
		if a, err := netip.ParseAddr(text); err == nil {
			list = append(list, a)
		}
	}
	return list
}
