package filter

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// exprs is a sequence of nftables expressions. This file builds them as nft(8) would. A rule is a
// list of conditions, followed by the action to take if all of them match.

type exprs = []expr.Any

// rules is a helper for appending nftables rules to one chain.
type rules struct {
	conn  *nftables.Conn
	table *nftables.Table
	chain *nftables.Chain
}

// addChain adds a regular chain, which packets reach only by a jump.
func addChain(c *nftables.Conn, t *nftables.Table, name string) rules {
	return rules{c, t, c.AddChain(&nftables.Chain{Table: t, Name: name})}
}

// filterChain adds a base chain of the type "filter".
func filterChain(c *nftables.Conn, t *nftables.Table, name string, hook *nftables.ChainHook, priority *nftables.ChainPriority) rules {
	return rules{c, t, c.AddChain(&nftables.Chain{Table: t, Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: priority})}
}

// natChain adds a base chain of the type "nat".
func natChain(c *nftables.Conn, t *nftables.Table, name string, hook *nftables.ChainHook, priority *nftables.ChainPriority) rules {
	return rules{c, t, c.AddChain(&nftables.Chain{Table: t, Name: name, Type: nftables.ChainTypeNAT, Hooknum: hook, Priority: priority})}
}

func (r rules) add(list ...exprs) {
	for _, one := range list {
		r.conn.AddRule(&nftables.Rule{Table: r.table, Chain: r.chain, Exprs: one})
	}
}

func join(parts ...exprs) exprs { return slices.Concat(parts...) }

var (
	accept = exprs{&expr.Verdict{Kind: expr.VerdictAccept}}
	drop   = exprs{&expr.Verdict{Kind: expr.VerdictDrop}}
)

const (
	icmp  = unix.IPPROTO_ICMP
	icmp6 = unix.IPPROTO_ICMPV6
	tcp   = unix.IPPROTO_TCP
	udp   = unix.IPPROTO_UDP

	linkHeader      = expr.PayloadBaseLLHeader
	networkHeader   = expr.PayloadBaseNetworkHeader
	transportHeader = expr.PayloadBaseTransportHeader

	ip4 = unix.ETH_P_IP
	ip6 = unix.ETH_P_IPV6
)

func jump(chain string) exprs { return exprs{&expr.Verdict{Kind: expr.VerdictJump, Chain: chain}} }

func equals(value []byte) *expr.Cmp { return &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: value} }

// not negates the last condition.
func not(w exprs) exprs {
	rest := w[: len(w)-1 : len(w)-1]
	if l, ok := w[len(w)-1].(*expr.Lookup); ok {
		other := *l
		other.Invert = !l.Invert
		return append(rest, &other)
	}
	c := *w[len(w)-1].(*expr.Cmp)
	c.Op = expr.CmpOpNeq
	return append(rest, &c)
}

// from matches packets whose input device name starts with the given name. The next function, to,
// does the same for the output device. A trailing zero byte in the name makes the match exact.
func from(name string) exprs {
	return exprs{&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1}, equals([]byte(name))}
}

func to(name string) exprs {
	return exprs{&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: 1}, equals([]byte(name))}
}

func etherType(t uint16) exprs {
	return exprs{&expr.Meta{Key: expr.MetaKeyPROTOCOL, Register: 1}, equals(binary.BigEndian.AppendUint16(nil, t))}
}

func protocol(p byte) exprs {
	return exprs{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, equals([]byte{p})}
}

func family(f nftables.TableFamily) exprs {
	return exprs{&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, equals([]byte{byte(f)})}
}

// addressInSet matches if the address at the given network header offset is in the set.
func addressInSet(of *nftables.Set, at, size uint32) exprs {
	return packetField{networkHeader, at, size}.inSet(of)
}

var sourcePortField, destinationPort = packetField{transportHeader, 0, 2}, packetField{transportHeader, 2, 2}

func sourcePort(p uint16) exprs {
	return exprs{sourcePortField.load(1), equals(binary.BigEndian.AppendUint16(nil, p))}
}

func port(p uint16) exprs {
	return exprs{destinationPort.load(1), equals(binary.BigEndian.AppendUint16(nil, p))}
}

// localSource matches a packet whose source is an address of this host.
func localSource() exprs {
	lookup := &expr.Fib{Register: 1, ResultADDRTYPE: true, FlagSADDR: true}
	return exprs{lookup, equals(binary.NativeEndian.AppendUint32(nil, unix.RTN_LOCAL))}
}

// source matches a source address in a subnet.
func source(p netip.Prefix) exprs {
	if p.Addr().Is4() {
		return join(etherType(ip4), inPrefix(p, source4))
	}
	return join(etherType(ip6), inPrefix(p, source6))
}

// destination matches a destination address.
func destination(a netip.Addr) exprs {
	if a.Is4() {
		return join(etherType(ip4), addressIs(a, packetField{networkHeader, 16, 4}))
	}
	return join(etherType(ip6), addressIs(a, packetField{networkHeader, 24, 16}))
}

// packetField is the location of a field in a packet.
type packetField struct {
	in       expr.PayloadBase
	at, size uint32
}

func (p packetField) load(register uint32) *expr.Payload {
	return &expr.Payload{DestRegister: register, Base: p.in, Offset: p.at, Len: p.size}
}

// inSet matches if the field's value is in the set.
func (p packetField) inSet(set *nftables.Set) exprs {
	return exprs{p.load(1), &expr.Lookup{SourceRegister: 1, SetName: set.Name, SetID: set.ID}}
}

// inPrefix matches if the address in the given field is in a subnet.
func inPrefix(p netip.Prefix, at packetField) exprs {
	size := at.size
	return exprs{
		at.load(1),
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: size, Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen()),
			Xor: make([]byte, size),
		},
		equals(p.Addr().AsSlice()),
	}
}

// established matches packets of established and related connections.
func established() exprs {
	return conntrackBits(expr.CtKeySTATE, expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)
}

// conntrackBits matches if any of the bits is set in the given conntrack field.
func conntrackBits(what expr.CtKey, bits uint32) exprs {
	return exprs{
		&expr.Ct{Register: 1, Key: what},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binaryutil.NativeEndian.PutUint32(bits), Xor: make([]byte, 4)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)},
	}
}

// overByteRate matches traffic above rate bytes per second. Any allowance left unused in the last
// second may be sent as a burst. The rate is capped, because kernels reject values that overflow
// their arithmetic.
func overByteRate(rate uint64) exprs {
	rate = min(rate, 16<<30)
	return exprs{&expr.Limit{Type: expr.LimitTypePktBytes, Rate: rate, Over: true, Unit: expr.LimitTimeSecond, Burst: layout.Burst(rate)}}
}

// nicIn matches if the pair of input device and source MAC address is in the set.
func nicIn(of *nftables.Set) exprs { return tupleIn(of, sourceMAC) }

// tupleIn matches if the concatenation of the input device and the given fields is in the set.
func tupleIn(in *nftables.Set, places ...packetField) exprs {
	const first = unix.NFT_REG32_00
	all, next := exprs{&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: first}}, uint32(first+4)
	for _, p := range places {
		all = append(all, p.load(next))
		next += (p.size + 3) / 4 // each field starts in a new register
	}
	return append(all, &expr.Lookup{SourceRegister: first, SetName: in.Name, SetID: in.ID})
}
