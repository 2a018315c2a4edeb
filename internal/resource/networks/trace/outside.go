package trace

import (
	"net/netip"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file traces packets to destinations outside the sender's networks.

func (w *walk) outside() bool {
	if w.To.Machine != nil {
		return w.noSharedNetwork(w.To.Machine)
	}
	for n := range w.st.Networks.Values() {
		if slices.ContainsFunc(record.Subnets(n), func(s netip.Prefix) bool { return s.Contains(w.To.Address) }) {
			return w.stop("%s is in network %s, but %s is not: there is no routing between networks",
				w.To, n.GetMeta().GetName(), w.From.GetMeta().GetName())
		}
	}
	on := w.st.Servers.Get(w.From.GetAssignment().GetServerId())
	at := w.serverAt(w.To.Address)
	if at == nil && len(w.attachments(w.From)) > 0 && w.route().Device == loopback {
		at = on // another address of the sender's server
	}
	if !w.egress(on, at) {
		return false
	}
	if !w.UDP && layout.UnderlayOf(w.st, "").IsClusterPort(netip.AddrPortFrom(w.To.Address, w.Port)) {
		return w.stop("TCP %d is a cluster port: machines and containers cannot connect to it", w.Port)
	}
	if at == nil {
		return w.hop("%s (external, not traced further)", w.To)
	}
	return w.published(at)
}

// noSharedNetwork stops the trace with advice on how to reach a machine that shares no network with
// the sender.
func (w *walk) noSharedNetwork(to *catalogv1.Machine) bool {
	from, name := w.From.GetMeta().GetName(), to.GetMeta().GetName()
	for _, p := range slices.Backward(to.GetSpec().GetPorts()) {
		if p.GetGuestPort() == uint32(w.Port) && p.GetUdp() == w.UDP {
			return w.stop("%s and %s share no network: use published port %s on any server",
				from, name, record.FormatPort(p.GetClusterPort(), p.GetUdp()))
		}
	}
	w.suggest(argonv1.RemedyAction_REMEDY_ACTION_PUBLISH_PORT, "machine", name, "")
	for _, i := range to.GetSpec().GetNetworks() {
		if n := w.st.Networks.Get(i.GetNetworkId()); n != nil {
			w.suggest(argonv1.RemedyAction_REMEDY_ACTION_JOIN_NETWORK, "machine", from, n.GetMeta().GetName())
			break
		}
	}
	return w.stop("%s and %s share no network", from, name)
}

// egress traces the packet as it leaves through the sender's first non-isolated interface. The
// first argument is the sender's server. The second is the destination server, or nil if the
// destination is not a server.
func (w *walk) egress(on, to *argonv1.Server) bool {
	places := w.attachments(w.From)
	for _, p := range places {
		if p.Isolated {
			continue
		}
		if !w.depart(p, w.To.Address) {
			return false
		}
		w.source = p.address()
		switch {
		case p.LAN != "":
			return w.checkHost(p, argonv1.HostTraffic_HOST_TRAFFIC_BRIDGED) && w.hop("external network")
		case to != nil && to == on && w.Port != 0 && !w.isPublished():
			return w.stop("a machine can reach its own server only by ping and for the gateway's DHCP and DNS, or on a published port")
		case to != nil && to == on:
			return true
		}
		route := w.route()
		if route.Device == loopback {
			return true // the packet stays on the server
		}
		if !w.avoidsStores() || !w.checkHost(p, argonv1.HostTraffic_HOST_TRAFFIC_ROUTED) {
			return false
		}
		if a := w.floatingSource(p, route); a != "" {
			return w.hop("egress from %s with floating IP %s as source", p.server, a)
		}
		if p.NAT || route == (Route{}) {
			return w.masquerade(on, route)
		}
		return w.hop("egress from %s with source %s (no NAT, requires a return route)", p.server, p.address())
	}
	if len(places) > 0 {
		return w.stop("network %s is isolated and has no outbound access", places[0].Name)
	}
	w.hop("%s on %s (no network)", w.From.GetMeta().GetName(), w.server(on.GetMeta().GetId()))
	if why := on.GetNoOutboundReason(); why != "" {
		return w.stop("machines on this server have no outbound network access: %s", why)
	}
	return w.avoidsStores() && w.masquerade(on, w.route())
}

// avoidsStores stops a packet that a server would carry to the daemons of a store.
func (w *walk) avoidsStores() bool {
	if !w.UDP && driver.IsDaemonPort(w.Port) && slices.Contains(driver.DaemonAddresses(w.st), w.To.Address) {
		return w.stop("%s belongs to a Ceph store: servers do not forward TCP %d to it", w.To, w.Port)
	}
	return true
}

// route returns the route from the sender's server to the destination. The route to an external
// hostname is unknown.
func (w *walk) route() Route {
	if !w.To.Address.IsValid() {
		return Route{Unknown: true}
	}
	if w.cachedRoute == nil {
		r := w.Route(w.To.Address)
		w.cachedRoute = &r
	}
	return *w.cachedRoute
}

// masquerade traces the packet through source NAT, so that it leaves the server with one of the
// server's addresses as its source.
func (w *walk) masquerade(on *argonv1.Server, by Route) bool {
	name := on.GetMeta().GetName()
	switch w.source = by.Source; {
	case by.Unknown:
		// Assume the server's main address, which for most servers is the only one.
		w.source, _ = netip.ParseAddr(on.GetAddress())
		return w.hop("egress from %s with a server address as source", name)
	case by.Device == "":
		return w.stop("server %s has no route to %s: see `ip route` there", name, w.To)
	}
	return w.hop("egress from %s with source %s", name, w.source)
}

// floatingSource returns the floating IP that becomes the packet's source address, or "" if there
// is none. Only a floating IP that forwards all ports to the sender qualifies.
func (w *walk) floatingSource(p attachment, by Route) string {
	for _, a := range p.FloatingIPs {
		if a.Machine == w.From.GetMeta().GetId() && len(a.Ports) == 0 && a.Bridge == by.Device && a.IP.Is4() == w.To.Address.Is4() {
			w.source = a.IP
			return a.IP.String()
		}
	}
	return ""
}

// targetFloatingIP returns the floating IP that has the destination address, or nil if there is
// none.
func (w *walk) targetFloatingIP() *catalogv1.FloatingIP {
	for a := range w.st.FloatingIPs.Values() {
		if slices.Contains(a.GetSpec().GetIps(), w.To.Address.String()) {
			return a
		}
	}
	return nil
}

// viaFloatingIP traces the packet through a floating IP to its machine.
func (w *walk) viaFloatingIP(a *catalogv1.FloatingIP) bool {
	on := w.st.Servers.Get(w.From.GetAssignment().GetServerId())
	if !w.egress(on, nil) {
		return false
	}
	name, target := a.GetMeta().GetName(), a.GetSpec().GetTo()
	to := w.st.Machines.Get(target.GetMachineId())
	if a.GetRemoving() {
		return w.stop("floating IP %s is being removed", name)
	}
	if id := record.AwaitedServer(a, to.GetAssignment().GetServerId()); id != "" {
		return w.stop("floating IP %s is waiting for server %s to release the address", name, w.server(id))
	}
	w.hop("floating IP %s, assigned to %s", name, to.GetMeta().GetName())
	if !w.checkRunning(to) {
		return false
	}
	leads := func(p *argonv1.FloatingIPPort) bool { return p.GetPort() == uint32(w.Port) && p.GetUdp() == w.UDP }
	switch ports := target.GetPorts(); {
	case len(ports) == 0 || slices.ContainsFunc(ports, leads):
	case w.Port == 0:
		return w.hop("server %s, which answers the ping", w.server(to.GetAssignment().GetServerId()))
	default:
		w.suggest(argonv1.RemedyAction_REMEDY_ACTION_UPDATE, "floating-ip", name, "ports")
		return w.stop("floating IP %s does not forward %s", name, w.kind())
	}
	own, _ := record.FloatingIPBackend(w.To.Address, to)
	for _, there := range w.attachments(to) {
		if there.own.MAC == own.GetMac() {
			return w.checkFirewall(there, false, w.source) && w.hop("%s", there)
		}
	}
	return w.stop("%s %s has no address to forward to", record.Noun(to), to.GetMeta().GetName())
}

func (w *walk) serverAt(a netip.Addr) *argonv1.Server {
	for s := range w.st.Servers.Values() {
		if slices.Contains(record.HostAddresses(s), a) {
			return s
		}
	}
	return nil
}

// matchesPort reports whether the packet is addressed to a published port.
func (w *walk) matchesPort(p *argonv1.PublishedPort) bool {
	return p.GetClusterPort() == uint32(w.Port) && p.GetUdp() == w.UDP && network.Binds(record.PortAddress(p), w.To.Address)
}

func (w *walk) isPublished() bool {
	for m := range w.st.MachinesAt(uint32(w.Port)) {
		if slices.ContainsFunc(m.GetSpec().GetPorts(), w.matchesPort) {
			return true
		}
	}
	return false
}

// published traces the packet through a server's published port.
func (w *walk) published(at *argonv1.Server) bool {
	if !placement.Alive(w.st, at.GetMeta().GetId()) {
		return w.stop("server %s is lost", at.GetMeta().GetName())
	}
	w.hop("server %s", at.GetMeta().GetName())
	port := record.FormatPort(uint32(w.Port), w.UDP)
	for m := range w.st.MachinesAt(uint32(w.Port)) {
		for _, p := range m.GetSpec().GetPorts() {
			if !w.matchesPort(p) {
				continue
			}
			for _, closed := range at.GetClosedPorts() {
				if closed.GetPort() == uint32(w.Port) && closed.GetUdp() == w.UDP {
					return w.stop("port %s cannot be opened on this server: %s", port, closed.GetReason())
				}
			}
			w.hop("published port %s, forwarded to port %d of %s", port, p.GetGuestPort(), m.GetMeta().GetName())
			return w.checkRunning(m) && w.hop("%s on %s", m.GetMeta().GetName(), w.server(m.GetAssignment().GetServerId()))
		}
	}
	return true
}
