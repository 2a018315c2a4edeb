// Package cephrelay connects the file server of a share to Ceph. The file server has only a NIC in
// its clients' network, which has no route to the storage network. The relay intercepts its
// connections to Ceph's ports, and repeats them from the server's own network namespace.
//
// Which clients may reach the file server belongs in share/firewall.
package cephrelay

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/share/cephmount"
	"github.com/argon-cluster/argon/internal/share/firewall"
)

// daemonPorts is the range in which OSDs and metadata servers listen by default.
var daemonPorts = firewall.PortRange{First: 6800, Last: 7568}

// port is the loopback port on which the relay listens.
const port = 2048

// Relay forwards the connections of one network namespace.
type Relay struct {
	listener *net.TCPListener
	host     *os.File
	ports    []firewall.PortRange
}

// Listen intercepts the connections to Ceph in the caller's network namespace. They are forwarded
// from the namespace host once Serve is called. There must be at least one monitor.
func Listen(monitors []netip.AddrPort, host *os.File) (*Relay, error) {
	loopback := netip.IPv6Loopback()
	if monitors[0].Addr().Is4() {
		loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	}
	at, ports := netip.AddrPortFrom(loopback, port), []firewall.PortRange{daemonPorts}
	for _, m := range monitors {
		ports = append(ports, firewall.PortRange{First: m.Port(), Last: m.Port()})
	}
	if err := errors.Join(addFallbackRoute(loopback.BitLen()), firewall.OnlyNFS(), firewall.Redirect(ports, at)); err != nil {
		return nil, fmt.Errorf("intercept connections to Ceph: %w", err)
	}
	l, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
	if err != nil {
		return nil, fmt.Errorf("intercept connections to Ceph: %w", err)
	}
	return &Relay{listener: l, host: host, ports: ports}, nil
}

// addFallbackRoute adds a default route of last resort, for addresses of the given length. A
// connection is routed before it is redirected, and an isolated network has no default route.
func addFallbackRoute(bits int) error {
	const loopbackIndex, metric = 1, 1 << 20
	all := &net.IPNet{IP: make(net.IP, bits/8), Mask: net.CIDRMask(0, bits)}
	return netlink.RouteAdd(&netlink.Route{LinkIndex: loopbackIndex, Dst: all, Priority: metric})
}

// Serve forwards connections until ctx is done, and then returns nil.
func (r *Relay) Serve(ctx context.Context) error {
	var forwarding sync.WaitGroup
	defer forwarding.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = r.listener.Close() })
	for {
		conn, err := r.listener.AcceptTCP()
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("accept a connection to Ceph: %w", err)
		}
		forwarding.Go(func() { r.forward(ctx, conn) })
	}
}

// forward relays one connection until either side closes it. It reports no errors, because Ceph's
// clients log them and reconnect.
func (r *Relay) forward(ctx context.Context, inside *net.TCPConn) {
	defer inside.Close()
	to, err := originalDestination(inside)
	if err != nil || !r.mayBeCeph(to) {
		return
	}
	var outside net.Conn
	err = cephmount.InStorageNetwork(r.host, func() (err error) {
		outside, err = new(net.Dialer).DialContext(ctx, "tcp", to.String())
		return err
	})
	if err != nil {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var copying sync.WaitGroup
	for _, way := range [][2]net.Conn{{inside, outside}, {outside, inside}} {
		copying.Go(func() {
			defer cancel()
			_, _ = io.Copy(way[0], way[1])
		})
	}
	<-ctx.Done()
	_, _ = inside.Close(), outside.Close()
	copying.Wait()
}

// mayBeCeph reports whether a destination may be a Ceph daemon. The redirect is no proof of that,
// because the file server can change its own nftables rules.
func (r *Relay) mayBeCeph(to netip.AddrPort) bool {
	return to.Addr().IsGlobalUnicast() &&
		slices.ContainsFunc(r.ports, func(p firewall.PortRange) bool { return p.First <= to.Port() && to.Port() <= p.Last })
}

// originalDestination returns the address that a redirected connection was made to. Package unix has
// no getter for socket addresses, so this uses the getters of structures that are large enough.
func originalDestination(conn *net.TCPConn) (to netip.AddrPort, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return to, err
	}
	err = raw.Control(func(fd uintptr) {
		if v4, err := unix.GetsockoptIPv6Mreq(int(fd), unix.SOL_IP, unix.SO_ORIGINAL_DST); err == nil {
			to = netip.AddrPortFrom(netip.AddrFrom4([4]byte(v4.Multiaddr[4:8])), binary.BigEndian.Uint16(v4.Multiaddr[2:]))
		} else if v6, err := unix.GetsockoptIPv6MTUInfo(int(fd), unix.SOL_IPV6, unix.SO_ORIGINAL_DST); err == nil {
			to = netip.AddrPortFrom(netip.AddrFrom16(v6.Addr.Addr),
				binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, v6.Addr.Port)))
		}
	})
	if err == nil && !to.IsValid() {
		err = errors.New("the connection was not redirected")
	}
	return to, err
}
