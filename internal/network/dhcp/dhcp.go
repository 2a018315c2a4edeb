// Package dhcp is a DHCP server (RFC 2131) that gives each machine the address assigned to it in
// the catalog.
//
// The package computes the reply to each request as a pure function, and manages the sockets on a
// network's bridge. There is no lease state: a machine keeps its address for life, and every server
// gives the same reply. The package does not allocate addresses.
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
	"github.com/insomniacslk/dhcp/dhcpv6"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// leaseTime is the duration of a DHCP lease.
const leaseTime = 24 * time.Hour

// Port and Port6 are the UDP ports of the DHCP servers (RFC 2131, section 4.1, and RFC 8415, section 7.2).
const Port, Port6 = dhcpv4.ServerPort, dhcpv6.DefaultServerPort

// Domain is the DNS suffix of all machine names, as in web.shop.argon.
const Domain = "argon"

// Start starts a DHCPv4 server on a network's bridge. It has the signature that package gateway
// uses to start services.
func Start(now func() layout.Network) (io.Closer, error) {
	conn, err := server4.NewIPv4UDPConn(now().Bridge(), &net.UDPAddr{Port: Port})
	if err != nil {
		return nil, err
	}
	go keepServing(func() { serve(conn, now) })
	return conn, nil
}

// keepServing calls serve again after each panic, so that a guest's packet can fail only itself.
func keepServing(serve func()) {
	for panics.Run(serve) != nil {
		time.Sleep(panicPause)
	}
}

// panicPause keeps a guest from flooding the log with stacks.
const panicPause = 100 * time.Millisecond

// serve handles requests until the socket is closed.
func serve(conn net.PacketConn, now func() layout.Network) {
	buf := make([]byte, layout.MTU)
	for {
		n, _, err := conn.ReadFrom(buf)
		if err != nil {
			return
		}
		req, err := dhcpv4.FromBytes(buf[:n])
		if err != nil {
			continue // not a DHCP message
		}
		if reply := replyTo(now(), req); reply != nil {
			to := &net.UDPAddr{IP: net.IPv4bcast, Port: dhcpv4.ClientPort}
			if !req.ClientIPAddr.IsUnspecified() {
				to.IP = req.ClientIPAddr
			}
			_, _ = conn.WriteTo(reply.ToBytes(), to) // the client retransmits if this is lost
		}
	}
}

// replyTo returns the reply to a request, or nil if there should be none.
func replyTo(n layout.Network, m *dhcpv4.DHCPv4) *dhcpv4.DHCPv4 {
	here := n.LocalMembers()
	i := slices.IndexFunc(here, func(one layout.Member) bool { return one.MAC == m.ClientHWAddr.String() })
	if i < 0 || m.OpCode != dhcpv4.OpcodeBootRequest {
		return nil
	}
	own, subnet, ok := addressOf(n, here[i], netip.Addr.Is4)
	if !ok {
		return nil
	}
	about := optionsFor(n, subnet)
	if id := m.ServerIdentifier(); id != nil && !id.Equal(about.server) {
		return nil // the client selected another server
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
	with := append(about.modifiers,
		dhcpv4.WithOption(dhcpv4.OptServerIdentifier(about.server)),
		dhcpv4.WithNetmask(net.CIDRMask(subnet.Bits(), 32)),
		dhcpv4.WithOption(dhcpv4.OptHostName(here[i].Machine)))
	if url := here[i].BootURL; url != "" { // the NICs use iPXE, which accepts a URL as the boot file name
		with = append(with, dhcpv4.WithOption(dhcpv4.OptBootFileName(url)))
	}
	if m.MessageType() != dhcpv4.MessageTypeInform {
		with = append(with, dhcpv4.WithYourIP(own.AsSlice()), dhcpv4.WithLeaseTime(uint32(leaseTime.Seconds())))
	}
	return reply(m, kind, with...)
}

// networkOptions holds a network's server identifier, and the options that a machine gets in
// addition to its address.
type networkOptions struct {
	server    net.IP
	modifiers []dhcpv4.Modifier
}

func optionsFor(n layout.Network, subnet netip.Prefix) networkOptions {
	if n.LAN != "" {
		return bridgedOptions(n)
	}
	gateway := ipam.Gateway(subnet).AsSlice()
	t := networkOptions{gateway, []dhcpv4.Modifier{
		dhcpv4.WithDNS(gateway),
		dhcpv4.WithOption(dhcpv4.OptDomainName(n.Name + "." + Domain)),
		dhcpv4.WithGeneric(dhcpv4.OptionInterfaceMTU, binary.BigEndian.AppendUint16(nil, uint16(n.MTU()))),
	}}
	if !n.Isolated {
		t.modifiers = append(t.modifiers, dhcpv4.WithRouter(gateway))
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

// addressOf returns an interface's address of one family, and its subnet.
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
