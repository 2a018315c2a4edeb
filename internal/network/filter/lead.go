package filter

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file says how addresses of networks outside lead to machines.
//
// What comes for such an address gets the machine's own as its destination, and what the machine
// sends back the address as its sender, packet by packet. Nothing is remembered of connections:
// so they go on when the machine, and the address with it, comes to another server.
//
// That is so on the way through the bridge that leads to the address's network. Others find it,
// too: machines in networks of Argon's, and the server itself. They get there by the kernel's
// NAT, which remembers them; it leads the answers back on whatever way they came.

// lead adds the chains that do so for one version of IP.
func lead(c *nftables.Conn, t *nftables.Table, v version, networks []layout.Network) error {
	list := v.of(layout.Addresses(networks))
	if len(list) == 0 {
		return nil // this host may do without IPv6
	}
	m, err := newMaps(c, t, v, list)
	if err != nil {
		return err
	}
	chain := func(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority *nftables.ChainPriority) rules {
		return rules{c, t, c.AddChain(&nftables.Chain{Table: t, Name: name, Type: kind, Hooknum: hook, Priority: priority})}
	}
	const filter, nat = nftables.ChainTypeFilter, nftables.ChainTypeNAT
	untrack, told := words{&expr.Notrack{}}, v.told()
	receiver, speaks := v.key(v.destination), v.key(v.source)
	arrives := chain("arrives", filter, nftables.ChainHookPrerouting, nftables.ChainPriorityRaw)
	if v == ipv6 {
		arrives.add(join(protocol(icmp6), message(question), accept)) // who has the address: this server
		chain("tells", filter, nftables.ChainHookOutput, nftables.ChainPriorityFilter).add(goneWithGuest(m.ours))
	}
	arrives.add(
		join(comesBy, receiver, find(m.arriving, keyDevice, told), untrack, v.write(told, v.destination), accept),
		join(comesBy, receiver, v.transport(2), find(m.arrivingPort, keyDevice, told), untrack, v.write(told, v.destination), accept),
		join(willLeaveBy, speaks, find(m.out, keyDevice, told), untrack, accept),
		join(willLeaveBy, speaks, v.transport(0), find(m.outPort, keyDevice, told), untrack, accept),
	)
	chain("leaves", filter, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource).add(
		join(untracked(), leavesBy, speaks, find(m.out, keyDevice, told), v.write(told, v.source), accept),
		join(untracked(), leavesBy, speaks, v.transport(0), find(m.outPort, keyDevice, told), v.write(told, v.source), accept),
	)
	for name, hook := range map[string]*nftables.ChainHook{"from_inside": nftables.ChainHookPrerouting, "from_host": nftables.ChainHookOutput} {
		redirect := words{&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(t.Family), RegAddrMin: keyAddress}}
		chain(name, nat, hook, nftables.ChainPriorityNATDest).add(
			join(receiver, find(m.in, keyAddress, keyAddress), redirect),
			join(receiver, v.transport(2), find(m.inPort, keyAddress, keyAddress), redirect),
		)
	}
	// Machines of one network would answer each other directly, and nobody lead that back.
	back := chain("back_inside", nat, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
	for _, n := range networks {
		for _, p := range subnets(n, t) {
			if len(n.Addresses) > 0 {
				back.add(join(source(p), to(n.Bridge()+"\x00"), redirected(), words{&expr.Masq{}}))
			}
		}
	}
	// The server has the addresses, but serves nothing there itself.
	chain("host", filter, nftables.ChainHookInput, nftables.ChainPriorityFilter).add(
		join(answers(), accept),
		join(protocol(icmp), accept),
		join(protocol(icmp6), accept),
		join(sender(m.ours, v.destination, v.size), drop),
	)
	return nil
}

// goneWithGuest drops what says that this server has an address if no device of a guest's has it
// any more. The kernel answers for one of IPv6 because it was told to, and not for what its other
// devices have. Only what a packet is for can be looked up: so that is the address for a moment.
func goneWithGuest(ours *nftables.Set) words {
	const receiver, address, kind = unix.NFT_REG32_00, unix.NFT_REG32_04, unix.NFT_REG32_08
	have := func(from uint32) *expr.Payload {
		return &expr.Payload{OperationType: expr.PayloadWrite, SourceRegister: from, Base: networkHeader, Offset: ipv6.destination, Len: ipv6.size}
	}
	return join(protocol(icmp6), message(reply), about(ours), words{
		place{networkHeader, ipv6.destination, ipv6.size}.load(receiver), asked6.load(address),
		have(address), &expr.Fib{Register: kind, ResultADDRTYPE: true, FlagDADDR: true}, have(receiver),
		&expr.Cmp{Op: expr.CmpOpNeq, Register: kind, Data: binaryutil.NativeEndian.PutUint32(unix.RTN_LOCAL)},
	}, drop)
}

// about: a question or an answer of neighbour discovery is about one of these addresses.
func about(these *nftables.Set) words {
	return words{asked6.load(1), &expr.Lookup{SourceRegister: 1, SetName: these.Name, SetID: these.ID}}
}

// ledWays let in what has been led to machines, from outside and from other networks, and lead
// back the answers to those.
func ledWays(c *nftables.Conn, t *nftables.Table, networks []layout.Network) (ways []words, err error) {
	v := ipv4
	if t.Family == nftables.TableFamilyIPv6 {
		v = ipv6
	}
	list := v.of(layout.Addresses(networks))
	if len(list) == 0 {
		return nil, nil
	}
	behind, err := setOf(c, t, v, "behind_addresses", list, inside)
	return []words{
		join(sender(behind, v.destination, v.size), untracked(), accept),
		join(sender(behind, v.destination, v.size), redirected(), accept),
		join(sender(behind, v.source, v.size), redirected(), accept),
	}, err
}

func outside(a layout.Address) netip.Addr { return a.IP }
func inside(a layout.Address) netip.Addr  { return a.To }

// of are the addresses of this version.
func (v version) of(list []layout.Address) (own []layout.Address) {
	for _, a := range list {
		if a.IP.Is4() == (v == ipv4) {
			own = append(own, a)
		}
	}
	return own
}

// setOf makes a set of one of each address's ends.
func setOf(c *nftables.Conn, t *nftables.Table, v version, name string, list []layout.Address, end func(layout.Address) netip.Addr) (*nftables.Set, error) {
	set := &nftables.Set{Table: t, Name: name, KeyType: v.address}
	var all []nftables.SetElement
	for _, a := range v.of(list) {
		all = append(all, nftables.SetElement{Key: end(a).AsSlice()})
	}
	return set, c.AddSet(set, all)
}

// maps say what an address leads to, and what a machine's own address is called outside, by the
// bridge that leads there. Of both there is one for all ports, and one for those that are named.
// Ours are all the addresses.
//
// arriving and arrivingPort are in and inPort with the bridge in the key. Feeding the result of one
// lookup into another would do the same, but nft 1.0.6 aborts when it lists such a rule.
type maps struct{ in, inPort, arriving, arrivingPort, out, outPort, ours *nftables.Set }

func newMaps(c *nftables.Conn, t *nftables.Table, v version, list []layout.Address) (maps, error) {
	ours, err := setOf(c, t, v, "addresses", list, outside)
	of := func(name string, key ...nftables.SetDatatype) *nftables.Set {
		return &nftables.Set{Table: t, Name: name, IsMap: true, Concatenation: len(key) > 1, KeyType: nftables.MustConcatSetType(key...), DataType: v.address}
	}
	m := maps{
		ours:         ours,
		in:           of("in", v.address),
		inPort:       of("in_port", v.address, nftables.TypeInetProto, nftables.TypeInetService),
		arriving:     of("arriving", nftables.TypeIFName, v.address),
		arrivingPort: of("arriving_port", nftables.TypeIFName, v.address, nftables.TypeInetProto, nftables.TypeInetService),
		out:          of("out", nftables.TypeIFName, v.address),
		outPort:      of("out_port", nftables.TypeIFName, v.address, nftables.TypeInetProto, nftables.TypeInetService),
	}
	has := map[*nftables.Set][]nftables.SetElement{}
	put := func(s *nftables.Set, leadsTo netip.Addr, key ...[]byte) {
		has[s] = append(has[s], nftables.SetElement{Key: slices.Concat(key...), Val: leadsTo.AsSlice()})
	}
	for _, a := range list {
		bridge := make([]byte, 16)
		copy(bridge, a.Bridge)
		if len(a.Ports) == 0 {
			put(m.in, a.To, a.IP.AsSlice())
			put(m.arriving, a.To, bridge, a.IP.AsSlice())
			put(m.out, a.IP, bridge, a.To.AsSlice())
		}
		for _, p := range a.Ports {
			put(m.inPort, a.To, a.IP.AsSlice(), portKey(p))
			put(m.arrivingPort, a.To, bridge, a.IP.AsSlice(), portKey(p))
			put(m.outPort, a.IP, bridge, a.To.AsSlice(), portKey(p))
		}
	}
	failed := []error{err}
	for _, s := range []*nftables.Set{m.in, m.inPort, m.arriving, m.arrivingPort, m.out, m.outPort} {
		failed = append(failed, c.AddSet(s, has[s]))
	}
	return m, errors.Join(failed...)
}

// portKey is a protocol and a port: each fills up a register of four bytes.
func portKey(p layout.AddressPort) []byte {
	key := []byte{tcp, 0, 0, 0, 0, 0, 0, 0}
	if p.UDP {
		key[0] = udp
	}
	binary.BigEndian.PutUint16(key[4:], p.Number)
	return key
}

// The registers in which keys are put together, in the order that keys have: the protocol and the
// port follow the address. What a map says of a whole key comes into told.
const (
	keyDevice  = unix.NFT_REG32_00
	keyAddress = keyDevice + 4
)

func (v version) keyProtocol() uint32 { return keyAddress + v.size/4 }
func (v version) told() uint32        { return v.keyProtocol() + 2 }

var (
	comesBy  = words{&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: keyDevice}}
	leavesBy = words{&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: keyDevice}}
	// willLeaveBy asks for the way before it is taken: what is tracked by then stays so.
	willLeaveBy = words{&expr.Fib{Register: keyDevice, ResultOIFNAME: true, FlagDADDR: true}}
)

// key is the address that is found there.
func (v version) key(at uint32) words {
	return words{place{networkHeader, at, v.size}.load(keyAddress)}
}

// transport is the protocol, and the port that is found there.
func (v version) transport(at uint32) words {
	return words{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: v.keyProtocol()},
		place{transportHeader, at, 2}.load(v.keyProtocol() + 1),
	}
}

// find has a map answer; without an answer the rule ends.
func find(in *nftables.Set, key, answer uint32) words {
	return words{&expr.Lookup{SourceRegister: key, DestRegister: answer, IsDestRegSet: true, SetName: in.Name, SetID: in.ID}}
}

// write puts an address into the header, and makes the check sums right.
func (v version) write(from, at uint32) words {
	sum := uint32(10)
	if v == ipv6 {
		// Its header has none, but the library makes the inner one right only together with one.
		// The kernel writes it first: so the address takes its place.
		sum = at
	}
	return words{&expr.Payload{
		OperationType: expr.PayloadWrite, SourceRegister: from, Base: networkHeader, Offset: at, Len: v.size,
		CsumType: expr.CsumTypeInet, CsumOffset: sum, CsumFlags: unix.NFT_PAYLOAD_L4CSUM_PSEUDOHDR,
	}}
}

func untracked() words { return tracking(expr.CtKeySTATE, expr.CtStateBitUNTRACKED) }

// redirected: it belongs to a connection that the kernel's NAT leads elsewhere (IPS_DST_NAT).
func redirected() words { return tracking(expr.CtKeySTATUS, 1<<5) }
