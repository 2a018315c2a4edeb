package filter

import (
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/mdlayher/ndp"
	"github.com/vishvananda/netlink"
	icmpv6 "golang.org/x/net/ipv6"

	"github.com/argon-cluster/argon/internal/network/networktest"
)

const (
	webAddress6      = "fd07::2"
	db6              = "fd07::3"
	dbMAC            = "52:54:00:00:00:03"
	gateway6         = "fd07::1"
	externalAddress6 = "2001:db8::9"
)

// newTestbed6 returns a testbed in which all hosts also have IPv6 addresses.
func newTestbed6(t *testing.T) *testbed {
	w := newTestbed(t)
	w.network.Subnets = append(w.network.Subnets, netip.MustParsePrefix("fd07::/64"))
	for i, a := range []string{webAddress6, db6} {
		w.network.Members[i].Addresses = append(w.network.Members[i].Addresses, netip.MustParseAddr(a))
	}
	up := func(h *networktest.Host, device, address string) {
		h.Do(func() error { return networktest.End{Name: device, Address: address}.Up() })
	}
	up(w.machine, "eth0", webAddress6+"/64")
	up(w.db, "eth0", db6+"/64")
	up(w.server, w.network.Bridge(), gateway6+"/64")
	up(w.server, w.network.Bridge(), "fe80::1/64")
	up(w.server, "eth0", "2001:db8::1/64")
	up(w.outside, "eth0", externalAddress6+"/64")
	w.server.Do(func() error { return os.WriteFile("/proc/sys/net/ipv6/conf/all/forwarding", []byte("1"), 0) })
	w.machine.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP(gateway6)}) })
	return w
}

// TestFilterIPv6 is the IPv6 version of TestFilter.
func TestFilterIPv6(t *testing.T) {
	w := newTestbed6(t)
	outside := listen(t, w.outside, "["+externalAddress6+"]:80")
	for _, port := range []string{":80", ":53"} {
		listen(t, w.server, port)
	}
	listen(t, w.machine, ":80")
	w.apply()
	w.apply()
	if !reaches(t, w.machine, webAddress6, "["+externalAddress6+"]:80") {
		t.Error("the machine has no outbound access")
	} else if from := <-outside; from != "2001:db8::1" {
		t.Errorf("outbound source address = %s, want the server's", from)
	}
	if !reaches(t, w.db, "", "["+webAddress6+"]:80") {
		t.Error("machines in one network cannot reach each other")
	}
	if !reaches(t, w.machine, webAddress6, "["+gateway6+"]:53") {
		t.Error("the machine cannot reach DNS on its gateway")
	}
	for _, to := range []string{"[" + gateway6 + "]:80", "[2001:db8::1]:80", "[2001:db8::1]:53", "[fe80::1%eth0]:80", "[fe80::1%eth0]:53"} {
		if !blocked(t, w.machine, "", to) {
			t.Errorf("the machine reached its server at %s", to)
		}
	}
	elsewhere, here := receive(t, w.outside, externalAddress6), receive(t, w.server, "2001:db8::1")
	send(w.machine, externalAddress6)
	send(w.machine, "2001:db8::1")
	if elsewhere(blockedTimeout) || here(blockedTimeout) {
		t.Error("the machine reached a server's tunnel port")
	}
	if !reaches(t, w.server, "", "["+webAddress6+"]:80") {
		t.Error("the server cannot reach the machine, which published ports require")
	}
	w.outside.Do(func() error {
		_, subnet, _ := net.ParseCIDR("fd07::/64")
		return netlink.RouteAdd(&netlink.Route{Dst: subnet, Gw: net.ParseIP("2001:db8::1")})
	})
	if !blocked(t, w.outside, "", "["+webAddress6+"]:80") {
		t.Error("the machine is reachable from outside")
	}
	w.machine.Do(func() error { return networktest.End{Name: "eth0", Address: "fd07::4/64"}.Up() })
	if !blocked(t, w.machine, "fd07::4", "["+gateway6+"]:53") {
		t.Error("the machine spoofed an IP address")
	}

	w.network.Isolated, w.network.NAT = true, false
	w.apply()
	if !blocked(t, w.machine, webAddress6, "["+externalAddress6+"]:80") {
		t.Error("an isolated network has outbound access")
	}
	w.network.Subnets = w.network.Subnets[:1]
	for i := range w.network.Members {
		w.network.Members[i].Addresses = w.network.Members[i].Addresses[:1]
	}
	w.apply()
	if !blocked(t, w.db, db6, "["+webAddress6+"]:80") {
		t.Error("an IPv4-only network carries IPv6")
	}
}

// TestNeighbours checks that a machine can advertise only its own addresses, and cannot act as a
// router.
func TestNeighbours(t *testing.T) {
	w := newTestbed6(t)
	w.apply()
	hardware := func(text string) net.HardwareAddr {
		mac, err := net.ParseMAC(text)
		if err != nil {
			t.Fatal(err)
		}
		return mac
	}
	asks := func(about, mac string) ndp.Message {
		return &ndp.NeighborSolicitation{TargetAddress: netip.MustParseAddr(about), Options: []ndp.Option{&ndp.LinkLayerAddress{Direction: ndp.Source, Addr: hardware(mac)}}}
	}
	answers := func(about, mac string) ndp.Message {
		return &ndp.NeighborAdvertisement{Override: true, TargetAddress: netip.MustParseAddr(about), Options: []ndp.Option{&ndp.LinkLayerAddress{Direction: ndp.Target, Addr: hardware(mac)}}}
	}
	hidden := answers(webAddress6, mac).(*ndp.NeighborAdvertisement)
	hidden.Options = append(hidden.Options, &ndp.LinkLayerAddress{Direction: ndp.Target, Addr: hardware(dbMAC)})
	from, to := w.listenNDP(t, w.machine, webAddress6), w.listenNDP(t, w.db, db6)
	for _, tc := range []struct {
		what    string
		message ndp.Message
		passes  bool
	}{
		{"advertisement of own address", answers(webAddress6, mac), true},
		{"advertisement of a link-local address", answers("fe80::77", mac), true},
		{"advertisement without a MAC address", &ndp.NeighborAdvertisement{Solicited: true, TargetAddress: netip.MustParseAddr(webAddress6)}, true},
		{"solicitation", asks(db6, mac), true},
		{"advertisement of a foreign address", answers("fd07::9", mac), false},
		{"advertisement of the gateway's address", answers(gateway6, mac), false},
		{"advertisement of the gateway's link-local address", answers("fe80::1", mac), false},
		{"advertisement with a foreign MAC address", answers(webAddress6, dbMAC), false},
		{"advertisement with a foreign MAC address in a second option", hidden, false},
		{"solicitation with a foreign MAC address", asks(db6, "52:54:00:00:00:09"), false},
		{"router advertisement", &ndp.RouterAdvertisement{RouterLifetime: time.Hour}, false},
	} {
		within := blockedTimeout
		if tc.passes {
			within = timeout
		}
		w.machine.Do(func() error { return from.WriteTo(tc.message, nil, netip.MustParseAddr("ff02::1")) })
		if err := receiveNDP(to, tc.message.Type(), within); (err == nil) != tc.passes {
			t.Errorf("%s: unexpected result, receive error = %v", tc.what, err)
		}
	}
}

// receiveNDP waits for a message of the given type from the machine.
func receiveNDP(c *ndp.Conn, kind icmpv6.ICMPType, timeout time.Duration) error {
	_ = c.SetReadDeadline(time.Now().Add(timeout))
	for {
		m, _, from, err := c.ReadFrom()
		if err != nil || from.WithZone("") == netip.MustParseAddr(webAddress6) && m.Type() == kind {
			return err
		}
	}
}

// listenNDP opens a neighbour discovery socket on a host.
func (w *testbed) listenNDP(t *testing.T, h *networktest.Host, address string) (conn *ndp.Conn) {
	h.Do(func() error {
		// Keep the host's kernel from acting on router advertisements.
		if err := os.WriteFile("/proc/sys/net/ipv6/conf/eth0/accept_ra", []byte("0"), 0); err != nil {
			return err
		}
		eth0, err := net.InterfaceByName("eth0")
		if err == nil {
			conn, _, err = ndp.Listen(eth0, ndp.Addr(address))
		}
		if err == nil {
			err = conn.JoinGroup(netip.MustParseAddr("ff02::1"))
		}
		return err
	})
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// TestBlocksRogueDHCP checks that a machine cannot send DHCP replies.
func TestBlocksRogueDHCP(t *testing.T) {
	w := newTestbed6(t)
	for _, to := range []*net.UDPAddr{{IP: net.ParseIP("10.7.0.3"), Port: 68}, {IP: net.ParseIP(db6), Port: 546}} {
		var hears net.PacketConn
		w.db.Do(func() (err error) {
			hears, err = net.ListenUDP("udp", to)
			return err
		})
		defer hears.Close()
		heard := func(within time.Duration) bool {
			w.machine.Do(func() error {
				conn, err := net.DialUDP("udp", nil, to)
				if err == nil {
					_, err = conn.Write([]byte("x"))
					_ = conn.Close()
				}
				return err
			})
			_ = hears.SetReadDeadline(time.Now().Add(within))
			_, _, err := hears.ReadFrom(make([]byte, 10))
			return err == nil
		}
		w.server.Do(func() error { return Apply(nil) })
		if !heard(timeout) {
			t.Fatalf("%v is unreachable even without rules", to)
		}
		w.apply()
		if heard(blockedTimeout) {
			t.Errorf("a machine sent a DHCP reply to %v", to)
		}
	}
}
