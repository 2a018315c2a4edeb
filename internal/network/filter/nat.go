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
// A floating IP belongs to an external network, which the server reaches through a bridge. Traffic
// that arrives on that bridge is translated statelessly. Each inbound packet's destination is
// rewritten to the machine's address, and each reply's source is rewritten to the floating IP.
// Connections therefore survive when the machine and its floating IP move to another server.
//
// Machines in Argon's networks and the server itself can also reach a floating IP. Their traffic
// uses the kernel's stateful NAT instead, which returns replies along the path that the requests
// took.

// addNATChains adds the floating IP chains for one IP version.
func addNATChains(c *nftables.Conn, t *nftables.Table, v ipVersion, networks []layout.Network) error {
	list := v.floatingIPs(layout.FloatingIPs(networks))
	if len(list) == 0 {
		return nil // Add no chains, because this host may have IPv6 disabled.
	}
	m, err := newNATMaps(c, t, v, list)
	if err != nil {
		return err
	}
	untrack, told := exprs{&expr.Notrack{}}, v.result()
	receiver, speaks := v.key(v.destination), v.key(v.source)
	arrives := filterChain(c, t, "arrives", nftables.ChainHookPrerouting, nftables.ChainPriorityRaw)
	if v == ipv6 {
		arrives.add(join(protocol(icmp6), icmpType(neighbourSolicitation), accept)) // this server answers solicitations for the address
		filterChain(c, t, "tells", nftables.ChainHookOutput, nftables.ChainPriorityFilter).add(dropStaleAdvertisements(m.ours))
	}
	arrives.add(
		join(loadInputDevice, receiver, mapLookup(m.arriving, keyDevice, told), untrack, v.write(told, v.destination), accept),
		join(loadInputDevice, receiver, v.transport(2), mapLookup(m.arrivingPort, keyDevice, told), untrack,
			v.write(told, v.destination), accept),
		join(loadRouteDevice, speaks, mapLookup(m.out, keyDevice, told), untrack, accept),
		join(loadRouteDevice, speaks, v.transport(0), mapLookup(m.outPort, keyDevice, told), untrack, accept),
	)
	filterChain(c, t, "leaves", nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource).add(
		join(untracked(), loadOutputDevice, speaks, mapLookup(m.out, keyDevice, told), v.write(told, v.source), accept),
		join(untracked(), loadOutputDevice, speaks, v.transport(0), mapLookup(m.outPort, keyDevice, told), v.write(told, v.source), accept),
	)
	for name, hook := range map[string]*nftables.ChainHook{
		"from_inside": nftables.ChainHookPrerouting, "from_host": nftables.ChainHookOutput,
	} {
		redirect := exprs{&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(t.Family), RegAddrMin: keyAddress}}
		natChain(c, t, name, hook, nftables.ChainPriorityNATDest).add(
			join(receiver, mapLookup(m.in, keyAddress, keyAddress), redirect),
			join(receiver, v.transport(2), mapLookup(m.inPort, keyAddress, keyAddress), redirect),
		)
	}
	hideWorkloads(natChain(c, t, "back_inside", nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource), v, networks, m.ours)
	// A container in the host network can bind any local address, and could so pose as the machine behind a floating IP.
	filterChain(c, t, "posing", nftables.ChainHookOutput, nftables.ChainPriorityFilter).add(
		join(redirected(), accept),
		join(marked(layout.MarkHostNetwork), addressInSet(m.ours, v.source, v.size), drop),
	)
	// The floating IPs are local addresses of the server, but the server's own services must not be
	// reachable on them.
	filterChain(c, t, "host", nftables.ChainHookInput, nftables.ChainPriorityFilter).add(
		join(established(), accept),
		join(protocol(icmp), accept),
		join(protocol(icmp6), accept),
		join(addressInSet(m.ours, v.destination, v.size), drop),
	)
	return nil
}

// hideWorkloads gives a workload's connection to a floating IP that same address as its source (hairpin NAT). Otherwise a machine
// would reply directly to a client in its own network, and would trust addresses that another project can choose. The gateway's
// address would not do, because firewalls always admit it.
func hideWorkloads(back rules, v ipVersion, networks []layout.Network, floatingIPs *nftables.Set) {
	originalDestination := &expr.Ct{Register: keyAddress, Key: expr.CtKeyDSTIP}
	if v == ipv6 {
		originalDestination.Key = expr.CtKeyDSTIP6
	}
	toFloatingIP := exprs{originalDestination, &expr.Lookup{SourceRegister: keyAddress, SetName: floatingIPs.Name, SetID: floatingIPs.ID}}
	translate := expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(back.table.Family), RegAddrMin: keyAddress}
	withPort := translate
	withPort.RegProtoMin, withPort.RegProtoMax = unix.NFT_REG_3, unix.NFT_REG_4
	unprivileged := loadPortRange(withPort.RegProtoMin, layout.FirstNATPortTCP) // NFS servers trust privileged ports.
	// The server itself connects from the floating IP, and would keep a privileged port.
	workloads := []exprs{marked(layout.MarkHostNetwork), addressInSet(floatingIPs, v.source, v.size)}
	for _, p := range overlaySubnets(networks, back.table) {
		workloads = append(workloads, source(p))
	}
	for _, workload := range workloads {
		back.add(
			join(workload, toFloatingIP, trackedAs(tcp), unprivileged, exprs{originalDestination, &withPort}),
			join(workload, toFloatingIP, exprs{originalDestination, &translate}),
		)
	}
}

// dropStaleAdvertisements returns a rule that drops neighbour advertisements for a floating IP that
// is no longer on any tap device. The rule is needed because the kernel answers solicitations for
// an IPv6 floating IP as long as its proxy NDP entry exists, even if no device has the address.
//
// The rule uses a FIB lookup to check whether the address is local. A FIB lookup works only on a
// packet's destination address, so the rule temporarily copies the advertised address into the
// destination field.
func dropStaleAdvertisements(ours *nftables.Set) exprs {
	const receiver, address, kind = unix.NFT_REG32_00, unix.NFT_REG32_04, unix.NFT_REG32_08
	have := func(from uint32) *expr.Payload {
		return &expr.Payload{
			OperationType: expr.PayloadWrite, SourceRegister: from, Base: networkHeader, Offset: ipv6.destination,
			Len: ipv6.size,
		}
	}
	return join(protocol(icmp6), icmpType(neighbourAdvertisement), ndpTarget.inSet(ours), exprs{
		packetField{networkHeader, ipv6.destination, ipv6.size}.load(receiver), ndpTarget.load(address),
		have(address), &expr.Fib{Register: kind, ResultADDRTYPE: true, FlagDADDR: true}, have(receiver),
		&expr.Cmp{Op: expr.CmpOpNeq, Register: kind, Data: binaryutil.NativeEndian.PutUint32(unix.RTN_LOCAL)},
	}, drop)
}

// floatingIPForwardRules returns rules that forward floating IP traffic to machines after NAT. They
// cover traffic from external hosts and from other Argon networks, as well as the machines'
// replies.
func floatingIPForwardRules(c *nftables.Conn, t *nftables.Table, networks []layout.Network) (ways []exprs, err error) {
	v := ipv4
	if t.Family == nftables.TableFamilyIPv6 {
		v = ipv6
	}
	list := v.floatingIPs(layout.FloatingIPs(networks))
	if len(list) == 0 {
		return nil, nil
	}
	behind, err := setOf(c, t, v, "behind_addresses", list, machineIP)
	return []exprs{
		join(addressInSet(behind, v.destination, v.size), untracked(), accept),
		join(addressInSet(behind, v.destination, v.size), redirected(), accept),
		join(addressInSet(behind, v.source, v.size), redirected(), accept),
	}, err
}

func externalIP(a layout.FloatingIP) netip.Addr { return a.IP }
func machineIP(a layout.FloatingIP) netip.Addr  { return a.To }

// floatingIPs returns the floating IPs of this IP version.
func (v ipVersion) floatingIPs(list []layout.FloatingIP) (own []layout.FloatingIP) {
	for _, a := range list {
		if a.IP.Is4() == (v == ipv4) {
			own = append(own, a)
		}
	}
	return own
}

// setOf adds an nftables set with one address for each floating IP in list. The callback argument
// selects which address to add: either the floating IP itself, or the address of the machine that
// it forwards to.
func setOf(
	c *nftables.Conn, t *nftables.Table, v ipVersion, name string, list []layout.FloatingIP,
	end func(layout.FloatingIP) netip.Addr,
) (*nftables.Set, error) {
	set := &nftables.Set{Table: t, Name: name, KeyType: v.address}
	var all []nftables.SetElement
	for _, a := range v.floatingIPs(list) {
		all = append(all, nftables.SetElement{Key: end(a).AsSlice()})
	}
	return set, addSet(c, set, all)
}

// natMaps holds the nftables maps for floating IP NAT. The fields "in" and "inPort" map a floating
// IP to its machine's address. The fields "out" and "outPort" map an outgoing bridge and a machine
// address back to the floating IP. The maps whose names end in Port are for floating IPs that
// forward only listed ports. The field "ours" is the set of all floating IPs.
//
// The fields "arriving" and "arrivingPort" are like "in" and "inPort", but their keys also include
// the bridge. Feeding the result of one lookup into another would have the same effect, but nft
// 1.0.6 aborts when it lists such a rule.
type natMaps struct{ in, inPort, arriving, arrivingPort, out, outPort, ours *nftables.Set }

func newNATMaps(c *nftables.Conn, t *nftables.Table, v ipVersion, list []layout.FloatingIP) (natMaps, error) {
	ours, err := setOf(c, t, v, "addresses", list, externalIP)
	of := func(name string, key ...nftables.SetDatatype) *nftables.Set {
		return &nftables.Set{
			Table: t, Name: name, IsMap: true, Concatenation: len(key) > 1, KeyType: nftables.MustConcatSetType(key...),
			DataType: v.address,
		}
	}
	m := natMaps{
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
		failed = append(failed, addSet(c, s, has[s]))
	}
	return m, errors.Join(failed...)
}

// portKey encodes a protocol and a port, each padded to a 4-byte register.
func portKey(p layout.FloatingIPPort) []byte {
	key := []byte{tcp, 0, 0, 0, 0, 0, 0, 0}
	if p.UDP {
		key[0] = udp
	}
	binary.BigEndian.PutUint16(key[4:], p.Number)
	return key
}

// These are the registers in which lookup keys are assembled. The device comes first and the
// address second, followed by the protocol and the port. The result of a map lookup goes to the
// register that ipVersion.result returns.
const (
	keyDevice  = unix.NFT_REG32_00
	keyAddress = keyDevice + 4
)

func (v ipVersion) keyProtocol() uint32 { return keyAddress + v.size/4 }
func (v ipVersion) result() uint32      { return v.keyProtocol() + 2 }

var (
	loadInputDevice  = exprs{&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: keyDevice}}
	loadOutputDevice = exprs{&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: keyDevice}}
	// loadRouteDevice uses a FIB lookup to load a packet's output device before the kernel makes
	// its routing decision. The rules need the device to exempt the packet from connection
	// tracking. That exemption must be made before the packet is tracked, which is earlier than
	// routing.
	loadRouteDevice = exprs{&expr.Fib{Register: keyDevice, ResultOIFNAME: true, FlagDADDR: true}}
)

// key loads the IP address at the given header offset into the registers that hold the map lookup
// key.
func (v ipVersion) key(at uint32) exprs {
	return exprs{packetField{networkHeader, at, v.size}.load(keyAddress)}
}

// transport loads the packet's protocol number and a port into the registers that hold the map
// lookup key. The port is read at the given offset.
func (v ipVersion) transport(at uint32) exprs {
	return exprs{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: v.keyProtocol()},
		packetField{transportHeader, at, 2}.load(v.keyProtocol() + 1),
	}
}

// mapLookup looks up a key in an nftables map. If the key is not in the map, the rest of the rule
// is skipped.
func mapLookup(in *nftables.Set, key, answer uint32) exprs {
	return exprs{&expr.Lookup{SourceRegister: key, DestRegister: answer, IsDestRegSet: true, SetName: in.Name, SetID: in.ID}}
}

// write writes an address into the header and updates the checksums.
func (v ipVersion) write(from, at uint32) exprs {
	sum := uint32(10)
	if v == ipv6 {
		// The nftables library updates the transport checksum only if it also updates an IP header
		// checksum, but the IPv6 header has no checksum. As a workaround, use the offset of the
		// address field as the header checksum's offset. This is harmless, because the kernel
		// writes the checksum first and then overwrites it with the new address.
		sum = at
	}
	return exprs{&expr.Payload{
		OperationType: expr.PayloadWrite, SourceRegister: from, Base: networkHeader, Offset: at, Len: v.size,
		CsumType: expr.CsumTypeInet, CsumOffset: sum, CsumFlags: unix.NFT_PAYLOAD_L4CSUM_PSEUDOHDR,
	}}
}

func untracked() exprs { return conntrackBits(expr.CtKeySTATE, expr.CtStateBitUNTRACKED) }

// redirected matches a connection with destination NAT (IPS_DST_NAT).
func redirected() exprs { return conntrackBits(expr.CtKeySTATUS, 1<<5) }
