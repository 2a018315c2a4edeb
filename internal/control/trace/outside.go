package trace

import (
	"fmt"
	"net/netip"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file leads to whoever is in none of the sender's networks.

func (w *walk) outside() bool {
	if w.To.Machine != nil {
		return w.apart(w.To.Machine)
	}
	for n := range w.st.Networks.Values() {
		if slices.ContainsFunc(record.Subnets(n), func(s netip.Prefix) bool { return s.Contains(w.To.Address) }) {
			return w.stop("%s is in network %s, and %s is not: machines of different networks do not reach each other", w.To, n.GetMeta().GetName(), w.From.GetMeta().GetName())
		}
	}
	on := w.st.Servers.Get(w.From.GetAssignment().GetServerId())
	at := w.serverAt(w.To.Address)
	if at == nil && len(w.places(w.From)) > 0 && w.route().Device == loopback {
		at = on // by another of its addresses
	}
	if !w.leave(on, at) {
		return false
	}
	if !w.UDP && layout.UnderlayOf(w.st, "").IsClusterPort(netip.AddrPortFrom(w.To.Address, w.Port)) {
		return w.stop("TCP %d is a cluster port: machines and containers cannot connect to it", w.Port)
	}
	if at == nil {
		return w.hop("%s, outside: Argon knows no more", w.To)
	}
	return w.published(at)
}

// apart says how a machine can be reached that is in no network together with the sender.
func (w *walk) apart(to *argonv1.Machine) bool {
	from, name := w.From.GetMeta().GetName(), to.GetMeta().GetName()
	advice := fmt.Sprintf("`argon machine set %s --publish` publishes a port", name)
	for _, i := range to.GetSpec().GetNetworks() {
		if n := w.st.Networks.Get(i.GetNetworkId()); n != nil {
			advice = fmt.Sprintf("`argon machine network add %s %s` changes that", from, n.GetMeta().GetName())
			break
		}
	}
	for _, p := range to.GetSpec().GetPorts() {
		if p.GetGuestPort() == uint32(w.Port) && p.GetUdp() == w.UDP {
			advice = fmt.Sprintf("it is reached by port %s of another server", record.PortWord(p.GetClusterPort(), p.GetUdp()))
		}
	}
	return w.stop("%s and %s are in no network together: %s", from, name, advice)
}

// leave leads out by the first of the sender's interfaces that has a way there. to is the
// server that it is for, if it is for one.
func (w *walk) leave(on, to *argonv1.Server) bool {
	places := w.places(w.From)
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
			return w.hop("the network outside")
		case to != nil && to == on && w.Port != 0:
			return w.stop("of its own server a machine reaches the gateway's DHCP and DNS, and ping, only")
		case to != nil && to == on:
			return true
		}
		route := w.route()
		if route.Device == loopback {
			return true // it stays on the server
		}
		if a := w.followed(p, route); a != "" {
			return w.hop("out of %s, with the address %s, which leads to it", p.server, a)
		}
		if p.NAT || route == (Route{}) {
			return w.out(on, route)
		}
		return w.hop("out of %s, with the address %s: others have to know the way back", p.server, p.address())
	}
	if len(places) > 0 {
		return w.stop("network %s is isolated: there is no way out of it", places[0].Name)
	}
	w.hop("%s on %s, in no network", w.From.GetMeta().GetName(), w.server(on.GetMeta().GetId()))
	if why := on.GetNoOutboundReason(); why != "" {
		return w.stop("machines there open no connections of their own: %s", why)
	}
	return w.out(on, w.route())
}

// route is the server's way to whom it is for. That of a name outside is not known.
func (w *walk) route() Route {
	if !w.To.Address.IsValid() {
		return Route{Unknown: true}
	}
	if w.asked == nil {
		r := w.Route(w.To.Address)
		w.asked = &r
	}
	return *w.asked
}

// out leaves with an address of the server's.
func (w *walk) out(on *argonv1.Server, by Route) bool {
	name := on.GetMeta().GetName()
	switch w.source = by.Source; {
	case by.Unknown:
		w.source, _ = netip.ParseAddr(on.GetAddress()) // most have no other
		return w.hop("out of %s, with an address of its own", name)
	case by.Device == "":
		return w.stop("server %s has no route to %s: see `ip route` there", name, w.To)
	}
	return w.hop("out of %s, with its address %s", name, w.source)
}

// followed is the address outside that what the sender says has there, as it leads to all its
// ports; empty: none.
func (w *walk) followed(p place, by Route) string {
	for _, a := range p.Addresses {
		if a.Machine == w.From.GetMeta().GetId() && len(a.Ports) == 0 && a.Bridge == by.Device && a.IP.Is4() == w.To.Address.Is4() {
			w.source = a.IP
			return a.IP.String()
		}
	}
	return ""
}

// follows is the address outside that it is for, if that leads to a machine.
func (w *walk) follows() *argonv1.FloatingIP {
	for a := range w.st.FloatingIPs.Values() {
		if slices.Contains(a.GetSpec().GetIps(), w.To.Address.String()) {
			return a
		}
	}
	return nil
}

// led goes on where such an address leads.
func (w *walk) led(a *argonv1.FloatingIP) bool {
	on := w.st.Servers.Get(w.From.GetAssignment().GetServerId())
	if !w.leave(on, nil) {
		return false
	}
	name, target := a.GetMeta().GetName(), a.GetSpec().GetTo()
	to := w.st.Machines.Get(target.GetMachineId())
	w.hop("address %s, which leads to %s", name, to.GetMeta().GetName())
	if !w.runs(to) {
		return false
	}
	leads := func(p *argonv1.FloatingIPPort) bool { return p.GetPort() == uint32(w.Port) && p.GetUdp() == w.UDP }
	switch ports := target.GetPorts(); {
	case len(ports) == 0 || slices.ContainsFunc(ports, leads):
	case w.Port == 0:
		return w.hop("server %s, which answers there", w.server(to.GetAssignment().GetServerId()))
	default:
		return w.stop("address %s does not lead %s there: `argon floating-ip set` changes that", name, w.kind())
	}
	own, _ := record.Behind(w.To.Address, to)
	for _, there := range w.places(to) {
		if there.own.MAC == own.GetMac() {
			return w.judged(there, false, w.source) && w.hop("%s", there)
		}
	}
	return w.stop("machine %s has no address of its own that this could lead to", to.GetMeta().GetName())
}

func (w *walk) serverAt(a netip.Addr) *argonv1.Server {
	for s := range w.st.Servers.Values() {
		if has, err := netip.ParseAddr(s.GetAddress()); err == nil && has.Unmap() == a {
			return s
		}
	}
	return nil
}

// published goes on where a server's port leads.
func (w *walk) published(at *argonv1.Server) bool {
	if !placement.Alive(w.st, at.GetMeta().GetId()) {
		return w.stop("server %s is lost", at.GetMeta().GetName())
	}
	w.hop("server %s", at.GetMeta().GetName())
	port := record.PortWord(uint32(w.Port), w.UDP)
	for m := range w.st.MachinesAt(uint32(w.Port)) {
		for _, p := range m.GetSpec().GetPorts() {
			if p.GetClusterPort() != uint32(w.Port) || p.GetUdp() != w.UDP {
				continue
			}
			for _, closed := range at.GetClosedPorts() {
				if closed.GetPort() == uint32(w.Port) && closed.GetUdp() == w.UDP {
					return w.stop("port %s can't be opened there: %s", port, closed.GetReason())
				}
			}
			w.hop("published port %s, which leads to port %d of %s", port, p.GetGuestPort(), m.GetMeta().GetName())
			return w.runs(m) && w.hop("%s on %s", m.GetMeta().GetName(), w.server(m.GetAssignment().GetServerId()))
		}
	}
	return true
}
