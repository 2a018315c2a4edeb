package filter

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file compiles the firewall's rules for this server, as pure functions.

// compiledRule corresponds to one nftables rule. Its verdict applies to the first packet of a flow,
// if that packet matches all of the rule's conditions.
type compiledRule struct {
	// rule is the name of the firewall rule from which this rule was compiled. It is empty for a
	// built-in rule.
	rule string
	// taps lists the devices of the machines that send or receive the packets.
	taps []string
	// machines holds the addresses of the machines that the rule applies to. It is used in nftables
	// chains that run before a packet reaches a tap device.
	machines []span
	// peers holds the remote addresses, all of one family. Empty means any address.
	peers []span
	// protocol is the IP protocol number, or 0 for any.
	protocol byte
	// ports holds the destination ports. Empty means any port.
	ports []span
	allow bool
}

// span is an inclusive range of values in network byte order.
type span struct{ first, last []byte }

// maxSpansPerSet keeps a set within the 64 KiB limit of a netlink message.
const maxSpansPerSet = 500

// compileRules returns the rules for the outbound or inbound traffic of local machines. The first
// match decides, and a packet that matches none is accepted.
func compileRules(networks []layout.Network, out bool) (list []compiledRule) {
	for _, n := range networks {
		// Traffic between machines and their gateway is always allowed. The gateway serves DHCP and
		// DNS, and is the source of connections to published ports.
		taps := filteredTaps([]layout.Network{n})
		for _, gateway := range gateways(n) {
			if len(taps) > 0 {
				list = append(list, compiledRule{taps: taps, peers: []span{gateway}, allow: true})
			}
		}
		if len(taps) > 0 && canBypassByLinkLocal(n, out) {
			list = append(list, compiledRule{taps: taps, peers: []span{spanOf(linkLocalPrefix)}})
		}
		for _, r := range n.Rules {
			if r.Out == out && len(r.Taps) > 0 {
				for _, j := range splitRule(r) {
					j.taps, j.rule = r.Taps, r.Name
					list = append(list, j)
				}
			}
		}
	}
	return list
}

// linkLocalPrefix contains the IPv6 link-local addresses.
var linkLocalPrefix = netip.MustParsePrefix("fe80::/10")

// canBypassByLinkLocal reports whether machines could evade firewall rules by using link-local
// addresses. Every machine in an IPv6 overlay network has link-local addresses, and rules that list
// specific peers do not cover them.
func canBypassByLinkLocal(n layout.Network, out bool) bool {
	return n.HasIPv6() && slices.ContainsFunc(n.Rules, func(r layout.Rule) bool { return r.Out == out && !r.Anyone })
}

// Packet describes the first packet of a flow, from the point of view of the local machine that
// sends or receives it.
type Packet struct {
	// Tap is the machine's device.
	Tap string
	// Peer is the remote address.
	Peer netip.Addr
	// Protocol is the IP protocol number. Port is the destination port, or 0 if there is none.
	Protocol byte
	Port     uint16
}

// Evaluate reports whether a packet passes the firewall on this server, and returns the name of the
// rule that decided the verdict. The name is empty if no rule matches or if a built-in rule
// applies.
func Evaluate(n layout.Network, out bool, p Packet) (rule string, passes bool) {
	for _, j := range compileRules([]layout.Network{n}, out) {
		if j.matches(p) {
			return j.rule, j.allow
		}
	}
	return "", true
}

func (j compiledRule) matches(p Packet) bool {
	return slices.Contains(j.taps, p.Tap) &&
		(len(j.peers) == 0 || spansContain(j.peers, p.Peer.AsSlice())) &&
		(j.protocol == 0 || j.protocol == p.Protocol) &&
		(len(j.ports) == 0 || spansContain(j.ports, binary.BigEndian.AppendUint16(nil, p.Port)))
}

func spansContain(list []span, value []byte) bool {
	return slices.ContainsFunc(list, func(s span) bool {
		return len(s.first) == len(value) && bytes.Compare(s.first, value) <= 0 && bytes.Compare(value, s.last) <= 0
	})
}

// inboundAllowRules returns the rules that admit external traffic to a network's machines. The
// rules cover machines on every server, because a packet may enter the network here on its way to
// another server. Deny rules are left to the server that runs the machine.
func inboundAllowRules(n layout.Network, size int) (list []compiledRule) {
	for _, r := range n.Rules {
		if r.Out || !r.Allow || n.Isolated || n.LAN != "" {
			continue
		}
		var machines []span
		for _, a := range r.Addresses {
			if a.BitLen() == 8*size {
				machines = append(machines, spanOf(netip.PrefixFrom(a, a.BitLen())))
			}
		}
		for some := range slices.Chunk(mergeSpans(machines), maxSpansPerSet) {
			for _, j := range splitRule(r) {
				if len(j.peers) == 0 || len(j.peers[0].first) == size {
					j.machines = some
					list = append(list, j)
				}
			}
		}
	}
	return list
}

// splitRule splits a rule into parts with one protocol and one address family each, as nftables
// requires.
func splitRule(r layout.Rule) (list []compiledRule) {
	peers := [][]span{nil}
	if !r.Anyone {
		peers = nil
		for _, size := range []int{4, 16} {
			var same []span
			for _, p := range r.Peers {
				if p.Addr().BitLen() == 8*size {
					same = append(same, spanOf(p))
				}
			}
			peers = slices.AppendSeq(peers, slices.Chunk(mergeSpans(same), maxSpansPerSet))
		}
	}
	protocols := r.Protocols
	if len(protocols) == 0 {
		protocols = []byte{0}
	}
	var ports []span
	for _, p := range r.Ports {
		ports = append(ports, span{binary.BigEndian.AppendUint16(nil, p.First), binary.BigEndian.AppendUint16(nil, p.Last)})
	}
	for _, some := range peers {
		for _, protocol := range protocols {
			list = append(list, compiledRule{peers: some, protocol: protocol, ports: mergeSpans(ports), allow: r.Allow})
		}
	}
	return list
}

// filteredTaps returns the tap devices of the local machines that have firewall rules. Packets of
// all other machines skip the firewall.
func filteredTaps(networks []layout.Network) (taps []string) {
	for _, n := range networks {
		for _, r := range n.Rules {
			taps = append(taps, r.Taps...)
		}
	}
	slices.Sort(taps)
	return slices.Compact(taps)
}

func gateways(n layout.Network) (list []span) {
	for _, p := range n.Subnets {
		a := ipam.Gateway(p)
		list = append(list, spanOf(netip.PrefixFrom(a, a.BitLen())))
	}
	return list
}

func spanOf(p netip.Prefix) span {
	first := p.Masked().Addr().AsSlice()
	last := slices.Clone(first)
	for i := p.Bits(); i < 8*len(last); i++ {
		last[i/8] |= 0x80 >> (i % 8)
	}
	return span{first, last}
}

// mergeSpans sorts spans and merges those that overlap or touch, as the kernel requires.
func mergeSpans(list []span) (disjoint []span) {
	list = slices.SortedFunc(slices.Values(list), func(a, b span) int { return bytes.Compare(a.first, b.first) })
	for _, s := range list {
		if n := len(disjoint); n > 0 {
			before := &disjoint[n-1]
			if end := nextValue(before.last); end == nil || bytes.Compare(s.first, end) <= 0 {
				if bytes.Compare(s.last, before.last) > 0 {
					before.last = s.last
				}
				continue
			}
		}
		disjoint = append(disjoint, s)
	}
	return disjoint
}

// nextValue returns value plus one, or nil on overflow.
func nextValue(value []byte) []byte {
	next := slices.Clone(value)
	for i := len(next) - 1; i >= 0; i-- {
		if next[i]++; next[i] != 0 {
			return next
		}
	}
	return nil
}
