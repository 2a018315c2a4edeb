// Package trace says where what a machine sends would go, and what would stop it.
//
// What lives here: a function from the catalog's records to the hops of a way. What must not:
// packets. Nothing is sent, and what guests and hosts do besides is not known here.
package trace

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/network/filter"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// Question is what a machine sends to begin something.
type Question struct {
	From *argonv1.Machine
	To   Target
	// Port is the receiver's, of TCP unless it says UDP; 0: it is a ping.
	Port uint16
	UDP  bool
	// Route asks the sender's server by which way its host sends what is for an address.
	Route func(to netip.Addr) Route
}

// Route is from which address a host sends, and by which device: without one it has no way there.
type Route struct {
	Source netip.Addr
	Device string
	// Unknown: the server has not said.
	Unknown bool
}

// loopback is the device by which a host reaches what it has itself.
const loopback = "lo"

// Way is how far it gets.
type Way struct {
	// Hops are one line each.
	Hops []string
	// Stopped says why it does not get there; empty: it does.
	Stopped string
}

// Of is the way that something would take now.
func Of(st *catalog.State, q Question) Way {
	w := &walk{Question: q, st: st}
	w.begin()
	return w.way
}

// walk is on its way. Its steps report whether it goes on.
type walk struct {
	Question
	st  *catalog.State
	way Way
	// source is who it is from to those outside, once it is there.
	source netip.Addr
	// asked is what the sender's server has said of its route; nil: it was not asked.
	asked *Route
}

func (w *walk) hop(format string, args ...any) bool {
	w.way.Hops = append(w.way.Hops, fmt.Sprintf(format, args...))
	return true
}

func (w *walk) stop(format string, args ...any) bool {
	w.way.Stopped = fmt.Sprintf(format, args...)
	return false
}

func (w *walk) begin() bool {
	if !w.runs(w.From) {
		return false
	}
	if w.To.Machine == w.From {
		return w.itself()
	}
	if a := w.follows(); a != nil {
		return w.led(a)
	}
	for _, p := range w.places(w.From) {
		if found, goesOn := w.within(p); found {
			return goesOn
		}
	}
	return w.outside()
}

func (w *walk) itself() bool {
	return w.hop("%s itself: no network is asked", w.From.GetMeta().GetName())
}

// runs stops at a machine that neither sends nor answers.
func (w *walk) runs(m *argonv1.Machine) bool {
	name, on := m.GetMeta().GetName(), m.GetAssignment().GetServerId()
	switch {
	case on == "":
		return w.stop("machine %s does not run", name)
	case !placement.Alive(w.st, on):
		return w.stop("machine %s is on server %s, which is lost", name, w.server(on))
	case !record.Running(m):
		return w.stop("machine %s does not run: it is %s", name, cmp.Or(record.Word(m.GetStatus().GetState()), "being started"))
	}
	return true
}

func (w *walk) server(id string) string {
	return cmp.Or(w.st.Servers.Get(id).GetMeta().GetName(), id)
}

// place is where a machine is connected to a network: what its server knows of that, and its
// own interface.
type place struct {
	layout.Network
	own    layout.Member
	server string
}

func (p place) address() netip.Addr {
	if len(p.own.Addresses) == 0 {
		return netip.Addr{}
	}
	return p.own.Addresses[0]
}

func (p place) String() string {
	what := []string{p.own.MAC}
	if a := p.address(); a.IsValid() {
		what = []string{a.String(), p.own.MAC}
	}
	return fmt.Sprintf("%s (%s) on %s", p.own.Machine, strings.Join(what, ", "), p.server)
}

// places are in the order of a machine's interfaces.
func (w *walk) places(m *argonv1.Machine) (list []place) {
	on := m.GetAssignment().GetServerId()
	known := layout.Of(w.st, on)
	for _, i := range m.GetSpec().GetNetworks() {
		for _, n := range known {
			own := slices.IndexFunc(n.Members, func(o layout.Member) bool { return o.MAC == i.GetMac() })
			if n.ID == i.GetNetworkId() && own >= 0 {
				list = append(list, place{n, n.Members[own], w.server(on)})
			}
		}
	}
	return list
}

// depart leads from the sender to its server's bridge.
func (w *walk) depart(p place, to netip.Addr) bool {
	w.hop("%s", p)
	if !w.judged(p, true, to) {
		return false
	}
	if p.LAN != "" {
		return w.hop("bridge %s of %s, for network %s", p.LAN, p.server, p.Name)
	}
	return w.hop("bridge of network %s on %s", p.Name, p.server)
}

// judged asks the firewall where a machine is connected.
func (w *walk) judged(p place, out bool, peer netip.Addr) bool {
	rules := slices.DeleteFunc(slices.Clone(p.Rules), func(r layout.Rule) bool { return r.Out != out })
	if !peer.IsValid() && slices.ContainsFunc(rules, func(r layout.Rule) bool { return !r.Anyone }) {
		w.hop("firewall: rules that name addresses are left out: give the address to have them asked")
	}
	rule, passes := filter.Judge(p.Network, out, w.packet(p.own.Tap, peer))
	way := map[bool]string{false: "in", true: "out"}[out]
	switch {
	case !passes:
		return w.stop("firewall: rule %s does not let %s %s", rule, w.kind(), way)
	case rule != "":
		return w.hop("firewall: rule %s lets %s %s", rule, w.kind(), way)
	case len(rules) > 0:
		return w.hop("firewall: no rule keeps %s from going %s", w.kind(), way)
	}
	return true
}

func (w *walk) packet(tap string, peer netip.Addr) filter.Packet {
	const icmp, tcp, udp, icmpv6 = 1, 6, 17, 58
	p := filter.Packet{Tap: tap, Peer: peer, Port: w.Port, Protocol: tcp}
	switch {
	case w.Port == 0 && peer.Is6():
		p.Protocol = icmpv6
	case w.Port == 0:
		p.Protocol = icmp
	case w.UDP:
		p.Protocol = udp
	}
	return p
}

// kind is what is sent, in words.
func (w *walk) kind() string {
	switch {
	case w.Port == 0:
		return "a ping"
	case w.UDP:
		return fmt.Sprint("UDP ", w.Port)
	}
	return fmt.Sprint("TCP ", w.Port)
}
