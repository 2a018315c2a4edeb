package dns

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

var shop = layout.Network{
	Name: "shop", Subnets: []netip.Prefix{netip.MustParsePrefix("10.7.0.0/24"), netip.MustParsePrefix("fd07::/64")},
	Members: []layout.Member{
		{Machine: "web", Addresses: []netip.Addr{netip.MustParseAddr("10.7.0.2"), netip.MustParseAddr("fd07::2")}},
		{Machine: "db", Addresses: []netip.Addr{netip.MustParseAddr("10.7.0.3")}},
		{Machine: "app-1", App: "app", Local: true, Addresses: []netip.Addr{netip.MustParseAddr("10.7.0.4")}},
		{Machine: "app-2", App: "app", Addresses: []netip.Addr{netip.MustParseAddr("10.7.0.5")}},
		{Machine: "app-4", App: "app", Local: true, Withdrawn: true, Addresses: []netip.Addr{netip.MustParseAddr("10.7.0.40")}},
		{Machine: "app-3", App: "app", Endpoint: netip.MustParseAddr("192.0.2.2"), Addresses: []netip.Addr{netip.MustParseAddr("10.7.0.6")}},
	},
}

func TestAnswer(t *testing.T) {
	isolated := shop
	isolated.Isolated = true
	for _, tc := range []struct {
		in   layout.Network
		name string
		kind uint16
		want string // the answers or the response code; empty if forwarded
	}{
		{shop, "web.shop.argon.", dns.TypeA, "10.7.0.2"},
		{shop, "Web.", dns.TypeA, "10.7.0.2"},
		{shop, "web.", dns.TypeAAAA, "fd07::2"},
		{shop, "db.", dns.TypeAAAA, "NOERROR"},
		{shop, "app-2.shop.argon.", dns.TypeA, "10.7.0.5"},
		{shop, "app.", dns.TypeA, "10.7.0.4 10.7.0.6"},
		{shop, "shop.argon.", dns.TypeA, "NOERROR"},
		{shop, "none.", dns.TypeA, "NXDOMAIN"},
		{shop, "web.lab.argon.", dns.TypeA, "NXDOMAIN"},
		{shop, "x.web.shop.argon.", dns.TypeA, "NXDOMAIN"},
		{shop, "3.0.7.10.in-addr.arpa.", dns.TypePTR, "db.shop.argon."},
		{shop, "9.0.7.10.in-addr.arpa.", dns.TypePTR, "NXDOMAIN"},
		{shop, "1.2.0.192.in-addr.arpa.", dns.TypePTR, ""},
		{shop, reverse("fd07::2"), dns.TypePTR, "web.shop.argon."},
		{shop, reverse("fd07::9"), dns.TypePTR, "NXDOMAIN"},
		{shop, reverse("2001:db8::1"), dns.TypePTR, ""},
		{shop, "2.0.0.0.0.d.f.ip6.arpa.", dns.TypePTR, ""},
		{shop, "example.org.", dns.TypeA, ""},
		{shop, "example.org.", dns.TypeAXFR, "REFUSED"},
		{isolated, "web.", dns.TypeA, "10.7.0.2"},
		{isolated, "example.org.", dns.TypeA, "REFUSED"},
	} {
		reply, got := answer(scope{tc.in}, new(dns.Msg).SetQuestion(tc.name, tc.kind)), ""
		if reply != nil {
			got = dns.RcodeToString[reply.Rcode]
			for _, r := range reply.Answer {
				got = strings.TrimSpace(strings.TrimPrefix(got, "NOERROR") + " " + dns.Field(r, 1))
			}
		}
		if got != tc.want {
			t.Errorf("%s %s: %q, want %q", tc.name, dns.TypeToString[tc.kind], got, tc.want)
		}
	}
}

func reverse(address string) string {
	name, _ := dns.ReverseAddr(address)
	return name
}

// TestStart sends real queries over UDP and TCP. Hosts outside the network get no reply.
func TestStart(t *testing.T) {
	server, machine, outside := networktest.NewHost(t), networktest.NewHost(t), networktest.NewHost(t)
	network := shop
	networktest.Connect(server, networktest.End{Name: network.Bridge(), Address: "10.7.0.1/24"}, machine, networktest.End{Name: "eth0", Address: "10.7.0.2/24"})
	networktest.Connect(server, networktest.End{Name: "eth0", Address: "192.0.2.1/24"}, outside, networktest.End{Name: "eth0", Address: "192.0.2.2/24"})
	outside.Do(func() error {
		_, subnet, _ := net.ParseCIDR("10.7.0.0/24")
		return netlink.RouteAdd(&netlink.Route{Dst: subnet, Gw: net.ParseIP("192.0.2.1")})
	})
	server.Do(func() error { return networktest.End{Name: network.Bridge(), Address: "fd07::1/64"}.Up() })
	machine.Do(func() error { return networktest.End{Name: "eth0", Address: "fd07::2/64"}.Up() })
	var s io.Closer
	server.Do(func() (err error) {
		s, err = Start(func() layout.Network { return network }, noNetworks)
		return err
	})
	ask := func(from *networktest.Host, protocol, at string, timeout time.Duration) error {
		return from.Try(func() error {
			conn, err := net.Dial(protocol, at+":53")
			if err != nil {
				return err
			}
			defer conn.Close()
			reply, _, err := (&dns.Client{Net: protocol, Timeout: timeout}).ExchangeWithConn(new(dns.Msg).SetQuestion("db.", dns.TypeA), &dns.Conn{Conn: conn})
			if err == nil && len(reply.Answer) != 1 {
				err = fmt.Errorf("unexpected reply %v", reply)
			}
			return err
		})
	}
	for _, protocol := range []string{"udp", "tcp"} {
		for _, at := range []string{"10.7.0.1", "[fd07::1]"} {
			if err := ask(machine, protocol, at, 20*time.Second); err != nil {
				t.Errorf("query %s over %s: %v", at, protocol, err)
			}
		}
		if ask(outside, protocol, "10.7.0.1", time.Second) == nil {
			t.Errorf("a host outside the network got a reply over %s", protocol)
		}
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}

// TestBounds checks that open connections are limited, and that a pending query does not block
// shutdown.
func TestBounds(t *testing.T) {
	server, machine := networktest.NewHost(t), networktest.NewHost(t)
	networktest.Connect(server, networktest.End{Name: shop.Bridge(), Address: "10.7.0.1/24"}, machine, networktest.End{Name: "eth0", Address: "10.7.0.2/24"})
	var s io.Closer
	var slow atomic.Bool
	shop := shop
	shop.Subnets = shop.Subnets[:1]
	asked, released := make(chan struct{}, 1), make(chan struct{})
	defer close(released)
	server.Do(func() (err error) {
		s, err = Start(func() layout.Network {
			if slow.Load() {
				asked <- struct{}{}
				<-released
			}
			return shop
		}, noNetworks)
		return err
	})
	dial := func(protocol string) *dns.Conn {
		var conn net.Conn
		machine.Do(func() (err error) {
			conn, err = net.Dial(protocol, "10.7.0.1:53")
			return err
		})
		t.Cleanup(func() { _ = conn.Close() })
		return &dns.Conn{Conn: conn}
	}
	question := new(dns.Msg).SetQuestion("db.", dns.TypeA)
	for range maxStreams {
		dial("tcp")
	}
	client := &dns.Client{Net: "tcp", Timeout: time.Second / 2}
	if _, _, err := client.ExchangeWithConn(question, dial("tcp")); err == nil {
		t.Errorf("more than %d connections are served at once", maxStreams)
	}

	slow.Store(true)
	if err := dial("udp").WriteMsg(question); err != nil {
		t.Fatal(err)
	}
	<-asked
	ended := make(chan error)
	go func() { ended <- s.Close() }()
	select {
	case err := <-ended:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(10 * time.Second):
		t.Error("a pending query blocked Close")
	}
}

func noNetworks() []layout.Network { return nil }
