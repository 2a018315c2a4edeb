package filter

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file holds the anti-spoofing rules for interfaces with layout.Exceptions, such as those of
// routers. Each such interface has its own chain.

var (
	typeAfterTag = packetField{linkHeader, 16, 2}
	source4      = packetField{networkHeader, 12, 4}
	arpSenderMAC = packetField{networkHeader, 8, 6}
	arpSenderIP  = packetField{networkHeader, 14, 4}
)

// exceptionRules adds the chains of the interfaces with exceptions, and jumps to them from spoken.
func exceptionRules(spoken rules, networks []layout.Network) error {
	c, t := spoken.conn, spoken.table
	s := &setBuilder{conn: c, table: t}
	var toHost, toTrunks []exprs
	for _, n := range networks {
		for _, m := range n.LocalMembers() {
			if m.Exceptions == nil {
				continue
			}
			addChain(c, t, m.Tap).add(s.nicRules(n, m)...)
			spoken.add(join(from(m.Tap+"\x00"), jump(m.Tap)))
			if n.LAN == "" {
				toHost = append(toHost, dropForeignSources(n, m)...)
			}
			for _, vlans := range inVLANs(m.TrunkVLANs()) {
				toTrunks = append(toTrunks, join(to(m.Tap+"\x00"), vlans, accept))
			}
		}
	}
	if len(toHost) > 0 {
		bridgeChain(c, t, "foreign_sources", nftables.ChainHookInput).add(toHost...)
	}
	if slices.ContainsFunc(networks, func(n layout.Network) bool { return n.LAN != "" }) {
		tagged := bridgeChain(c, t, "tagged", nftables.ChainHookPostrouting)
		tagged.add(join(not(to(taps)), accept), join(frameType(unix.ETH_P_8021AD), drop), join(not(frameType(unix.ETH_P_8021Q)), accept))
		tagged.add(toTrunks...)
		tagged.add(join(vlanBetween(0, 0), accept), drop) // A tag with VLAN ID 0 carries only a priority.
	}
	return s.err
}

// nicRules returns rules that give every frame from an interface a verdict.
func (s *setBuilder) nicRules(n layout.Network, m layout.Member) (list []exprs) {
	hasMAC := s.macSet(m)
	if !m.Exceptions.AnyAddress {
		list = append(list, join(not(hasMAC(sourceMAC)), spoofed))
	}
	if n.LAN != "" {
		list = append(list, closeTunnelsTo(nil)...)
	}
	// A second tag would hide the packet from the firewall, and could select another VLAN.
	for _, tag := range []uint16{unix.ETH_P_8021Q, unix.ETH_P_8021AD} {
		list = append(list, join(frameType(unix.ETH_P_8021Q), exprs{
			typeAfterTag.load(1), equals(binary.BigEndian.AppendUint16(nil, tag)),
		}, spoofed))
	}
	for _, vlans := range inVLANs(m.TrunkVLANs()) {
		list = append(list, join(vlans, accept))
	}
	list = append(list, dropTagged()...)
	if m.Exceptions.AnyAddress || !n.Managed() {
		return append(list, accept)
	}
	hasIP := s.ipSet(m, ipv4)
	list = append(list,
		join(protocol(udp), port(68), spoofed),
		join(protocol(udp), port(546), spoofed),
		join(etherType(ip4), hasIP(source4), accept),
		join(etherType(unix.ETH_P_ARP), hasMAC(arpSenderMAC), hasIP(arpSenderIP), accept),
		join(etherType(unix.ETH_P_RARP), hasMAC(rarpSenderMAC), hasIP(rarpSenderIP), accept),
		join(not(etherType(ip6)), spoofed),
	)
	if len(allowedSpans(m, ipv6)) == 0 {
		return append(list, drop)
	}
	return append(list, ipv6Rules(sender{hasIP: s.ipSet(m, ipv6), hasMAC: hasMAC})...)
}

// dropForeignSources returns rules that keep packets whose source is outside an overlay's subnets from
// reaching the gateway. The server would forward them without NAT, or reply to the forged address.
func dropForeignSources(n layout.Network, m layout.Member) (list []exprs) {
	tap := from(m.Tap + "\x00")
	local := []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 32)}
	if n.HasIPv6() { // Otherwise, there may be no IPv6 rules that protect the host.
		local = append(local, netip.PrefixFrom(netip.IPv6Unspecified(), 128), linkLocalPrefix)
	}
	for _, p := range slices.Concat(n.Subnets, local) {
		list = append(list, join(tap, source(p), accept))
	}
	return append(list, join(tap, etherType(ip4), spoofed), join(tap, source(linkLocalPrefix), drop), join(tap, etherType(ip6), spoofed))
}

// macSet adds a set of the MAC addresses that an interface may use, and returns a lookup in it.
func (s *setBuilder) macSet(m layout.Member) func(packetField) exprs {
	var elements []nftables.SetElement
	for _, text := range append([]string{m.MAC}, m.Exceptions.MACs...) {
		mac, _ := net.ParseMAC(text) // the catalog holds only valid addresses
		elements = append(elements, nftables.SetElement{Key: mac})
	}
	return lookupIn(s.add(&nftables.Set{Name: m.Tap + "_ether_addr", KeyType: nftables.TypeEtherAddr}, elements))
}

// ipSet is like macSet, for the addresses of one IP version.
func (s *setBuilder) ipSet(m layout.Member, v ipVersion) func(packetField) exprs {
	return lookupIn(s.add(&nftables.Set{Name: m.Tap + "_" + v.address.Name, KeyType: v.address, Interval: true},
		intervals(allowedSpans(m, v))))
}

func allowedSpans(m layout.Member, v ipVersion) (list []span) {
	for _, a := range append([]netip.Addr{netip.IPv4Unspecified()}, m.Addresses...) {
		list = append(list, span{a.AsSlice(), a.AsSlice()})
	}
	for _, p := range m.Exceptions.IPs {
		list = append(list, spanOf(p))
	}
	return mergeSpans(slices.DeleteFunc(list, func(s span) bool { return len(s.first) != int(v.size) }))
}

func lookupIn(set *nftables.Set) func(packetField) exprs {
	return func(at packetField) exprs { return at.inSet(set) }
}

// frameType matches the EtherType on the wire. In contrast, etherType skips VLAN tags.
func frameType(t uint16) exprs {
	return exprs{packetField{linkHeader, 12, 2}.load(1), equals(binary.BigEndian.AppendUint16(nil, t))}
}

// dropTagged returns rules that drop frames with a VLAN tag.
func dropTagged() []exprs {
	return []exprs{join(frameType(unix.ETH_P_8021Q), spoofed), join(frameType(unix.ETH_P_8021AD), spoofed)}
}

// inVLANs returns one condition for each run of consecutive VLAN IDs.
func inVLANs(ids []uint32) (list []exprs) {
	ids = slices.Sorted(slices.Values(ids))
	for first, last := 0, 0; last < len(ids); last++ {
		if last+1 == len(ids) || ids[last+1] > ids[last]+1 {
			list, first = append(list, vlanBetween(uint16(ids[first]), uint16(ids[last]))), last+1
		}
	}
	return list
}

func vlanBetween(first, last uint16) exprs {
	return join(frameType(unix.ETH_P_8021Q), masked(linkHeader, 14, []byte{0x0f, 0xff}), exprs{
		&expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: binary.BigEndian.AppendUint16(nil, first)},
		&expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: binary.BigEndian.AppendUint16(nil, last)},
	})
}
