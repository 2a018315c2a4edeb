package filter

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file says what the firewall's rules come to on this server: functions on values.

// judgement is one rule of nftables, in words of Argon's: what becomes of packets that begin
// something. All of what it says has to fit.
type judgement struct {
	// rule is the name of the one that it is from; empty: it is always so.
	rule string
	// taps are the devices of the machines that send these packets, or are sent them.
	taps []string
	// machines are their addresses, where packets have not come to their devices yet.
	machines []span
	// peers are the others' addresses, all of the same size; none: everybody.
	peers []span
	// protocol is IP's number of it; 0: all.
	protocol byte
	// ports are the receiver's; none: all.
	ports []span
	allow bool
}

// span is values in a row, as packets have them.
type span struct{ first, last []byte }

// atOnce is how many spans one set is given: a message to the kernel takes 64 KiB.
const atOnce = 500

// judgements are those on what machines here send, or on what they are sent. The first that
// fits decides; where none does, the packet passes.
func judgements(networks []layout.Network, out bool) (list []judgement) {
	for _, n := range networks {
		// Machines always reach their gateway, and it them: it serves addresses and names, and
		// published ports come from it.
		taps := judged([]layout.Network{n})
		for _, gateway := range gateways(n) {
			if len(taps) > 0 {
				list = append(list, judgement{taps: taps, peers: []span{gateway}, allow: true})
			}
		}
		if len(taps) > 0 && unnamed(n, out) {
			list = append(list, judgement{taps: taps, peers: []span{spanOf(onLink)}})
		}
		for _, r := range n.Rules {
			if r.Out == out && len(r.Taps) > 0 {
				for _, j := range divided(r) {
					j.taps, j.rule = r.Taps, r.Name
					list = append(list, j)
				}
			}
		}
	}
	return list
}

// onLink are IPv6 addresses that hold on their link only.
var onLink = netip.MustParsePrefix("fe80::/10")

// unnamed reports whether machines could get past rules by addresses of their own making. In
// networks of Argon's with IPv6 each has some, and rules that name machines do not know them.
func unnamed(n layout.Network, out bool) bool {
	return slices.ContainsFunc(n.Subnets, func(p netip.Prefix) bool { return p.Addr().Is6() }) &&
		slices.ContainsFunc(n.Rules, func(r layout.Rule) bool { return r.Out == out && !r.Anyone })
}

// Packet is one that begins something, as the machine here sees it that sends it or is sent it.
type Packet struct {
	// Tap is the machine's device.
	Tap string
	// Peer is the address of whom it talks to.
	Peer netip.Addr
	// Protocol is IP's number of it, and Port the receiver's; 0: there is none.
	Protocol byte
	Port     uint16
}

// Judge says whether a packet may pass here, and which rule decides; none: nothing is said of
// it, or it always passes.
func Judge(n layout.Network, out bool, p Packet) (rule string, passes bool) {
	for _, j := range judgements([]layout.Network{n}, out) {
		if j.fits(p) {
			return j.rule, j.allow
		}
	}
	return "", true
}

func (j judgement) fits(p Packet) bool {
	return slices.Contains(j.taps, p.Tap) &&
		(len(j.peers) == 0 || among(j.peers, p.Peer.AsSlice())) &&
		(j.protocol == 0 || j.protocol == p.Protocol) &&
		(len(j.ports) == 0 || among(j.ports, binary.BigEndian.AppendUint16(nil, p.Port)))
}

func among(list []span, value []byte) bool {
	return slices.ContainsFunc(list, func(s span) bool {
		return len(s.first) == len(value) && bytes.Compare(s.first, value) <= 0 && bytes.Compare(value, s.last) <= 0
	})
}

// openings are what rules let in from outside to the machines of a network, wherever those
// are: packets may come by another server. Rules that deny some of it are asked where the
// machine is.
func openings(n layout.Network, size int) (list []judgement) {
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
		for some := range slices.Chunk(merged(machines), atOnce) {
			for _, j := range divided(r) {
				if len(j.peers) == 0 || len(j.peers[0].first) == size {
					j.machines = some
					list = append(list, j)
				}
			}
		}
	}
	return list
}

// divided is a rule in as many parts as nftables needs: it asks for one protocol at a time,
// and for addresses of one size.
func divided(r layout.Rule) (list []judgement) {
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
			peers = slices.AppendSeq(peers, slices.Chunk(merged(same), atOnce))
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
			list = append(list, judgement{peers: some, protocol: protocol, ports: merged(ports), allow: r.Allow})
		}
	}
	return list
}

// judged are the devices of the machines here that rules are about. All others' packets pass
// without a look at them.
func judged(networks []layout.Network) (taps []string) {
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

// merged are spans in their order, without what they have in common, nor two that touch: the
// kernel takes no others.
func merged(list []span) (apart []span) {
	list = slices.SortedFunc(slices.Values(list), func(a, b span) int { return bytes.Compare(a.first, b.first) })
	for _, s := range list {
		if n := len(apart); n > 0 {
			before := &apart[n-1]
			if end := after(before.last); end == nil || bytes.Compare(s.first, end) <= 0 {
				if bytes.Compare(s.last, before.last) > 0 {
					before.last = s.last
				}
				continue
			}
		}
		apart = append(apart, s)
	}
	return apart
}

// after is the next value; nil: there is none.
func after(value []byte) []byte {
	next := slices.Clone(value)
	for i := len(next) - 1; i >= 0; i-- {
		if next[i]++; next[i] != 0 {
			return next
		}
	}
	return nil
}
