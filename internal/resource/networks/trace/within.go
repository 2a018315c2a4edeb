package trace

import (
	"net/netip"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file traces packets to destinations in the sender's own network.

// within traces a packet whose destination is in the same network as the sender's attachment p. The
// first result reports whether the destination is in that network. The second result is false if
// the packet is dropped.
func (w *walk) within(p attachment) (found, continues bool) {
	a, to := w.To.Address, w.To.Machine
	if a.IsValid() {
		if !containsAddr(p.Network, a) {
			return false, false
		}
		if slices.ContainsFunc(p.Subnets, func(s netip.Prefix) bool { return ipam.Gateway(s) == a }) {
			return true, w.depart(p, a) && w.checkHost(p, argonv1.HostTraffic_HOST_TRAFFIC_GATEWAY) && w.gateway(p)
		}
		for m := range w.st.MachinesWithAddress(p.ID, a.String()) {
			to = m
		}
		if to == nil {
			if !w.depart(p, a) {
				return true, false
			}
			if len(workload.SharingAddress(w.st, p.ID, a)) > 0 {
				return true, w.hop("%s (an allowed IP: the guests decide which of them answers)", a)
			}
			w.suggest(argonv1.RemedyAction_REMEDY_ACTION_SHOW, "network", p.Name, "")
			return true, w.stop("no machine in network %s has the address %s", p.Name, a)
		}
	}
	if to == w.From {
		return true, w.itself()
	}
	i := slices.IndexFunc(to.GetSpec().GetNetworks(), func(i *argonv1.NetworkInterface) bool { return i.GetNetworkId() == p.ID })
	if i < 0 {
		return false, false
	}
	for _, text := range to.GetSpec().GetNetworks()[i].GetAddresses() {
		if !a.IsValid() {
			a, _ = netip.ParseAddr(text)
		}
	}
	return true, w.depart(p, a) && w.checkRunning(to) && w.checkHost(p, argonv1.HostTraffic_HOST_TRAFFIC_BRIDGED) && w.arrive(p, to)
}

func containsAddr(n layout.Network, a netip.Addr) bool {
	return slices.ContainsFunc(n.Subnets, func(s netip.Prefix) bool { return s.Contains(a) })
}

// gateway traces to the network's gateway on the server.
func (w *walk) gateway(p attachment) bool {
	const dnsPort, dhcpPort = 53, 67
	if w.Port != 0 && w.Port != dnsPort && (w.Port != dhcpPort || !w.UDP) {
		return w.stop("the gateway of network %s answers only DHCP, DNS and ping", p.Name)
	}
	return w.hop("gateway of network %s, on %s", p.Name, p.server)
}

// arrive traces from the sender's server to the destination machine.
func (w *walk) arrive(p attachment, to *catalogv1.Machine) bool {
	for _, there := range w.attachments(to) {
		if there.ID != p.ID {
			continue
		}
		if there.server != p.server {
			if p.LAN != "" {
				w.hop("the external network, to bridge %s of %s", there.LAN, there.server)
			} else {
				w.hop("tunnel to %s", there.server)
			}
			// The replies must pass the sender's host firewall too.
			if !w.checkHost(there, argonv1.HostTraffic_HOST_TRAFFIC_TUNNEL) ||
				!w.checkHost(there, argonv1.HostTraffic_HOST_TRAFFIC_BRIDGED) ||
				!w.checkHost(p, argonv1.HostTraffic_HOST_TRAFFIC_TUNNEL) {
				return false
			}
		}
		return w.checkFirewall(there, false, p.address()) && w.hop("%s", there)
	}
	return w.stop("server %s does not know yet that %s %s is in network %s",
		w.server(to.GetAssignment().GetServerId()), record.Noun(to), to.GetMeta().GetName(), p.Name)
}
