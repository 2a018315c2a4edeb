package dhcp

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"syscall"

	"github.com/insomniacslk/dhcp/dhcpv6"
	"github.com/insomniacslk/dhcp/iana"
	"github.com/insomniacslk/dhcp/rfc1035label"
	"github.com/mdlayher/packet"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file implements DHCPv6 (RFC 8415). A client's DHCP identifier (DUID) cannot identify a
// machine, because the DUID changes on reinstallation or cloning. The client's link-local address
// is arbitrary too. Machines are therefore identified by the source MAC address of their requests,
// which are read from the bridge with a packet socket. Package filter prevents a machine from
// spoofing its MAC address.

// Offsets from the start of the IPv6 header. Packets with extension headers are ignored.
const (
	nextHeaderOffset = 6
	sourceOffset     = 8
	dstPortOffset    = 42
	payloadOffset    = 48
)

// service6 is the DHCPv6 server of one network.
type service6 struct {
	now      func() layout.Network
	mac      net.HardwareAddr
	requests *packet.Conn
	replies  net.PacketConn
}

// Start6 starts a DHCPv6 server on a network's bridge. It has the signature that package gateway
// uses to start services.
func Start6(now func() layout.Network) (io.Closer, error) {
	if !now().HasIPv6() {
		return io.NopCloser(nil), nil
	}
	bridge, err := net.InterfaceByName(now().Bridge())
	if err != nil {
		return nil, err
	}
	s := &service6{now: now, mac: bridge.HardwareAddr}
	here := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		return errors.Join(c.Control(func(fd uintptr) { err = unix.BindToDevice(int(fd), bridge.Name) }), err)
	}}
	// Send replies from the DHCPv6 server port, because guest firewalls accept them from that port.
	// Use the interface index instead of the name as the IPv6 zone: Go caches the mapping from name
	// to index for a minute, and that mapping is stale if the network's bridge is recreated.
	at := net.UDPAddr{IP: ipam.LinkLocalGateway.AsSlice(), Port: dhcpv6.DefaultServerPort, Zone: strconv.Itoa(bridge.Index)}
	if s.replies, err = here.ListenPacket(context.Background(), "udp6", at.String()); err != nil {
		return nil, err
	}
	only, err := bpf.Assemble([]bpf.Instruction{
		bpf.LoadAbsolute{Off: nextHeaderOffset, Size: 1},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.IPPROTO_UDP, SkipFalse: 3},
		bpf.LoadAbsolute{Off: dstPortOffset, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: dhcpv6.DefaultServerPort, SkipFalse: 1},
		bpf.RetConstant{Val: layout.MTU},
		bpf.RetConstant{Val: 0},
	})
	if err == nil {
		s.requests, err = packet.Listen(bridge, packet.Datagram, unix.ETH_P_IPV6, &packet.Config{Filter: only})
	}
	if err != nil {
		return nil, errors.Join(err, s.replies.Close())
	}
	go keepServing(s.serve)
	return s, nil
}

// Close implements io.Closer.
func (s *service6) Close() error { return errors.Join(s.requests.Close(), s.replies.Close()) }

// serve handles requests until the sockets are closed.
func (s *service6) serve() {
	buf := make([]byte, layout.MTU)
	for {
		n, from, err := s.requests.ReadFrom(buf)
		if errors.Is(err, unix.ENETDOWN) {
			continue // The kernel reports once that the bridge has gone down, and delivers packets again when it is up.
		}
		if err != nil {
			return
		}
		if n < payloadOffset {
			continue
		}
		question, err := parse6(buf[payloadOffset:n])
		if err != nil {
			continue // not a DHCP message
		}
		asks := netip.AddrFrom16([16]byte(buf[sourceOffset:]))
		if reply := replyTo6(s.now(), from.String(), s.mac, question); reply != nil && asks.IsLinkLocalUnicast() {
			to := &net.UDPAddr{IP: asks.AsSlice(), Port: dhcpv6.DefaultClientPort}
			_, _ = s.replies.WriteTo(reply.ToBytes(), to) // the client retransmits if this is lost
		}
	}
}

// replyTo6 returns the DHCPv6 reply to the machine with the given MAC address, or nil if there
// should be no reply. The gateway argument is the MAC address from which the DHCPv6 server's
// identifier (DUID) is built. The gateway's MAC address is the same on all of the cluster's
// servers.
func replyTo6(n layout.Network, mac string, gateway net.HardwareAddr, m *dhcpv6.Message) *dhcpv6.Message {
	machines := n.LocalMembers()
	i := slices.IndexFunc(machines, func(one layout.Member) bool { return one.MAC == mac })
	if i < 0 {
		return nil
	}
	own, subnet, ok := addressOf(n, machines[i], netip.Addr.Is6)
	here := &dhcpv6.DUIDLL{HWType: iana.HWTypeEthernet, LinkLayerAddr: gateway}
	if id := m.Options.ServerID(); !ok || id != nil && !id.Equal(here) {
		return nil // the client selected another server
	}
	r := &dhcpv6.Message{MessageType: dhcpv6.MessageTypeReply, TransactionID: m.TransactionID}
	r.AddOption(dhcpv6.OptServerID(here))
	if id := m.GetOneOption(dhcpv6.OptionClientID); id != nil {
		r.AddOption(id)
	}
	switch m.MessageType {
	case dhcpv6.MessageTypeSolicit:
		if quick := m.GetOneOption(dhcpv6.OptionRapidCommit); quick != nil {
			r.AddOption(quick)
		} else {
			r.MessageType = dhcpv6.MessageTypeAdvertise
		}
		assignAddress(r, m, own)
	case dhcpv6.MessageTypeRequest, dhcpv6.MessageTypeRenew, dhcpv6.MessageTypeRebind:
		assignAddress(r, m, own)
	case dhcpv6.MessageTypeConfirm:
		r.AddOption(confirm(m, own))
		return r
	case dhcpv6.MessageTypeRelease, dhcpv6.MessageTypeDecline: // the address stays assigned to the machine
		r.AddOption(&dhcpv6.OptStatusCode{StatusCode: iana.StatusSuccess})
		return r
	case dhcpv6.MessageTypeInformationRequest:
	default:
		return nil
	}
	zone := n.Name + "." + Domain
	r.AddOption(dhcpv6.OptDNS(ipam.Gateway(subnet).AsSlice()))
	r.AddOption(dhcpv6.OptDomainSearchList(&rfc1035label.Labels{Labels: []string{zone}}))
	if m.IsOptionRequested(dhcpv6.OptionFQDN) {
		dhcpv6.WithFQDN(0, machines[i].Machine+"."+zone)(r)
	}
	return r
}

// assignAddress adds the machine's address to the reply r, once for each IA_NA (address request)
// option in the request m. The reply also makes any other address that the client holds expire
// immediately.
func assignAddress(r, m *dhcpv6.Message, own netip.Addr) {
	for _, asks := range m.Options.IANA() {
		gets := &dhcpv6.OptIANA{IaId: asks.IaId, T1: leaseTime / 2, T2: leaseTime * 4 / 5}
		gets.Options.Add(&dhcpv6.OptIAAddress{IPv6Addr: own.AsSlice(), PreferredLifetime: leaseTime, ValidLifetime: leaseTime})
		for _, had := range asks.Options.Addresses() {
			if !had.IPv6Addr.Equal(own.AsSlice()) && m.MessageType != dhcpv6.MessageTypeSolicit {
				gets.Options.Add(&dhcpv6.OptIAAddress{IPv6Addr: had.IPv6Addr})
			}
		}
		r.AddOption(gets)
	}
}

// confirm returns the status code for a Confirm message, which tells the client whether its
// addresses are still valid.
func confirm(m *dhcpv6.Message, own netip.Addr) *dhcpv6.OptStatusCode {
	for _, asks := range m.Options.IANA() {
		for _, has := range asks.Options.Addresses() {
			if !has.IPv6Addr.Equal(own.AsSlice()) {
				return &dhcpv6.OptStatusCode{StatusCode: iana.StatusNotOnLink}
			}
		}
	}
	return &dhcpv6.OptStatusCode{StatusCode: iana.StatusSuccess}
}
