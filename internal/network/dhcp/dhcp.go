// Package dhcp tells machines the addresses that the catalog has for them (RFC 2131).
//
// What lives here: the answer to each question, a function on values, and the socket on a
// network's bridge. There are no leases to keep: an address is its machine's for life, and
// every server gives the same answer. What must not: the choice of addresses.
package dhcp

import (
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/server4"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// leaseTime is how long a machine need not ask again.
const leaseTime = 24 * time.Hour

// Domain is that of all machines' names: web.shop.argon.
const Domain = "argon"

// Begin answers on a network's bridge (gateway.Begin).
func Begin(now func() layout.Network) (io.Closer, error) {
	conn, err := server4.NewIPv4UDPConn(now().Bridge(), &net.UDPAddr{Port: dhcpv4.ServerPort})
	if err != nil {
		return nil, err
	}
	go serve(conn, now)
	return conn, nil
}

// serve ends when the socket is closed.
func serve(conn net.PacketConn, now func() layout.Network) {
	buf := make([]byte, layout.MTU)
	for {
		n, _, err := conn.ReadFrom(buf)
		if err != nil {
			return
		}
		question, err := dhcpv4.FromBytes(buf[:n])
		if err != nil {
			continue // it is no DHCP
		}
		if reply := answer(now(), question); reply != nil {
			to := &net.UDPAddr{IP: net.IPv4bcast, Port: dhcpv4.ClientPort}
			if !question.ClientIPAddr.IsUnspecified() {
				to.IP = question.ClientIPAddr
			}
			_, _ = conn.WriteTo(reply.ToBytes(), to) // who hears nothing asks again
		}
	}
}

// answer is what a machine is told; nil: nothing.
func answer(n layout.Network, m *dhcpv4.DHCPv4) *dhcpv4.DHCPv4 {
	here := n.Here()
	i := slices.IndexFunc(here, func(one layout.Member) bool { return one.MAC == m.ClientHWAddr.String() })
	if i < 0 || m.OpCode != dhcpv4.OpcodeBootRequest {
		return nil
	}
	own, subnet, ok := addressOf(n, here[i], netip.Addr.Is4)
	if !ok {
		return nil
	}
	about := termsOf(n, subnet)
	if id := m.ServerIdentifier(); id != nil && !id.Equal(about.server) {
		return nil // it has chosen another
	}
	kind := dhcpv4.MessageTypeAck
	switch m.MessageType() {
	case dhcpv4.MessageTypeDiscover:
		kind = dhcpv4.MessageTypeOffer
	case dhcpv4.MessageTypeRequest:
		wants := m.RequestedIPAddress()
		if wants == nil {
			wants = m.ClientIPAddr
		}
		if !wants.Equal(own.AsSlice()) {
			return reply(m, dhcpv4.MessageTypeNak, dhcpv4.WithOption(dhcpv4.OptServerIdentifier(about.server)))
		}
	case dhcpv4.MessageTypeInform:
	default:
		return nil
	}
	with := append(about.more,
		dhcpv4.WithOption(dhcpv4.OptServerIdentifier(about.server)),
		dhcpv4.WithNetmask(net.CIDRMask(subnet.Bits(), 32)),
		dhcpv4.WithOption(dhcpv4.OptHostName(here[i].Machine)))
	if url := here[i].BootURL; url != "" { // the cards have iPXE, which takes a URL for a file's name
		with = append(with, dhcpv4.WithOption(dhcpv4.OptBootFileName(url)))
	}
	if m.MessageType() != dhcpv4.MessageTypeInform {
		with = append(with, dhcpv4.WithYourIP(own.AsSlice()), dhcpv4.WithLeaseTime(uint32(leaseTime.Seconds())))
	}
	return reply(m, kind, with...)
}

// terms are what a machine is told of a network, beside its address. server is who says so.
type terms struct {
	server net.IP
	more   []dhcpv4.Modifier
}

func termsOf(n layout.Network, subnet netip.Prefix) terms {
	if n.LAN != "" {
		return termsOfLAN(n)
	}
	gateway := ipam.Gateway(subnet).AsSlice()
	t := terms{gateway, []dhcpv4.Modifier{
		dhcpv4.WithDNS(gateway),
		dhcpv4.WithOption(dhcpv4.OptDomainName(n.Name + "." + Domain)),
		dhcpv4.WithGeneric(dhcpv4.OptionInterfaceMTU, binary.BigEndian.AppendUint16(nil, uint16(n.MTU()))),
	}}
	if !n.Isolated {
		t.more = append(t.more, dhcpv4.WithRouter(gateway))
	}
	return t
}

func reply(m *dhcpv4.DHCPv4, kind dhcpv4.MessageType, with ...dhcpv4.Modifier) *dhcpv4.DHCPv4 {
	r, err := dhcpv4.NewReplyFromRequest(m, append(with, dhcpv4.WithMessageType(kind))...)
	if err != nil {
		return nil
	}
	return r
}

// addressOf is an interface's address of one kind, with its subnet.
func addressOf(n layout.Network, m layout.Member, kind func(netip.Addr) bool) (netip.Addr, netip.Prefix, bool) {
	for _, p := range n.Subnets {
		for _, a := range m.Addresses {
			if kind(a) && p.Contains(a) {
				return a, p, true
			}
		}
	}
	return netip.Addr{}, netip.Prefix{}, false
}
