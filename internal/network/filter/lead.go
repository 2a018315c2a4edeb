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

// This file translates floating IPs to machine addresses.
//
// The translation is stateless: each inbound packet's destination is rewritten to the machine's
// address, and each reply's source to the floating IP. Connections therefore survive when the
// machine and its floating IP move to another server.
//
// That applies to traffic through the bridge to the floating IP's network. Machines in Argon's
// networks and the server itself can reach the address too. They use the kernel's stateful NAT,
// which returns replies along the path that the requests took.

// addNATChains adds the floating IP chains for one IP version.
func lead(c *nftables.Conn, t *nftables.Table, v version, networks []layout.Network) error {
	list := v.of(layout.Addresses(networks))
	if len(list) == 0 {
		return nil // this host may have IPv6 disabled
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
		arrives.add(join(protocol(icmp6), message(question), accept)) // this server answers solicitations for the address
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
	// Hairpin NAT: machines on the same network would otherwise reply directly, bypassing the
	// translation.
	back := chain("back_inside", nat, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
	for _, n := range networks {
		for _, p := range subnets(n, t) {
			if len(n.Addresses) > 0 {
				back.add(join(source(p), to(n.Bridge()+"\x00"), redirected(), words{&expr.Masq{}}))
			}
		}
	}
	// The server has the addresses, but must expose none of its own services on them.
	chain("host", filter, nftables.ChainHookInput, nftables.ChainPriorityFilter).add(
		join(answers(), accept),
		join(protocol(icmp), accept),
		join(protocol(icmp6), accept),
		join(sender(m.ours, v.destination, v.size), drop),
	)
	return nil
}

// dropStaleAdvertisements drops a neighbour advertisement for a floating IP that no tap device has
// any more. The kernel answers for an IPv6 floating IP because of its proxy entry, not because of
// the addresses on its other devices. A FIB lookup works only on a packet's destination, so the
// rule temporarily writes the target address there.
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

// ndpTargetIn matches a neighbour solicitation or advertisement whose target is in the set.
func about(these *nftables.Set) words {
	return words{asked6.load(1), &expr.Lookup{SourceRegister: 1, SetName: these.Name, SetID: these.ID}}
}

// floatingIPForwardRules returns rules that forward translated traffic to machines, from outside
// and from other networks, and the replies to it.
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

// floatingIPs returns the floating IPs of this IP version.
func (v version) of(list []layout.Address) (own []layout.Address) {
	for _, a := range list {
		if a.IP.Is4() == (v == ipv4) {
			own = append(own, a)
		}
	}
	return own
}

// setOf adds a set with the address that end selects from each floating IP.
func setOf(c *nftables.Conn, t *nftables.Table, v version, name string, list []layout.Address, end func(layout.Address) netip.Addr) (*nftables.Set, error) {
	set := &nftables.Set{Table: t, Name: name, KeyType: v.address}
	var all []nftables.SetElement
	for _, a := range v.of(list) {
		all = append(all, nftables.SetElement{Key: end(a).AsSlice()})
	}
	return set, c.AddSet(set, all)
}

// natMaps translate floating IPs to machine addresses, and machine addresses back to floating IPs
// by outgoing bridge. Each direction has one map for all ports and one for listed ports. ours is
// the set of all floating IPs.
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

// portKey encodes a protocol and a port, each padded to a 4-byte register.
func portKey(p layout.AddressPort) []byte {
	key := []byte{tcp, 0, 0, 0, 0, 0, 0, 0}
	if p.UDP {
		key[0] = udp
	}
	binary.BigEndian.PutUint16(key[4:], p.Number)
	return key
}

// The registers in which lookup keys are assembled, in key order: the protocol and port follow the
// address. The result of a map lookup goes to resultRegister.
const (
	keyDevice  = unix.NFT_REG32_00
	keyAddress = keyDevice + 4
)

func (v version) keyProtocol() uint32 { return keyAddress + v.size/4 }
func (v version) told() uint32        { return v.keyProtocol() + 2 }

var (
	comesBy  = words{&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: keyDevice}}
	leavesBy = words{&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: keyDevice}}
	// loadRouteDevice looks up the output device before routing, because a packet cannot be
	// untracked once it is tracked.
	willLeaveBy = words{&expr.Fib{Register: keyDevice, ResultOIFNAME: true, FlagDADDR: true}}
)

// key loads the address at the given header offset into the key.
func (v version) key(at uint32) words {
	return words{place{networkHeader, at, v.size}.load(keyAddress)}
}

// transport loads the protocol, and the port at the given offset, into the key.
func (v version) transport(at uint32) words {
	return words{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: v.keyProtocol()},
		place{transportHeader, at, 2}.load(v.keyProtocol() + 1),
	}
}

// mapLookup looks up a key in a map. The rule ends if there is no match.
func find(in *nftables.Set, key, answer uint32) words {
	return words{&expr.Lookup{SourceRegister: key, DestRegister: answer, IsDestRegSet: true, SetName: in.Name, SetID: in.ID}}
}

// write writes an address into the header and updates the checksums.
func (v version) write(from, at uint32) words {
	sum := uint32(10)
	if v == ipv6 {
		// The IPv6 header has no checksum, but the library updates the transport checksum only
		// together with one. The kernel writes the header checksum first, so point it at the
		// address, which then overwrites it.
		sum = at
	}
	return words{&expr.Payload{
		OperationType: expr.PayloadWrite, SourceRegister: from, Base: networkHeader, Offset: at, Len: v.size,
		CsumType: expr.CsumTypeInet, CsumOffset: sum, CsumFlags: unix.NFT_PAYLOAD_L4CSUM_PSEUDOHDR,
	}}
}

func untracked() words { return tracking(expr.CtKeySTATE, expr.CtStateBitUNTRACKED) }

// redirected matches a connection with destination NAT (IPS_DST_NAT).
func redirected() words { return tracking(expr.CtKeySTATUS, 1<<5) }
