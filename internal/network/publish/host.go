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

	"github.com/argon-cluster/argon/internal/network/fabric"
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
// server is the guest's gateway, so it can intercept the replies. If the replies would take another
// path, the dialer uses the gateway's address.
func (Host) DialerFrom(client netip.Addr, guest string, udp bool) *net.Dialer {
	switch {
	case !repliesViaGateway(guest, client):
		return &net.Dialer{}
	case udp:
		return &net.Dialer{LocalAddr: &net.UDPAddr{IP: client.AsSlice()}, Control: makeTransparent}
	}
	return &net.Dialer{LocalAddr: &net.TCPAddr{IP: client.AsSlice()}, Control: makeTransparent}
}

// repliesViaGateway reports whether a guest would send packets for a client to its gateway.
func repliesViaGateway(guest string, client netip.Addr) bool {
	to, err := netip.ParseAddrPort(guest)
	if err != nil || !client.IsGlobalUnicast() || to.Addr().IsLoopback() || to.Addr().Is4() != client.Is4() {
		return false
	}
	_, device, err := fabric.Route(client)
	return err == nil && !layout.IsOwnDevice(device)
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
