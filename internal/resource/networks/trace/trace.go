// Package trace computes the path that a machine's packet would take, and what would drop it.
//
// The path is a function of the catalog's records. No packet is sent, and other configuration in
// guests and on hosts is not taken into account, except for the firewall conflicts that servers report.
package trace

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network/filter"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// Query describes the first packet of a connection from a machine.
type Query struct {
	From *catalogv1.Machine
	To   Target
	// Port is the destination port, TCP unless UDP is set. Zero means a ping.
	Port uint16
	UDP  bool
	// Route asks the sender's server for its route to an address.
	Route func(to netip.Addr) Route
}

// Route is the source address and device that a host uses for a destination. An empty Device means
// that there is no route.
type Route struct {
	Source netip.Addr
	Device string
	// Unknown is set if the server did not report the route.
	Unknown bool
}

// loopback is the device through which a host reaches its own addresses.
const loopback = "lo"

// Path is the result of a trace.
type Path struct {
	// Hops has one line per hop.
	Hops []string
	// Stopped is the reason why the packet is dropped, or "" if it is delivered.
	Stopped string
	// Remedy is a suggested fix that may allow the packet to be delivered. It is nil if there is no
	// suggestion.
	Remedy *argonv1.Remedy
}

// Of returns the path that the packet would take now.
func Of(st *catalog.State, q Query) Path {
	w := &walk{Query: q, st: st}
	w.begin()
	return w.path
}

// walk is a trace in progress. Each of its methods that traces a step reports whether the packet
// continues.
type walk struct {
	Query
	st   *catalog.State
	path Path
	// source is the packet's source address as seen from outside the cluster. It is set when the
	// packet leaves its server.
	source netip.Addr
	// cachedRoute is the route reported by the sender's server, or nil before the lookup.
	cachedRoute *Route
}

func (w *walk) hop(format string, args ...any) bool {
	w.path.Hops = append(w.path.Hops, fmt.Sprintf(format, args...))
	return true
}

func (w *walk) stop(format string, args ...any) bool {
	w.path.Stopped = fmt.Sprintf(format, args...)
	return false
}

// suggest records a suggested fix for a dropped packet. It is called just before the trace is
// stopped.
func (w *walk) suggest(action argonv1.RemedyAction, kind, name, argument string) {
	w.path.Remedy = &argonv1.Remedy{Action: action, Kind: kind, Name: name, Argument: argument}
}

func (w *walk) begin() bool {
	if !w.checkRunning(w.From) {
		return false
	}
	if w.To.Machine == w.From {
		return w.itself()
	}
	if a := w.targetFloatingIP(); a != nil {
		return w.viaFloatingIP(a)
	}
	for _, p := range w.attachments(w.From) {
		if found, continues := w.within(p); found {
			return continues
		}
	}
	return w.outside()
}

func (w *walk) itself() bool {
	return w.hop("%s (loopback, no network involved)", w.From.GetMeta().GetName())
}

// checkRunning stops the trace if the machine cannot send or receive packets.
func (w *walk) checkRunning(m *catalogv1.Machine) bool {
	name, on := record.Noun(m)+" "+m.GetMeta().GetName(), m.GetAssignment().GetServerId()
	switch {
	case on == "":
		return w.stop("%s is not running", name)
	case !placement.Alive(w.st, on):
		return w.stop("%s is on server %s, which is lost", name, w.server(on))
	case !record.Running(m):
		return w.stop("%s is not running: it is %s", name, cmp.Or(record.FormatEnum(m.GetStatus().GetState()), "starting"))
	}
	return true
}

func (w *walk) server(id string) string {
	return cmp.Or(w.st.Servers.Get(id).GetMeta().GetName(), id)
}

// attachment is a machine's connection to a network. It holds the machine's interface and the
// network's configuration on the machine's server.
type attachment struct {
	layout.Network
	own    layout.Member
	server string
	host   *argonv1.Server
}

func (p attachment) address() netip.Addr {
	if len(p.own.Addresses) == 0 {
		return netip.Addr{}
	}
	return p.own.Addresses[0]
}

func (p attachment) String() string {
	what := []string{p.own.MAC}
	if a := p.address(); a.IsValid() {
		what = []string{a.String(), p.own.MAC}
	}
	return fmt.Sprintf("%s (%s) on %s", p.own.Machine, strings.Join(what, ", "), p.server)
}

// attachments returns a machine's network attachments in interface order.
func (w *walk) attachments(m *catalogv1.Machine) (list []attachment) {
	on := m.GetAssignment().GetServerId()
	known := layout.Of(w.st, on)
	for _, i := range m.GetSpec().GetNetworks() {
		for _, n := range known {
			own := slices.IndexFunc(n.Members, func(o layout.Member) bool { return o.MAC == i.GetMac() })
			if n.ID == i.GetNetworkId() && own >= 0 {
				list = append(list, attachment{n, n.Members[own], w.server(on), w.st.Servers.Get(on)})
			}
		}
	}
	return list
}

// depart traces the packet from the sender to its server's bridge.
func (w *walk) depart(p attachment, to netip.Addr) bool {
	w.hop("%s", p)
	if !w.checkFirewall(p, true, to) {
		return false
	}
	if p.LAN != "" {
		return w.hop("bridge %s on %s for network %s", p.LAN, p.server, p.Name)
	}
	return w.hop("bridge of network %s on %s", p.Name, p.server)
}

// checkHost stops the trace if the host's own firewall drops this kind of traffic at an attachment.
func (w *walk) checkHost(p attachment, traffic argonv1.HostTraffic) bool {
	for _, c := range p.host.GetFirewallConflicts() {
		if c.GetTraffic() == traffic && slices.Contains(c.GetNetworkIds(), p.ID) {
			return w.stop("%s", record.DescribeFirewallConflict(p.host, c))
		}
	}
	return true
}

// checkFirewall evaluates the firewall rules at a machine's attachment.
func (w *walk) checkFirewall(p attachment, out bool, peer netip.Addr) bool {
	rules := slices.DeleteFunc(slices.Clone(p.Rules), func(r layout.Rule) bool { return r.Out != out })
	if !peer.IsValid() && slices.ContainsFunc(rules, func(r layout.Rule) bool { return !r.Anyone }) {
		w.hop("firewall: skipped rules that match addresses; give an IP address to evaluate them")
	}
	rule, passes := filter.Evaluate(p.Network, out, w.packet(p.own.Tap, peer))
	way := map[bool]string{false: "in", true: "out"}[out]
	switch {
	case !passes:
		return w.stop("firewall: rule %s denies %s %s", rule, w.kind(), way)
	case rule != "":
		return w.hop("firewall: rule %s allows %s %s", rule, w.kind(), way)
	case len(rules) > 0:
		return w.hop("firewall: no rule denies %s %s", w.kind(), way)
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

// kind describes the packet's protocol and port.
func (w *walk) kind() string {
	switch {
	case w.Port == 0:
		return "ping"
	case w.UDP:
		return fmt.Sprint("UDP ", w.Port)
	}
	return fmt.Sprint("TCP ", w.Port)
}
