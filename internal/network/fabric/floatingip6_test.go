package fabric

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/mdlayher/ndp"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// newFloatingIPEnv6 is like newFloatingIPEnv, but the floating IP and the machine use IPv6.
func newFloatingIPEnv6(t *testing.T, ports ...layout.FloatingIPPort) *floatingIPEnv {
	o := newFloatingIPEnv(t, ports...)
	o.machine, o.subnet = newGuest(t, "web", "52:54:00:00:00:02", "fd07::2"), subnet6
	o.floatingIP, o.clientIP = netip.MustParseAddr("2001:db8:91::50"), netip.MustParseAddr("2001:db8:91::fe")
	o.client.Do(networktest.End{Name: "lan0", Address: "2001:db8:91::fe/64"}.Up)
	for i, own := range []string{"2001:db8:91::1/64", "2001:db8:91::2/64"} {
		o.servers[i].Do(networktest.End{Name: "br0", Address: own}.Up)
		o.applyOn(i, false)
	}
	return o
}

// responders6 returns the MAC addresses that reply when the client resolves the IPv6 floating IP.
func (o *floatingIPEnv) responders6() []string {
	o.t.Helper()
	everybody, err := ndp.SolicitedNodeMulticast(o.floatingIP)
	if err != nil {
		o.t.Fatal(err)
	}
	return o.solicit(everybody)
}

func (o *floatingIPEnv) solicit(whom netip.Addr) (from []string) {
	o.t.Helper()
	o.client.Do(func() error {
		device, err := net.InterfaceByName("lan0")
		if err != nil {
			return err
		}
		conn, _, err := ndp.Listen(device, ndp.Addr(o.clientIP.String()))
		if err != nil {
			return err
		}
		defer conn.Close()
		ask := &ndp.NeighborSolicitation{TargetAddress: o.floatingIP, Options: []ndp.Option{&ndp.LinkLayerAddress{Direction: ndp.Source, Addr: device.HardwareAddr}}}
		err = errors.Join(conn.SetReadDeadline(time.Now().Add(300*time.Millisecond)), conn.WriteTo(ask, nil, whom))
		for err == nil {
			var m ndp.Message
			m, _, _, err = conn.ReadFrom()
			if a, ok := m.(*ndp.NeighborAdvertisement); ok && a.Solicited && a.TargetAddress == o.floatingIP {
				mac := "" // a reply to a unicast solicitation omits the link-layer address
				if len(a.Options) > 0 {
					mac = a.Options[0].(*ndp.LinkLayerAddress).Addr.String()
				}
				from = append(from, mac)
			}
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			err = nil
		}
		return err
	})
	return from
}

func TestFloatingIPFollowsMachineIPv6(t *testing.T) { testFollowsMachine(t, newFloatingIPEnv6(t)) }

func TestFloatingIPPortsIPv6(t *testing.T) {
	testForwardedPorts(t, newFloatingIPEnv6(t, forwardedPorts...), "fd07::3")
}

func TestFloatingIPHidesWorkloadsIPv6(t *testing.T) {
	testHidesWorkloads(t, newFloatingIPEnv6(t), "fd07::3", "fd08::3")
}

func TestHostNetworkCannotForgeItsSource(t *testing.T) {
	o := newFloatingIPEnv6(t)
	o.startOn(0)
	for source, want := range map[string]error{"2001:db8:91::1": nil, "fd07::2": unix.EPERM} {
		d := net.Dialer{LocalAddr: &net.UDPAddr{IP: net.ParseIP(source)}, Control: func(network, address string, c syscall.RawConn) error {
			_ = c.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_IPV6, unix.IPV6_FREEBIND, 1) }) // Otherwise bind fails.
			return markAsHostNetwork(network, address, c)
		}}
		err := o.servers[0].Try(func() error {
			conn, err := d.Dial("udp", "[2001:db8:91::1]:9")
			if err != nil {
				return err
			}
			defer conn.Close()
			_, err = conn.Write([]byte("x"))
			return err
		})
		if !errors.Is(err, want) {
			t.Errorf("send from %s: got %v, want %v", source, err, want)
		}
	}
}

func TestLeaseExpiryIPv6(t *testing.T) { testLeaseExpiry(t, newFloatingIPEnv6(t)) }

// TestUnicastSolicitation checks that the server, not the machine, answers the unicast
// solicitations with which a neighbour confirms reachability.
func TestUnicastSolicitation(t *testing.T) {
	o := newFloatingIPEnv6(t)
	o.startOn(0)
	if from := o.solicit(o.floatingIP); !slices.Contains(from, "") {
		t.Errorf("got replies %v, want one to the unicast solicitation", from)
	}
}

// TestStaleProxyEntries checks that a restarted daemon deletes the proxy NDP entry of a machine
// that exited in the meantime, and keeps entries that others created.
func TestStaleProxyEntries(t *testing.T) {
	o := newFloatingIPEnv6(t)
	o.startOn(0)
	s := o.servers[0]
	other := &netlink.Neigh{Flags: netlink.NTF_PROXY, IP: net.ParseIP("2001:db8:91::77")}
	s.Do(func() error {
		l, err := netlink.LinkByName("br0")
		if err != nil {
			return err
		}
		other.LinkIndex = l.Attrs().Index
		return netlink.NeighAdd(other)
	})
	o.machine.stop()
	s.fabric.kernel = newKernel(s.fabric.kernel.handle, "192.0.2.1", "192.0.2.1", s.fabric.kernel.guard)
	o.applyOn(0, false)
	s.Do(func() error {
		told, err := s.fabric.kernel.removeStaleProxies(map[netip.Addr]string{o.floatingIP: "br0"})
		if len(told) > 0 {
			t.Errorf("stale proxy NDP entries remain: %v", told)
		}
		if list, _ := netlink.NeighProxyList(other.LinkIndex, netlink.FAMILY_V6); len(list) != 1 {
			t.Errorf("got proxy NDP entries %v, want only the foreign one", list)
		}
		return err
	})
}
