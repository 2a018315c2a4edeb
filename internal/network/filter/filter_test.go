package filter

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/proc/confine"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

const (
	mac             = "52:54:00:00:00:02"
	webAddress      = "10.7.0.2"
	externalAddress = "192.0.2.9"
)

// testbed is a server with two machines, and an external host.
type testbed struct {
	server, machine, db, outside *networktest.Host
	network                      layout.Network
}

func newTestbed(t *testing.T) *testbed {
	w := &testbed{server: networktest.NewHost(t), machine: networktest.NewHost(t), outside: networktest.NewHost(t)}
	w.network = layout.Network{Name: "shop", Number: 1, NAT: true, Subnets: []netip.Prefix{netip.MustParsePrefix("10.7.0.0/24")}}
	tap := layout.TapName("web", mac)
	w.network.Members = []layout.Member{{Machine: "web", MAC: mac, Addresses: []netip.Addr{netip.MustParseAddr(webAddress)}, Tap: tap, Local: true}}
	networktest.Connect(w.server, networktest.End{Name: tap}, w.machine, networktest.End{Name: "eth0", MAC: mac, Address: webAddress + "/24"})
	networktest.Connect(w.server, networktest.End{Name: "eth0", Address: "192.0.2.1/24"}, w.outside, networktest.End{Name: "eth0", Address: externalAddress + "/24"})
	const db, other = "52:54:00:00:00:03", "10.7.0.3"
	w.db = networktest.NewHost(t)
	tap2 := layout.TapName("db", db)
	w.network.Members = append(w.network.Members, layout.Member{Machine: "db", MAC: db, Addresses: []netip.Addr{netip.MustParseAddr(other)}, Tap: tap2, Local: true})
	networktest.Connect(w.server, networktest.End{Name: tap2}, w.db, networktest.End{Name: "eth0", MAC: db, Address: other + "/24"})
	w.server.Do(func() error {
		attributes := netlink.NewLinkAttrs()
		attributes.Name = w.network.Bridge()
		bridge := &netlink.Bridge{LinkAttrs: attributes}
		if err := netlink.LinkAdd(bridge); err != nil {
			return err
		}
		var err error
		for _, name := range []string{tap, tap2} {
			port, failed := netlink.LinkByName(name)
			if failed == nil {
				failed = netlink.LinkSetMaster(port, bridge)
			}
			err = errors.Join(err, failed)
		}
		// Enable br_netfilter, as hosts that run containers do. Ignore the error, because not every
		// kernel supports it.
		_ = os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-iptables", []byte("1"), 0)
		a, _ := netlink.ParseAddr("10.7.0.1/24")
		if err == nil {
			err = netlink.AddrAdd(bridge, a)
		}
		if err == nil {
			err = netlink.LinkSetUp(bridge)
		}
		if err == nil {
			err = os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0)
		}
		return err
	})
	w.machine.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP("10.7.0.1")}) })
	return w
}

func (w *testbed) apply() { w.server.Do(func() error { return Apply([]layout.Network{w.network}) }) }

// listen accepts connections on a host, and returns a channel of their source addresses.
func listen(t *testing.T, h *networktest.Host, at string) <-chan string {
	var ln net.Listener
	h.Do(func() (err error) {
		ln, err = net.Listen("tcp", at)
		return err
	})
	t.Cleanup(func() { _ = ln.Close() })
	from := make(chan string, 10)
	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			from <- conn.RemoteAddr().(*net.TCPAddr).IP.String()
			_ = conn.Close()
		}
	}()
	return from
}

const (
	// timeout bounds the wait for traffic that should pass, even on a busy host.
	timeout = 20 * time.Second
	// blockedTimeout is how long to wait for traffic that should be blocked.
	blockedTimeout = 700 * time.Millisecond
)

// reaches reports whether a host can connect from the given source address.
func reaches(t *testing.T, h *networktest.Host, source, to string) bool {
	t.Helper()
	return dial(t, h, source, to, timeout)
}

// blocked reports whether a host is unable to connect.
func blocked(t *testing.T, h *networktest.Host, source, to string) bool {
	t.Helper()
	return !dial(t, h, source, to, blockedTimeout)
}

func dial(t *testing.T, h *networktest.Host, source, to string, within time.Duration) bool {
	t.Helper()
	return h.Try(func() error {
		ctx, cancel := context.WithTimeout(t.Context(), within)
		defer cancel()
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}}
		conn, err := d.DialContext(ctx, "tcp", to)
		if err == nil {
			err = conn.Close()
		}
		return err
	}) == nil
}

// receive listens on the tunnel port. The returned function reports whether a packet arrives in
// time.
func receive(t *testing.T, h *networktest.Host, at string) func(within time.Duration) bool {
	return receiveAt(t, h, net.JoinHostPort(at, strconv.Itoa(layout.Port)))
}

func receiveAt(t *testing.T, h *networktest.Host, endpoint string) func(within time.Duration) bool {
	var conn net.PacketConn
	h.Do(func() (err error) {
		conn, err = net.ListenPacket("udp", endpoint)
		return err
	})
	t.Cleanup(func() { _ = conn.Close() })
	return func(within time.Duration) bool {
		_ = conn.SetReadDeadline(time.Now().Add(within))
		_, _, err := conn.ReadFrom(make([]byte, 10))
		return err == nil
	}
}

// send sends a packet to the tunnel port.
func send(h *networktest.Host, to string) {
	h.Do(func() error { return sendWith(&net.Dialer{}, net.JoinHostPort(to, strconv.Itoa(layout.Port))) })
}

func sendWith(d *net.Dialer, endpoint string) error {
	conn, err := d.Dial("udp", endpoint)
	if err != nil {
		return err
	}
	_, err = conn.Write([]byte("x"))
	return errors.Join(err, conn.Close())
}

func TestLinkLocalFramesDoNotReachTheHost(t *testing.T) {
	w := newTestbed(t)
	var conn net.PacketConn
	w.server.Do(func() (err error) {
		conn, err = net.ListenPacket("udp4", ":9")
		return errors.Join(err, os.WriteFile("/proc/sys/net/ipv4/conf/all/rp_filter", []byte("0"), 0),
			os.WriteFile("/proc/sys/net/ipv4/conf/"+w.network.Members[0].Tap+"/rp_filter", []byte("0"), 0))
	})
	defer conn.Close()
	arrives := func(within time.Duration) bool {
		w.machine.Do(func() error {
			nic, err := netlink.LinkByName("eth0")
			if err != nil {
				return err
			}
			gateway := &netlink.Neigh{
				LinkIndex: nic.Attrs().Index, IP: net.ParseIP("10.7.0.1"), State: netlink.NUD_PERMANENT,
				HardwareAddr: net.HardwareAddr{0x01, 0x80, 0xc2, 0, 0, 0x0e},
			}
			out, err := net.Dial("udp", "192.0.2.1:9")
			if err = errors.Join(err, netlink.NeighSet(gateway)); err != nil {
				return err
			}
			_, err = out.Write([]byte("x"))
			return errors.Join(err, out.Close())
		})
		_ = conn.SetReadDeadline(time.Now().Add(within))
		_, _, err := conn.ReadFrom(make([]byte, 1))
		return err == nil
	}
	if !arrives(timeout) {
		t.Fatal("the frame does not arrive without the filter either")
	}
	w.apply()
	if arrives(blockedTimeout) {
		t.Error("the machine reached its server with a link-local frame")
	}
}

func TestLinkLocalARPDoesNotReachTheHost(t *testing.T) {
	const sender = "\x52\x54\x00\x00\x00\x02"
	w := newTestbed(t)
	w.server.Do(func() error {
		return errors.Join(os.WriteFile("/proc/sys/net/ipv4/conf/all/rp_filter", []byte("0"), 0),
			os.WriteFile("/proc/sys/net/ipv4/conf/"+w.network.Members[0].Tap+"/rp_filter", []byte("0"), 0))
	})
	// learns asks for the server's address on behalf of 192.0.2.N.
	learns := func(n byte, within time.Duration) (learned bool) {
		from := net.IP{192, 0, 2, n}
		for end := time.Now().Add(within); !learned && time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
			w.machine.SendFrame("\x01\x80\xc2\x00\x00\x0e" + sender + "\x08\x06\x00\x01\x08\x00\x06\x04\x00\x01" +
				sender + string(from) + sender + "\xc0\x00\x02\x01")
			w.server.Do(func() error {
				list, err := netlink.NeighList(0, netlink.FAMILY_V4)
				learned = slices.ContainsFunc(list, func(n netlink.Neigh) bool { return n.IP.Equal(from) })
				return err
			})
		}
		return learned
	}
	if !learns(50, timeout) {
		t.Fatal("the request does not arrive without the filter either")
	}
	w.apply()
	if learns(51, blockedTimeout) {
		t.Error("the machine changed its server's ARP table")
	}
}

func TestFilter(t *testing.T) {
	w := newTestbed(t)
	outside := listen(t, w.outside, externalAddress+":80")
	listen(t, w.server, ":80")
	listen(t, w.server, ":53")
	listen(t, w.machine, ":80")
	w.apply()
	w.apply() // must be idempotent

	if !reaches(t, w.machine, webAddress, externalAddress+":80") {
		t.Error("the machine has no outbound access")
	} else if from := <-outside; from != "192.0.2.1" {
		t.Errorf("outbound source address = %s, want the server's", from)
	}
	if !reaches(t, w.db, "", webAddress+":80") {
		t.Error("machines in one network cannot reach each other")
	}
	if !reaches(t, w.machine, webAddress, "10.7.0.1:53") {
		t.Error("the machine cannot reach DNS on its gateway")
	}
	for _, to := range []string{"10.7.0.1:80", "192.0.2.1:80"} {
		if !blocked(t, w.machine, webAddress, to) {
			t.Errorf("the machine reached its server at %s", to)
		}
	}
	w.server.Do(func() error {
		if !Installed() {
			t.Error("the rules are not installed")
		}
		return nil
	})
	if !blocked(t, w.machine, webAddress, "192.0.2.1:53") {
		t.Error("the machine reached DNS on a server address other than its gateway")
	}
	elsewhere, here := receive(t, w.outside, externalAddress), receive(t, w.server, "192.0.2.1")
	send(w.machine, externalAddress)
	send(w.machine, "192.0.2.1")
	if elsewhere(blockedTimeout) || here(blockedTimeout) {
		t.Error("the machine reached a server's tunnel port")
	}
	if !reaches(t, w.server, "", webAddress+":80") {
		t.Error("the server cannot reach the machine, which published ports require")
	}
	w.outside.Do(func() error {
		_, subnet, _ := net.ParseCIDR("10.7.0.0/24")
		return netlink.RouteAdd(&netlink.Route{Dst: subnet, Gw: net.ParseIP("192.0.2.1")})
	})
	if !blocked(t, w.outside, "", webAddress+":80") {
		t.Error("the machine is reachable from outside")
	}

	w.network.Isolated, w.network.NAT = true, false
	w.apply()
	if !blocked(t, w.machine, webAddress, externalAddress+":80") {
		t.Error("an isolated network has outbound access")
	}
	w.server.Do(func() error { return Apply(nil) })
	if !reaches(t, w.machine, webAddress, "10.7.0.1:80") {
		t.Error("rules remain after the networks were removed")
	}
}

// TestBridgedNetwork checks that a machine on a bridged network may use any IP address, but only
// its own MAC address, and cannot reach the servers' tunnels.
func TestBridgedNetwork(t *testing.T) {
	w := newTestbed(t)
	w.network.LAN, w.network.Subnets = w.network.Bridge(), nil
	for i := range w.network.Members {
		w.network.Members[i].Addresses = nil
	}
	const db, another = "10.7.0.3", "10.7.0.77"
	listen(t, w.db, ":80")
	received := receive(t, w.db, db)
	if send(w.machine, db); !received(timeout) {
		t.Fatal("the packet does not arrive even without rules")
	}
	w.apply()
	w.machine.Do(func() error { return networktest.End{Name: "eth0", Address: another + "/24"}.Up() })
	if !reaches(t, w.machine, another, db+":80") {
		t.Error("the machine cannot use another address of the LAN")
	}
	if send(w.machine, db); received(blockedTimeout) {
		t.Error("the machine reached a tunnel port")
	}
	w.machine.Do(func() error { return networktest.End{Name: "eth0", MAC: "52:54:00:00:00:07"}.Up() })
	if !blocked(t, w.machine, another, db+":80") {
		t.Error("the machine spoofed a MAC address")
	}
}

// TestTunnels checks that only the cluster's servers can send to the tunnel port.
func TestTunnels(t *testing.T) {
	for _, at := range [][2]string{{"192.0.2.1", "192.0.2.9"}, {"fd00::1", "fd00::9"}} {
		server, other := networktest.NewHost(t), networktest.NewHost(t)
		networktest.Connect(server, networktest.End{Name: "eth0"}, other, networktest.End{Name: "eth0"})
		for i, h := range []*networktest.Host{server, other} {
			h.Do(func() error {
				l, err := netlink.LinkByName("eth0")
				if err != nil {
					return err
				}
				ip := net.ParseIP(at[i])
				a := &netlink.Addr{IPNet: &net.IPNet{IP: ip, Mask: net.CIDRMask(24, 32)}}
				if ip.To4() == nil {
					a.Mask, a.Flags = net.CIDRMask(64, 128), unix.IFA_F_NODAD // otherwise the address is not usable immediately
				}
				return netlink.AddrAdd(l, a)
			})
		}
		network := layout.Network{Name: "shop", Number: 1, Subnets: []netip.Prefix{netip.MustParsePrefix("10.7.0.0/24")}}
		apply := func() { server.Do(func() error { return Apply([]layout.Network{network}) }) }
		received := receive(t, server, at[0])
		apply()
		if send(other, at[0]); received(blockedTimeout) {
			t.Errorf("%s reached the tunnel port although it is not a server", at[1])
		}
		network.Servers = []netip.Addr{netip.MustParseAddr(at[1])}
		apply()
		if send(other, at[0]); !received(timeout) {
			t.Errorf("server %s cannot reach the tunnel port", at[1])
		}
	}
}

// TestSpoofing checks that packets with a spoofed IP or MAC address are dropped.
func TestSpoofing(t *testing.T) {
	w := newTestbed(t)
	listen(t, w.server, ":53")
	const other = "10.7.0.4"
	w.machine.Do(func() error { return networktest.End{Name: "eth0", Address: other + "/24"}.Up() })
	if !reaches(t, w.machine, other, "10.7.0.1:53") {
		t.Fatal("the connection fails even without rules")
	}
	w.apply()
	if !blocked(t, w.machine, other, "10.7.0.1:53") {
		t.Error("the machine spoofed an IP address")
	}
	if !reaches(t, w.machine, webAddress, "10.7.0.1:53") {
		t.Error("the machine cannot use its own address")
	}
	w.machine.Do(func() error { return networktest.End{Name: "eth0", MAC: "52:54:00:00:00:03"}.Up() })
	if !blocked(t, w.machine, webAddress, "10.7.0.1:53") {
		t.Error("the machine spoofed a MAC address")
	}
}

// TestRate checks that a machine's outbound traffic is rate-limited.
func TestRate(t *testing.T) {
	w := newTestbed(t)
	var from, to net.Conn
	w.db.Do(func() error {
		ln, err := net.Listen("tcp", ":80")
		if err != nil {
			return err
		}
		defer ln.Close()
		w.machine.Do(func() (err error) {
			from, err = net.Dial("tcp", "10.7.0.3:80")
			return err
		})
		to, err = ln.Accept()
		return err
	})
	defer from.Close()
	defer to.Close()
	w.network.Members[0].Rate = 500_000
	w.apply()
	const size = 2_000_000 // one second's worth passes as a burst
	begun := time.Now()
	go func() { _, _ = from.Write(make([]byte, size)) }()
	if _, err := io.ReadFull(to, make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(begun); took < time.Second {
		t.Errorf("sent two million bytes in %v, want at least 1s", took)
	}
}

func TestUserModeNICCannotReachOverlays(t *testing.T) {
	w := newTestbed(t)
	listen(t, w.machine, ":80")
	listen(t, w.outside, ":80")
	listen(t, w.server, ":80")
	w.apply()
	for _, tt := range []struct {
		uid  int
		to   string
		want bool
	}{
		{0, webAddress, true},
		{0, "10.7.0.1", true},
		{confine.FirstUser + 7, webAddress, false},
		{confine.FirstUser + 7, "10.7.0.1", false},
		{confine.FirstUser + 7, externalAddress, true},
	} {
		d := net.Dialer{Timeout: blockedTimeout}
		if tt.want {
			d.Timeout = timeout
		}
		err := w.server.Try(func() error {
			_ = unix.Setfsuid(tt.uid) // A socket belongs to the file system UID of its thread.
			defer unix.Setfsuid(0)
			conn, err := d.DialContext(t.Context(), "tcp", tt.to+":80")
			if err != nil {
				return err
			}
			return conn.Close()
		})
		if (err == nil) != tt.want {
			t.Errorf("user %d connects to %s: %v", tt.uid, tt.to, err)
		}
	}
}
