package publish

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"

	rawnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// Host implements network.Host with this host's kernel.
type Host struct{}

// Addresses returns the host's usable addresses, except for gateways and floating IPs.
func (Host) Addresses() (list []netip.Addr, err error) {
	all, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	for errors.Is(err, netlink.ErrDumpInterrupted) {
		all, err = netlink.AddrList(nil, netlink.FAMILY_ALL)
	}
	if err != nil {
		return nil, err
	}
	for _, entry := range all {
		a, _ := netip.AddrFromSlice(entry.IP)
		if a = a.Unmap(); a.IsLinkLocalUnicast() || entry.Flags&unix.IFA_F_TENTATIVE != 0 || slices.Contains(list, a) {
			continue
		}
		if l, err := netlink.LinkByIndex(entry.LinkIndex); err == nil && !layout.IsOwnDevice(l.Attrs().Name) {
			list = append(list, a)
		}
	}
	return list, nil
}

// WatchAddresses returns a channel that is signalled when the host's addresses may have changed.
func (Host) WatchAddresses() (_ <-chan struct{}, stop func(), _ error) {
	conn, err := rawnetlink.Dial(unix.NETLINK_ROUTE, &rawnetlink.Config{Groups: unix.RTMGRP_IPV4_IFADDR | unix.RTMGRP_IPV6_IFADDR})
	if err != nil {
		return nil, nil, fmt.Errorf("subscribe to address changes: %w", err)
	}
	changed := make(chan struct{}, 1)
	var receiving sync.WaitGroup
	receiving.Go(func() {
		for {
			if _, err := conn.Receive(); err != nil && !errors.Is(err, unix.ENOBUFS) { // ENOBUFS: notifications were lost
				return
			}
			select {
			case changed <- struct{}{}:
			default:
			}
		}
	})
	return changed, func() {
		_ = conn.Close()
		receiving.Wait()
	}, nil
}

// ListenConfig marks sockets, so that package filter lets this server's workloads connect to them.
func (Host) ListenConfig() *net.ListenConfig {
	return &net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) {
			// This fails without root, but then the server has no networks either.
			_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, layout.MarkPublished)
		})
	}}
}

// DialerFrom returns a dialer that connects to a guest from a client's address (IP_TRANSPARENT). This
// server is the guest's gateway, so it can intercept the replies. Without a client, the dialer uses the gateway's address.
func (Host) DialerFrom(client netip.Addr, guest string, udp bool) *net.Dialer {
	to, err := netip.ParseAddrPort(guest)
	if err != nil || !client.IsValid() || to.Addr().IsLoopback() {
		return &net.Dialer{}
	}
	source := sourceFor(client, to.Addr()).AsSlice()
	if udp {
		return &net.Dialer{LocalAddr: &net.UDPAddr{IP: source}, Control: makeTransparent}
	}
	return &net.Dialer{LocalAddr: &net.TCPAddr{IP: source}, Control: makeTransparent}
}

// sourceFor returns the client's address if a guest can reply to it through its gateway, and otherwise a dummy address
// (RFC 7600, RFC 9780). It never returns the gateway's address, which firewalls always admit.
func sourceFor(client, guest netip.Addr) netip.Addr {
	switch {
	case client.IsGlobalUnicast() && client.Is4() == guest.Is4() && isExternal(client):
		return client
	case guest.Is4():
		return netip.MustParseAddr("192.0.0.8")
	}
	return netip.MustParseAddr("100:0:0:1::1")
}

// isExternal reports whether an address is outside this server's networks, which include their gateways.
func isExternal(a netip.Addr) bool {
	// Without FIBMatch, the route to each of the host's own addresses has the loopback device.
	routes, err := netlink.RouteGetWithOptions(a.AsSlice(), &netlink.RouteGetOptions{FIBMatch: true})
	if err != nil {
		return errors.Is(err, unix.ENETUNREACH) || errors.Is(err, unix.EHOSTUNREACH)
	}
	return !slices.ContainsFunc(routes, func(r netlink.Route) bool {
		l, err := netlink.LinkByIndex(r.LinkIndex)
		return err == nil && layout.IsOwnDevice(l.Attrs().Name)
	})
}

func makeTransparent(_, _ string, c syscall.RawConn) error {
	var err error
	controlErr := c.Control(func(fd uintptr) {
		err = errors.Join(
			unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_TRANSPARENT, 1), // also applies to IPv6 sockets
			// A port that bind chooses would be lost to every other connection of the host, until the end of TIME_WAIT.
			unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1),
			unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, layout.MarkTransparent))
	})
	return errors.Join(controlErr, err)
}
