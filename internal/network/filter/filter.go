// Package filter controls where machines' packets may go, using nftables.
//
// It maintains a table of its own in each family. The bridge table prevents machines from spoofing addresses.
// The IPv4 and IPv6 tables have the same rules, which route machines' outbound traffic and isolate
// machines from this host and from other networks. The inet table keeps other hosts out of the
// tunnels between servers. Rules of other software are never read or changed.
//
// The tables are replaced atomically, so no packet sees a partial ruleset, and any external changes
// to them are undone. Existing connections are unaffected.
package filter

import (
	"errors"
	"fmt"
	"iter"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// tableName is the name shared by this package's bridge, IPv4, IPv6, inet and ARP nftables tables.
const tableName = "argon_networks"

// families lists the nftables address families in which this package has a table.
var families = []nftables.TableFamily{
	nftables.TableFamilyBridge, nftables.TableFamilyIPv4, nftables.TableFamilyIPv6, nftables.TableFamilyINet,
	nftables.TableFamilyARP,
}

// Device name prefixes.
const (
	taps    = layout.Prefix + "t"
	bridges = layout.Prefix + "b"
)

// Apply replaces this server's nftables rules with the rules for the given networks.
func Apply(networks []layout.Network) error {
	c, err := connect()
	if err != nil {
		return fmt.Errorf("filter: open nftables connection: %w", err)
	}
	if len(networks) == 0 && !hasTables(c) {
		return nil // There is nothing to remove, and this host may not even support nftables.
	}
	table := map[nftables.TableFamily]*nftables.Table{}
	for _, f := range families {
		table[f] = resetTable(c, f, len(networks) > 0)
	}
	if len(networks) == 0 {
		deleteTable(c, &nftables.Table{Family: nftables.TableFamilyINet, Name: conntrackTable})
		deleteTable(c, portsTable())
	}
	if err := firewall(c, networks); err != nil {
		return fmt.Errorf("filter: build firewall rules: %w", err)
	}
	if len(networks) > 0 {
		err := errors.Join(
			antiSpoof(c, table[nftables.TableFamilyBridge], networks),
			closeClusterPorts(c, table[nftables.TableFamilyBridge], networks[0].Underlay), // Underlay is the same in every network.
			closeStoragePorts(c, table[nftables.TableFamilyINet], networks[0].Underlay),
			restrictTunnels(c, table[nftables.TableFamilyINet], networks[0].Servers, networks[0].Underlay),
			rewriteTunnelSource(c, table[nftables.TableFamilyINet], networks[0].Underlay),
			onlyEncrypted(c, table[nftables.TableFamilyINet], networks),
			forwardingRules(c, table[nftables.TableFamilyIPv4], networks))
		if err != nil {
			return fmt.Errorf("filter: build nftables rules: %w", err)
		}
		closeOverlays(c, table[nftables.TableFamilyINet], networks)
		dropForgedFrames(c, table[nftables.TableFamilyBridge], networks)
		dropUnbridged(c, table[nftables.TableFamilyINet])
		dropUnbridged(c, table[nftables.TableFamilyARP])
		protectHost(c, table[nftables.TableFamilyIPv4], networks)
		if slices.ContainsFunc(networks, layout.Network.HasIPv6) {
			// Add IPv6 rules only when needed, because this host may have IPv6 disabled.
			protectHost(c, table[nftables.TableFamilyIPv6], networks)
			if err := forwardingRules(c, table[nftables.TableFamilyIPv6], networks); err != nil {
				return fmt.Errorf("filter: build IPv6 forwarding rules: %w", err)
			}
		}
	}
	if err := c.Flush(); err != nil {
		return fmt.Errorf("filter: replace nftables tables %s: %w", tableName, err)
	}
	if len(networks) > 0 {
		if err := limitConntrack(networks); err != nil {
			return fmt.Errorf("filter: limit tracked connections: %w", err)
		}
		if err := markPortTraffic(c); err != nil {
			return fmt.Errorf("filter: mark the traffic of published ports: %w", err)
		}
	}
	return nil
}

// Installed reports whether Argon's nftables tables exist. They can be missing if other software
// has flushed the ruleset.
func Installed() bool {
	return tablesExist(tableName, families...) && tablesExist(firewallTable, nftables.TableFamilyBridge)
}

// tablesExist reports whether each of the families has a table with the given name.
func tablesExist(name string, families ...nftables.TableFamily) bool {
	c, err := connect()
	if err != nil {
		return false
	}
	for _, f := range families {
		if t, err := c.ListTableOfFamily(name, f); err != nil || t == nil {
			return false
		}
	}
	return true
}

// connect returns a connection to nftables that accepts large transactions.
func connect(options ...nftables.ConnOption) (*nftables.Conn, error) {
	return nftables.New(append(options, nftables.WithSockOptions(largeBuffers))...)
}

// largeBuffers enlarges the netlink socket's buffers, because the kernel takes all changes in one
// batch and acknowledges each rule.
func largeBuffers(conn *netlink.Conn) error {
	const size = 16 << 20
	return errors.Join(conn.SetWriteBuffer(size), conn.SetReadBuffer(size))
}

func hasTables(c *nftables.Conn) bool {
	tables, err := c.ListTables()
	return err == nil && slices.ContainsFunc(tables, func(t *nftables.Table) bool { return t.Name == tableName })
}

// deleteTable deletes a table if it exists. It adds the table first, because deleting a missing
// table fails.
func deleteTable(c *nftables.Conn, t *nftables.Table) {
	c.AddTable(t)
	c.DelTable(t)
}

// resetTable replaces a table with an empty one, or deletes it if it is not wanted.
func resetTable(c *nftables.Conn, family nftables.TableFamily, wanted bool) *nftables.Table {
	t := &nftables.Table{Family: family, Name: tableName}
	deleteTable(c, t)
	if !wanted {
		return nil
	}
	return c.AddTable(t)
}

// These are the sender fields of a RARP packet (RFC 903). Their offsets are relative to the
// Ethernet header instead of the network header, because nft 1.0.6 aborts when it lists a rule that
// loads from the network header of an unknown protocol.
var (
	rarpSenderMAC = packetField{linkHeader, 14 + 8, 6}
	rarpSenderIP  = packetField{linkHeader, 14 + 14, 4}
)

// antiSpoof restricts machines to their own addresses in Ethernet, ARP and IP, and prevents them
// from acting as routers or DHCP servers.
func antiSpoof(c *nftables.Conn, t *nftables.Table, networks []layout.Network) error {
	countSpoofed(c, t, networks)
	own := &nftables.Set{
		Table: t, Name: "own", Concatenation: true,
		KeyType: nftables.MustConcatSetType(nftables.TypeIFName, nftables.TypeEtherAddr, nftables.TypeIPAddr),
	}
	var elements []nftables.SetElement
	for _, n := range networks {
		for _, m := range n.LocalMembers() {
			if !n.Managed() {
				continue
			}
			// A host without an address uses 0.0.0.0 (RFC 2131, RFC 5227).
			for _, a := range append([]netip.Addr{netip.IPv4Unspecified()}, m.Addresses...) {
				if a.Is4() {
					elements = append(elements, nftables.SetElement{Key: senderKey(m.Tap, m.MAC, a)})
				}
			}
		}
	}
	hosts := &nftables.Set{
		Table: t, Name: "hosts", Concatenation: true, KeyType: nftables.MustConcatSetType(nftables.TypeIFName, nftables.TypeEtherAddr),
	}
	asking := &nftables.Set{Table: t, Name: "asking", Concatenation: true, KeyType: hosts.KeyType}
	free, managed := bridgedNICs(networks)
	if err := errors.Join(addSet(c, own, elements), addSet(c, hosts, free), addSet(c, asking, managed)); err != nil {
		return err
	}
	host := nicIn(hosts)
	six, err := antiSpoof6(c, t, networks)
	if err != nil {
		return err
	}
	flood, err := floodRules(c, t, networks, host)
	if err != nil {
		return err
	}
	priority := nftables.ChainPriority(-300)
	spoken := filterChain(c, t, "spoken", nftables.ChainHookPrerouting, &priority)
	spoken.add(join(not(from(taps)), accept))
	spoken.add(flood...)
	for _, n := range networks {
		for _, m := range n.LocalMembers() {
			if m.Rate > 0 { // package fabric limits the other direction
				spoken.add(join(from(m.Tap+"\x00"), overByteRate(m.Rate), drop))
			}
		}
	}
	if err := exceptionRules(spoken, networks); err != nil {
		return err
	}
	spoken.add(dropTagged()...)
	if len(free) > 0 {
		if err := dropClaims(spoken, networks[0].Underlay); err != nil {
			return err
		}
	}
	spoken.add(closeTunnelsTo(host)...) // On a bridged network, a machine is otherwise an ordinary host.
	spoken.add(
		join(host, accept),
		join(protocol(udp), port(68), spoofed),
		join(protocol(udp), port(546), spoofed),
		join(etherType(ip6), six),
		// QEMU uses RARP to announce a migrated machine to the physical switches.
		join(etherType(unix.ETH_P_RARP), tupleIn(own, sourceMAC, rarpSenderIP), tupleIn(own, rarpSenderMAC, rarpSenderIP), accept),
		join(etherType(ip4), tupleIn(own, sourceMAC, source4), accept),
		join(etherType(unix.ETH_P_ARP), tupleIn(own, sourceMAC, arpSenderIP), tupleIn(own, arpSenderMAC, arpSenderIP), accept),
		spoofed,
	)
	// On a bridged network whose addresses Argon manages, DHCP requests are answered on the
	// machine's tap device and must not reach any other DHCP server. The requests are dropped only
	// after the bridge has learned their source MAC address.
	for name, hook := range map[string]*nftables.ChainHook{"asked": nftables.ChainHookForward, "askedhere": nftables.ChainHookInput} {
		filterChain(c, t, name, hook, &priority).add(join(nicIn(asking), frameType(ip4), protocol(udp), port(67), drop))
	}
	return nil
}

// dropUnbridged drops the packets that enter the host's stack from a tap or a tunnel instead of its bridge, because no other
// rule has seen them. A bridge passes on the frames to 01:80:c2:00:00:0X (IEEE 802.1Q, table 8-1) in that way. In the ARP
// family, the input hook has the number of the prerouting hook.
func dropUnbridged(c *nftables.Conn, t *nftables.Table) {
	beforeDefrag := *nftables.ChainPriorityConntrackDefrag - 1
	filterChain(c, t, "unbridged", nftables.ChainHookPrerouting, &beforeDefrag).add(join(from(taps), drop), join(from(vxlans), drop))
}

// senderKey returns the set key for a tap, MAC address and IP address. Each field is padded to
// whole 4-byte registers.
func senderKey(tap, mac string, a netip.Addr) []byte { return append(nic(tap, mac), a.AsSlice()...) }

func nic(tap, mac string) []byte {
	key := make([]byte, 16, 28)
	copy(key, tap)
	hardware, _ := net.ParseMAC(mac) // the catalog holds only valid addresses
	return append(append(key, hardware...), 0, 0)
}

// bridgedNICs returns the machines' interfaces on bridged networks, split into those with unmanaged
// addresses and those whose addresses Argon manages.
func bridgedNICs(networks []layout.Network) (free, managed []nftables.SetElement) {
	for _, n := range networks {
		for _, m := range n.LocalMembers() {
			switch key := (nftables.SetElement{Key: nic(m.Tap, m.MAC)}); {
			case n.LAN == "":
			case n.Managed():
				managed = append(managed, key)
			default:
				free = append(free, key)
			}
		}
	}
	return free, managed
}

// restrictTunnels accepts VXLAN packets only from the cluster's servers.
func restrictTunnels(c *nftables.Conn, t *nftables.Table, servers []netip.Addr, u layout.Underlay) error {
	of4, of6, err := addressSets(c, t, "servers", servers)
	if err != nil {
		return err
	}
	input := filterChain(c, t, "tunnels", nftables.ChainHookInput, nftables.ChainPriorityFilter)
	input.add(
		join(not(protocol(udp)), accept),
		join(not(port(layout.Port)), accept),
		join(from(bridges), drop),
	)
	input.add(wrongDestination(u)...)
	input.add(
		join(family(nftables.TableFamilyIPv4), addressInSet(of4, 12, 4), accept),
		join(family(nftables.TableFamilyIPv6), addressInSet(of6, 8, 16), accept),
		drop,
	)
	return nil
}

// overlaySubnets yields the subnets of the overlay networks that belong to the table's address family, each with its network.
func overlaySubnets(networks []layout.Network, t *nftables.Table) iter.Seq2[layout.Network, netip.Prefix] {
	return func(yield func(layout.Network, netip.Prefix) bool) {
		for _, n := range networks {
			for _, p := range n.Subnets {
				inFamily := t.Family == nftables.TableFamilyINet || p.Addr().Is4() == (t.Family == nftables.TableFamilyIPv4)
				if n.LAN == "" && inFamily && !yield(n, p) {
					return
				}
			}
		}
	}
}

// protectHost blocks machines from this host's services, except for DHCP and DNS on their own
// gateway, and for published ports.
func protectHost(c *nftables.Conn, t *nftables.Table, networks []layout.Network) {
	const informational6 = 0x80 // This bit of the type is clear in errors (RFC 4443, section 2.1).
	host := filterChain(c, t, "host", nftables.ChainHookInput, nftables.ChainPriorityFilter)
	host.add(dropInvalidOpen(), join(from("lo\x00"), accept))
	host.add(dropForgedOverlaySources(t, networks)...)
	host.add(
		join(not(from(bridges)), accept),
		// An ICMP error can quote any of this host's flows, and so abort it or lower its path MTU.
		join(protocol(icmp), not(icmpType(echoRequest)), not(icmpType(echoReply)), drop),
		join(protocol(icmp6), masked(transportHeader, 0, []byte{informational6}), exprs{equals([]byte{0})}, drop),
		join(established(), accept),
		join(protocol(icmp), accept),
		join(protocol(icmp6), accept),
		join(marked(layout.MarkDiverted), accept),
	)
	for n, p := range overlaySubnets(networks, t) {
		bridge, gateway := from(n.Bridge()+"\x00"), destination(ipam.Gateway(p))
		if !n.Isolated {
			host.add(join(bridge, marked(layout.MarkPublished), accept))
		}
		host.add(join(bridge, protocol(udp), port(53), gateway, accept), join(bridge, protocol(tcp), port(53), gateway, accept))
		if p.Addr().Is4() { // DHCPv6 requests are read from a packet socket before this chain
			broadcast := destination(netip.AddrFrom4([4]byte{255, 255, 255, 255}))
			host.add(join(bridge, protocol(udp), port(67), broadcast, accept), join(bridge, protocol(udp), port(67), gateway, accept))
		}
	}
	host.add(drop)
}

// dropForgedOverlaySources returns rules against packets that claim an overlay's address, but come from elsewhere. This server
// would send its answer into the overlay, for example from another project's published UDP port. The workloads of a routed network
// do send such packets, so there the rules protect only the gateway's address.
func dropForgedOverlaySources(t *nftables.Table, networks []layout.Network) (list []exprs) {
	for n, p := range overlaySubnets(networks, t) {
		if !n.NAT && !n.Isolated {
			p = netip.PrefixFrom(ipam.Gateway(p), p.Addr().BitLen())
		}
		list = append(list, join(source(p), not(from(n.Bridge()+"\x00")), drop))
	}
	return list
}

// forwardingRules adds the rules that forward outbound traffic from the networks that allow it.
// Inbound traffic is forwarded only if it is a reply, is addressed to a floating IP, or is allowed
// by a firewall rule.
func forwardingRules(c *nftables.Conn, t *nftables.Table, networks []layout.Network) error {
	forward := filterChain(c, t, "ways", nftables.ChainHookForward, nftables.ChainPriorityFilter)
	out := natChain(c, t, "out", nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
	forward.add(dropSimultaneousOpen())
	// Bridged traffic also passes through this chain on hosts with br_netfilter enabled.
	for _, n := range networks {
		forward.add(join(from(n.Bridge()+"\x00"), to(n.Bridge()+"\x00"), accept))
		if n.Isolated {
			forward.add(join(from(n.Bridge()+"\x00"), drop), join(to(n.Bridge()+"\x00"), drop))
		}
	}
	forward.add(dropForgedOverlaySources(t, networks)...)
	for _, dhcp := range matchDHCP() { // Firewall rules do not apply to DHCP, so it must not be routed.
		forward.add(join(from(bridges), dhcp, drop), join(to(bridges), dhcp, drop))
	}
	led, err := floatingIPForwardRules(c, t, networks)
	forward.add(led...)
	// A machine must not be able to forge packets for another server's tunnel.
	forward.add(join(from(bridges), tunnelPortIn(destinationPort), drop), join(from(bridges), to(bridges), drop))
	for n, p := range overlaySubnets(networks, t) {
		if n.NAT {
			out.add(masquerade(join(source(p), not(to(bridges))))...)
		}
	}
	forward.add(join(not(to(bridges)), accept), join(established(), accept))
	err = errors.Join(err, allowInbound(forward, networks))
	forward.add(drop)
	return err
}
