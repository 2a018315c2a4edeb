package filter

import (
	"errors"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file enforces the firewall's rules (compile.go) on packets that leave or enter a machine's
// device, whether through a bridge, from a tunnel or from this host.
//
// Rules apply only to packets that start a flow. Kernel connection tracking is not used to identify
// those packets, because few kernels support it for bridges, and because its state does not migrate
// with a machine. For TCP, a segment's flags show whether the segment opens a connection. UDP flows
// are tracked in an nftables set. That set does not migrate with the machine either. After a
// migration, the machine receives replies in a UDP flow again as soon as it has sent a packet in
// that flow.

// firewallTable is the nftables table for firewall rules. Unlike the other tables, it is flushed
// instead of recreated when the rules change, because it holds the sets of tracked UDP flows.
const firewallTable = "argon_firewall"

const (
	// udpFlowTimeout is how long replies are accepted after a UDP flow's last packet.
	udpFlowTimeout = 3 * time.Minute
	// maxUDPFlows is the maximum number of UDP flows tracked on this server. Beyond this limit,
	// replies in new flows are treated as unsolicited.
	maxUDPFlows = 1 << 18
)

// direction describes one direction of the traffic on a machine's tap device: inbound or outbound.
type direction struct {
	out bool
	// name is the name of the direction's chain.
	name string
	hook *nftables.ChainHook
	// device is the meta key that holds the name of the machine's device.
	device expr.MetaKey
}

var directions = []direction{
	{true, "sent", nftables.ChainHookPrerouting, expr.MetaKeyIIFNAME},
	{false, "received", nftables.ChainHookPostrouting, expr.MetaKeyOIFNAME},
}

// ipVersion describes an IP version: the offsets and size of the addresses in its header.
type ipVersion struct {
	etherType                 uint16
	source, destination, size uint32
	address                   nftables.SetDatatype
	// flowSet is the name of the nftables set that tracks UDP flows. The set stays in the kernel
	// across daemon restarts, so any change to its key format requires a new name.
	flowSet string
}

var (
	ipv4     = ipVersion{ip4, 12, 16, 4, nftables.TypeIPAddr, "talks4"}
	ipv6     = ipVersion{ip6, 8, 24, 16, nftables.TypeIP6Addr, "talks6"}
	versions = []ipVersion{ipv4, ipv6}
)

// firewall replaces the firewall table's rules with those of the networks.
func firewall(c *nftables.Conn, networks []layout.Network) error {
	t := &nftables.Table{Family: nftables.TableFamilyBridge, Name: firewallTable}
	c.AddTable(t)
	taps := filteredTaps(networks)
	if len(taps) == 0 {
		c.DelTable(t)
		if len(networks) > 0 {
			c.AddTable(t) // Keep an empty table, because Installed checks that it exists.
		}
		return nil
	}
	c.FlushTable(t)
	s := &setBuilder{conn: c, table: t}
	talks := map[string]*nftables.Set{}
	for _, v := range versions {
		talks[v.flowSet] = s.udpFlows(v)
	}
	for _, d := range directions {
		priority, later := nftables.ChainPriority(-200), nftables.ChainPriority(-100) // after the anti-spoofing chain
		judge := filterChain(c, t, d.name, d.hook, &priority)
		judge.add(join(d.deviceIn(s.names(taps), true), accept))
		judge.add(acceptNonInitial()...)
		for _, v := range versions {
			judge.add(join(etherType(v.etherType), protocol(udp), d.flowKey(v), flowKnown(talks[v.flowSet]), accept))
		}
		for _, j := range compileRules(networks, d.out) {
			judge.add(join(d.deviceIn(s.names(j.taps), false), s.conditions(j, d.out), verdict(j)))
		}
		// Track the UDP flows that were accepted.
		remember := filterChain(c, t, d.name+"_udp", d.hook, &later)
		remember.add(join(d.deviceIn(s.names(taps), true), accept))
		for _, v := range versions {
			remember.add(join(etherType(v.etherType), protocol(udp), d.flowKey(v), trackFlow(talks[v.flowSet])))
		}
	}
	return s.err
}

// allowInbound forwards the external traffic that the firewall's rules allow. See forwardingRules.
func allowInbound(forward rules, networks []layout.Network) error {
	v := ipv4
	if forward.table.Family == nftables.TableFamilyIPv6 {
		v = ipv6
	}
	s := &setBuilder{conn: forward.conn, table: forward.table}
	for _, n := range networks {
		list := inboundAllowRules(n, int(v.size))
		for _, p := range n.Subnets {
			if len(list) > 0 && p.Addr().BitLen() == 8*int(v.size) { // an external packet with an internal source is spoofed
				forward.add(join(to(n.Bridge()+"\x00"), source(p), drop))
			}
		}
		for _, j := range list {
			forward.add(join(to(n.Bridge()+"\x00"), s.addressIn(j.machines, v.destination), s.conditions(j, false), accept))
		}
	}
	return s.err
}

func verdict(j compiledRule) exprs {
	if j.allow {
		return accept
	}
	return drop
}

// acceptNonInitial returns rules that accept the packets that do not start a flow. These are non-IP
// traffic, packets that are recognizable as replies, and DHCP.
func acceptNonInitial() []exprs {
	list := []exprs{
		join(not(etherType(ip4)), not(etherType(ip6)), accept),
		// Accept all fragments except the first. If the firewall drops the first fragment, the
		// later ones cannot be reassembled, so they are harmless. However, drop a later fragment
		// that overlaps the TCP header, because it could rewrite the TCP flags (RFC 1858).
		join(etherType(ip4), protocol(tcp), fragment4(), exprs{equals([]byte{0, 1})}, drop),
		join(etherType(ip6), protocol(tcp), fragment6(), exprs{equals([]byte{0, 8})}, drop),
		join(etherType(ip4), fragment4(), not(exprs{equals([]byte{0, 0})}), accept),
		join(etherType(ip6), fragment6(), not(exprs{equals([]byte{0, 0})}), accept),
		join(protocol(tcp), not(opensConnection()), accept),
		join(protocol(icmp), not(icmpType(echoRequest)), accept),
		join(protocol(icmp6), not(icmpType(echoRequest6)), accept),
	}
	for _, dhcp := range matchDHCP() {
		list = append(list, join(dhcp, accept))
	}
	return list
}

// opensConnection matches a SYN without ACK. The caller must already have matched TCP.
func opensConnection() exprs {
	const flags, synAck, syn = 13, 0x12, 0x02
	return append(masked(transportHeader, flags, []byte{synAck}), equals([]byte{syn}))
}

// matchDHCP returns a match for each direction of DHCPv4 and DHCPv6.
func matchDHCP() (list []exprs) {
	for _, ports := range [][2]uint16{{68, 67}, {67, 68}, {546, 547}, {547, 546}} {
		list = append(list, join(protocol(udp), sourcePort(ports[0]), port(ports[1])))
	}
	return list
}

// These are message types of ICMP (RFC 792) and ICMPv6 (RFC 4443).
const echoReply, echoRequest, echoRequest6 = 0, 8, 128

// icmpType matches the type of an ICMP or ICMPv6 message. The caller must already have matched the protocol.
func icmpType(t byte) exprs {
	return exprs{packetField{transportHeader, 0, 1}.load(1), equals([]byte{t})}
}

// masked loads the bits of a header field that mask selects.
func masked(in expr.PayloadBase, at uint32, mask []byte) exprs {
	size := uint32(len(mask))
	return exprs{
		&expr.Payload{DestRegister: 1, Base: in, Offset: at, Len: size},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: size, Mask: mask, Xor: make([]byte, size)},
	}
}

// fragment4 and fragment6 load a fragment's offset in units of eight bytes. In IPv6 the value is
// shifted left by three bits.
func fragment4() exprs { return masked(networkHeader, 6, []byte{0x1f, 0xff}) }

func fragment6() exprs {
	return exprs{
		&expr.Exthdr{DestRegister: 1, Type: unix.IPPROTO_FRAGMENT, Offset: 2, Len: 2, Op: expr.ExthdrOpIpv6},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 2, Mask: []byte{0xff, 0xf8}, Xor: make([]byte, 2)},
	}
}

// moreFragments4 matches each IPv4 fragment but the last.
func moreFragments4() exprs {
	flag := []byte{0x20}
	return join(masked(networkHeader, 6, flag), exprs{equals(flag)})
}

// deviceIn matches packets whose machine's tap device is in the given nftables set. If the boolean
// argument is true, the match is inverted.
func (d direction) deviceIn(taps *nftables.Set, none bool) exprs {
	return exprs{
		&expr.Meta{Key: d.device, Register: 1},
		&expr.Lookup{SourceRegister: 1, SetName: taps.Name, SetID: taps.ID, Invert: none},
	}
}

// flowKeyRegister is the first register of a flow key.
const flowKeyRegister = unix.NFT_REG32_00

// flowKey loads the lookup key of a UDP flow. The key consists of the machine's device, address and
// port, followed by the peer's address and port. The machine always comes first, so the key is the
// same in both directions. If the key lacked the device, a machine on a bridged network could open
// flows on behalf of other machines.
func (d direction) flowKey(v ipVersion) exprs {
	own, other := v.source, v.destination
	ownPort, otherPort := uint32(0), uint32(2)
	if !d.out {
		own, other, ownPort, otherPort = other, own, otherPort, ownPort
	}
	const at = flowKeyRegister + 4
	long := v.size / 4 // in registers
	return exprs{
		&expr.Meta{Key: d.device, Register: flowKeyRegister},
		&expr.Payload{DestRegister: at, Base: networkHeader, Offset: own, Len: v.size},
		&expr.Payload{DestRegister: at + long, Base: transportHeader, Offset: ownPort, Len: 2},
		&expr.Payload{DestRegister: at + long + 1, Base: networkHeader, Offset: other, Len: v.size},
		&expr.Payload{DestRegister: at + 2*long + 1, Base: transportHeader, Offset: otherPort, Len: 2},
	}
}

func flowKnown(talks *nftables.Set) exprs {
	return exprs{&expr.Lookup{SourceRegister: flowKeyRegister, SetName: talks.Name, SetID: talks.ID}}
}

func trackFlow(talks *nftables.Set) exprs {
	return exprs{
		&expr.Dynset{
			SrcRegKey: flowKeyRegister, SetName: talks.Name, SetID: talks.ID, Operation: unix.NFT_DYNSET_OP_UPDATE,
			Timeout: udpFlowTimeout,
		},
	}
}

// setBuilder creates the nftables sets in which rules look up values, and accumulates any errors.
// An anonymous set belongs to one rule and is deleted with that rule.
type setBuilder struct {
	conn  *nftables.Conn
	table *nftables.Table
	err   error
}

func (s *setBuilder) add(set *nftables.Set, elements []nftables.SetElement) *nftables.Set {
	set.Table = s.table
	s.err = errors.Join(s.err, addSet(s.conn, set, elements))
	return set
}

// udpFlows returns the nftables set that tracks UDP flows. If the set already exists, it keeps its
// elements.
func (s *setBuilder) udpFlows(v ipVersion) *nftables.Set {
	return s.add(&nftables.Set{
		Name: v.flowSet, Concatenation: true, Dynamic: true, HasTimeout: true, Timeout: udpFlowTimeout, Size: maxUDPFlows,
		KeyType: nftables.MustConcatSetType(nftables.TypeIFName, v.address, nftables.TypeInetService, v.address, nftables.TypeInetService),
	}, nil)
}

func (s *setBuilder) names(taps []string) *nftables.Set {
	elements := make([]nftables.SetElement, len(taps))
	for i, tap := range taps {
		elements[i].Key = make([]byte, unix.IFNAMSIZ)
		copy(elements[i].Key, tap)
	}
	return s.add(&nftables.Set{Anonymous: true, Constant: true, KeyType: nftables.TypeIFName}, elements)
}

func (s *setBuilder) spans(kind nftables.SetDatatype, list []span) *nftables.Set {
	return s.add(&nftables.Set{Anonymous: true, Constant: true, Interval: true, KeyType: kind}, intervals(list))
}

// intervals converts disjoint spans to the elements of an interval set.
func intervals(list []span) (elements []nftables.SetElement) {
	for _, one := range list {
		elements = append(elements, nftables.SetElement{Key: one.first})
		if end := nextValue(one.last); end != nil {
			elements = append(elements, nftables.SetElement{Key: end, IntervalEnd: true})
		}
	}
	return elements
}

// addressIn matches if the address at the given offset is in list.
func (s *setBuilder) addressIn(list []span, at uint32) exprs {
	v := versionOf(list)
	return join(etherType(v.etherType), addressInSet(s.spans(v.address, list), at, v.size))
}

// conditions returns a rule's match conditions. It omits the condition that selects the machines to
// which the rule applies.
func (s *setBuilder) conditions(j compiledRule, out bool) (all exprs) {
	if len(j.peers) > 0 {
		at := versionOf(j.peers).source
		if out {
			at = versionOf(j.peers).destination
		}
		all = s.addressIn(j.peers, at)
	}
	if j.protocol != 0 {
		all = append(all, protocol(j.protocol)...)
	}
	if len(j.ports) > 0 {
		all = append(all, destinationPort.inSet(s.spans(nftables.TypeInetService, j.ports))...)
	}
	return all
}

func versionOf(addresses []span) ipVersion {
	if len(addresses[0].first) == int(ipv4.size) {
		return ipv4
	}
	return ipv6
}
