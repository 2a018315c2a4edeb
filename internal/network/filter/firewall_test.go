package filter

import (
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

const dbAddress = "10.7.0.3"

// rule adds a firewall rule for the given machines. Each machine is identified by its index in the
// test network's member list.
func (w *testbed) rule(r layout.Rule, machines ...int) {
	for _, i := range machines {
		r.Taps = append(r.Taps, w.network.Members[i].Tap)
		r.Addresses = append(r.Addresses, w.network.Members[i].Addresses...)
	}
	w.network.Rules = append(w.network.Rules, r)
}

const web, db = 0, 1

func only(port uint16) []layout.Ports { return []layout.Ports{{First: port, Last: port}} }

// TestFirewall checks that each kind of rule passes the traffic that it allows, and none that it
// denies.
func TestFirewall(t *testing.T) {
	w := newTestbed(t)
	w.outside.Do(func() error {
		_, subnet, _ := net.ParseCIDR("10.7.0.0/24")
		return netlink.RouteAdd(&netlink.Route{Dst: subnet, Gw: net.ParseIP("192.0.2.1")})
	})
	w.db.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP("10.7.0.1")}) })
	for _, at := range []string{":80", ":81", ":25"} {
		listen(t, w.db, at)
		listen(t, w.outside, at)
	}
	listen(t, w.server, ":53")
	tcpOnly := []byte{unix.IPPROTO_TCP}
	for _, tt := range []struct {
		what         string
		rules        func()
		pass, barred []string
	}{
		{"one port for one machine", func() {
			w.rule(layout.Rule{Allow: true, Peers: prefixes(webAddress + "/32"), Protocols: tcpOnly, Ports: only(80)}, db)
			w.rule(layout.Rule{Anyone: true}, db)
		}, []string{"web db:80", "server db:81", "db outside:80"}, []string{"web db:81", "outside db:80", "web ping db"}},
		{"one port from outside", func() {
			w.rule(layout.Rule{Allow: true, Peers: prefixes("192.0.2.0/24"), Protocols: tcpOnly, Ports: only(80)}, db)
		}, []string{"outside db:80", "web db:81", "web ping db"}, []string{"outside db:81"}},
		{"first match wins", func() {
			w.rule(layout.Rule{Peers: prefixes(externalAddress + "/32"), Protocols: tcpOnly, Ports: only(80)}, db)
			w.rule(layout.Rule{Allow: true, Anyone: true}, db)
		}, []string{"outside db:81", "web db:80"}, []string{"outside db:80"}},
		{"no outbound SMTP", func() {
			w.rule(layout.Rule{Out: true, Anyone: true, Protocols: tcpOnly, Ports: only(25)}, web)
		}, []string{"web outside:80", "db outside:25"}, []string{"web outside:25", "web db:25"}},
		{"one outbound destination", func() {
			w.rule(layout.Rule{Out: true, Allow: true, Peers: prefixes("192.0.2.0/24")}, web)
			w.rule(layout.Rule{Out: true, Anyone: true}, web)
		}, []string{"web outside:80", "web gateway:53"}, []string{"web db:80"}},
		{"no pings", func() {
			w.rule(layout.Rule{Anyone: true, Protocols: []byte{unix.IPPROTO_ICMP, unix.IPPROTO_ICMPV6}}, db)
		}, []string{"web db:80"}, []string{"web ping db"}},
	} {
		w.network.Rules = nil
		tt.rules()
		w.apply()
		for _, try := range tt.pass {
			if !w.try(t, try, timeout) {
				t.Errorf("%s: %s was blocked", tt.what, try)
			}
		}
		for _, try := range tt.barred {
			if w.try(t, try, blockedTimeout) {
				t.Errorf("%s: %s was allowed", tt.what, try)
			}
		}
	}
	w.network.Rules = nil
	w.apply()
	if !w.try(t, "web db:81", timeout) || w.try(t, "outside db:80", blockedTimeout) {
		t.Error("removing the rules did not restore the default policy")
	}
}

// try attempts a connection or ping, given as "web db:80" or "web ping db".
func (w *testbed) try(t *testing.T, what string, within time.Duration) bool {
	t.Helper()
	var from, to string
	if _, err := fmt.Sscanf(what, "%s ping %s", &from, &to); err != nil {
		if _, err := fmt.Sscan(what, &from, &to); err != nil {
			t.Fatal(err)
		}
	}
	host := map[string]*networktest.Host{"web": w.machine, "db": w.db, "outside": w.outside, "server": w.server}[from]
	name, port, connects := cut(to)
	at := map[string]string{"web": webAddress, "db": dbAddress, "outside": externalAddress, "gateway": "10.7.0.1"}[name]
	if connects {
		return dial(t, host, "", net.JoinHostPort(at, port), within)
	}
	return ping(host, at, within)
}

func cut(to string) (name, port string, connects bool) {
	name, port, err := net.SplitHostPort(to)
	if err != nil {
		return to, "", false
	}
	return name, port, true
}

func ping(h *networktest.Host, to string, within time.Duration) bool {
	return h.Try(func() error {
		conn, err := net.Dial("ip4:icmp", to)
		if err != nil {
			return err
		}
		defer conn.Close()
		if _, err := conn.Write([]byte{8, 0, 0xf7, 0xff, 0, 0, 0, 0}); err != nil {
			return err
		}
		_ = conn.SetReadDeadline(time.Now().Add(within))
		_, err = conn.Read(make([]byte, 100))
		return err
	}) == nil
}

// TestEstablishedConnectionsSurvive checks that an established connection survives a rule update,
// even if the new rules would not allow it.
func TestEstablishedConnectionsSurvive(t *testing.T) {
	w := newTestbed(t)
	var ln net.Listener
	w.db.Do(func() (err error) {
		ln, err = net.Listen("tcp", ":80")
		return err
	})
	defer ln.Close()
	w.rule(layout.Rule{Allow: true, Peers: prefixes(webAddress + "/32"), Protocols: []byte{unix.IPPROTO_TCP}}, db)
	w.rule(layout.Rule{Anyone: true}, db)
	w.apply()
	var from net.Conn
	w.machine.Do(func() (err error) {
		from, err = net.Dial("tcp", dbAddress+":80")
		return err
	})
	defer from.Close()
	to, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer to.Close()
	w.network.Rules = w.network.Rules[1:]
	w.apply()
	for _, ends := range [][2]net.Conn{{from, to}, {to, from}} {
		_ = ends[1].SetReadDeadline(time.Now().Add(timeout))
		if _, err := ends[0].Write([]byte("x")); err != nil {
			t.Fatal(err)
		}
		if _, err := ends[1].Read(make([]byte, 1)); err != nil {
			t.Errorf("established connection was interrupted: %v", err)
		}
	}
	if w.try(t, "web db:80", blockedTimeout) {
		t.Error("a new connection was allowed")
	}
}

// udpEndpoint is a UDP socket on a host.
type udpEndpoint struct {
	net.PacketConn
	t *testing.T
}

func listenUDP(t *testing.T, h *networktest.Host, at string) udpEndpoint {
	var conn net.PacketConn
	h.Do(func() (err error) {
		conn, err = net.ListenPacket("udp", at)
		return err
	})
	t.Cleanup(func() { _ = conn.Close() })
	return udpEndpoint{conn, t}
}

// reach reports whether a datagram sent from this endpoint arrives at the given endpoint before the
// timeout.
func (l udpEndpoint) reach(to udpEndpoint, within time.Duration) bool {
	l.t.Helper()
	_, err := l.send(to, netip.MustParseAddrPort(to.LocalAddr().String()), within)
	return err == nil
}

// send sends a datagram to an address, and returns its source as the receiver sees it.
func (l udpEndpoint) send(receiver udpEndpoint, to netip.AddrPort, within time.Duration) (netip.AddrPort, error) {
	l.t.Helper()
	if _, err := l.WriteTo([]byte("x"), net.UDPAddrFromAddrPort(to)); err != nil {
		l.t.Fatal(err)
	}
	_ = receiver.SetReadDeadline(time.Now().Add(within))
	_, source, err := receiver.ReadFrom(make([]byte, 10))
	if err != nil {
		return netip.AddrPort{}, err
	}
	return netip.ParseAddrPort(source.String())
}

// TestUDPReplies checks that the recipient of a datagram may reply, even after a rule update.
func TestUDPReplies(t *testing.T) {
	w := newTestbed(t)
	for _, out := range []bool{false, true} {
		port := map[bool]string{false: ":1000", true: ":2000"}[out]
		asks, answers, other := listenUDP(t, w.db, dbAddress+port), listenUDP(t, w.machine, webAddress+port), listenUDP(t, w.machine, webAddress+port+"1")
		w.network.Rules = nil
		w.rule(layout.Rule{Anyone: true}, db) // db receives only replies
		if out {
			w.network.Rules = nil
			w.rule(layout.Rule{Anyone: true, Out: true}, web) // web may send only replies
		}
		w.apply()
		if answers.reach(asks, blockedTimeout) {
			t.Errorf("out=%v: an unsolicited datagram was delivered", out)
		}
		if !asks.reach(answers, timeout) {
			t.Fatalf("out=%v: the request was not delivered", out)
		}
		w.apply()
		if !answers.reach(asks, timeout) {
			t.Errorf("out=%v: the reply was not delivered", out)
		}
		if other.reach(asks, blockedTimeout) {
			t.Errorf("out=%v: a reply from another port was delivered", out)
		}
	}
}

// TestExternalSpoofing checks that an external host that spoofs a machine's address is not treated
// as that machine.
func TestExternalSpoofing(t *testing.T) {
	w := newTestbed(t)
	w.outside.Do(func() error {
		_, subnet, _ := net.ParseCIDR("10.7.0.0/24")
		if err := netlink.RouteAdd(&netlink.Route{Dst: subnet, Gw: net.ParseIP("192.0.2.1")}); err != nil {
			return err
		}
		return networktest.End{Name: "lo", Address: dbAddress + "/32"}.Up()
	})
	received, from, pretends := listenUDP(t, w.machine, webAddress+":1000"), listenUDP(t, w.outside, externalAddress+":1000"), listenUDP(t, w.outside, dbAddress+":1000")
	w.rule(layout.Rule{Allow: true, Peers: prefixes(dbAddress+"/32", externalAddress+"/32")}, web)
	w.apply()
	if !from.reach(received, timeout) {
		t.Fatal("an allowed peer was blocked")
	}
	if pretends.reach(received, blockedTimeout) {
		t.Error("an external host was treated as db")
	}
}

// TestFirewallOnBridgedNetwork checks that rules also apply on a bridged network, including to
// IPv6.
func TestFirewallOnBridgedNetwork(t *testing.T) {
	w := newTestbed(t)
	w.network.LAN, w.network.Subnets = w.network.Bridge(), nil
	for i, h := range []*networktest.Host{w.machine, w.db} {
		w.network.Members[i].Addresses = nil
		h.Do(func() error {
			l, err := netlink.LinkByName("eth0")
			if err != nil {
				return err
			}
			a := &net.IPNet{IP: net.ParseIP(fmt.Sprintf("fd00::%d", i+2)), Mask: net.CIDRMask(64, 128)}
			return netlink.AddrAdd(l, &netlink.Addr{IPNet: a, Flags: unix.IFA_F_NODAD})
		})
	}
	listen(t, w.db, ":80")
	listen(t, w.db, ":81")
	asks, answers := listenUDP(t, w.db, "[fd00::3]:1000"), listenUDP(t, w.machine, "[fd00::2]:1000")
	w.rule(layout.Rule{Allow: true, Peers: []netip.Prefix{netip.MustParsePrefix("fd00::/64")}, Protocols: []byte{unix.IPPROTO_TCP}, Ports: only(80)}, db)
	w.rule(layout.Rule{Anyone: true}, db)
	w.apply()
	if !reaches(t, w.machine, "", "[fd00::3]:80") {
		t.Error("an allowed port is unreachable")
	}
	if !blocked(t, w.machine, "", "[fd00::3]:81") || !blocked(t, w.machine, "", dbAddress+":80") {
		t.Error("a denied port is reachable")
	}
	if answers.reach(asks, blockedTimeout) || !asks.reach(answers, timeout) || !answers.reach(asks, timeout) {
		t.Error("want UDP to pass only in reply to a request")
	}
}

// TestManyRules checks that the kernel accepts a large cluster's rules in one batch.
func TestManyRules(t *testing.T) {
	w := newTestbed(t)
	var far []netip.Prefix
	for i := range 3000 {
		far = append(far, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 8, byte(i / 100), byte(2 * (i % 100))}), 32))
	}
	listen(t, w.db, ":80")
	for range 30 {
		w.rule(layout.Rule{Peers: far, Protocols: []byte{unix.IPPROTO_TCP, unix.IPPROTO_UDP}, Ports: only(80)}, db)
	}
	w.apply()
	if !w.try(t, "web db:80", timeout) {
		t.Error("a machine that matches no rule was denied")
	}
}
