package fabric

import (
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/mdlayher/ndp"
	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

var subnet6 = netip.MustParsePrefix("fd07::/64")

// TestIPv6AcrossServers checks that IPv6-only machines on IPv6-only servers reach each other,
// including after a migration. The gateway has the same addresses on both servers.
func TestIPv6AcrossServers(t *testing.T) {
	const at1, at2 = "2001:db8::1", "2001:db8::2"
	s1, s2 := newServer(t, at1), newServer(t, at2)
	networktest.Connect(s1.Host, networktest.End{Name: "eth0", Address: at1 + "/64"}, s2.Host, networktest.End{Name: "eth0", Address: at2 + "/64"})
	web, db := newGuest(t, "web", "52:54:00:00:00:02", "fd07::2"), newGuest(t, "db", "52:54:00:00:00:03", "fd07::3")
	web.start(s1)
	db.start(s2)
	where := map[*guest]string{web: at1, db: at2}
	apply := func() {
		for at, s := range map[string]*server{at1: s1, at2: s2} {
			n := viewFrom(at, where)
			n.Subnets = []netip.Prefix{subnet6}
			s.apply(n)
		}
	}
	apply()
	apply() // must be idempotent
	checkReachable(t, web, db)
	for _, s := range []*server{s1, s2} {
		s.Do(func() error {
			l, err := netlink.LinkByName(viewFrom(at1, where).Bridge())
			if err != nil {
				return err
			}
			list, err := netlink.AddrList(l, netlink.FAMILY_V6)
			var has []string
			for _, a := range list {
				has = append(has, a.IPNet.String())
			}
			slices.Sort(has)
			if !slices.Equal(has, []string{"fd07::1/64", "fe80::1/64"}) {
				t.Errorf("got gateway addresses %v", has)
			}
			return err
		})
	}
	db.stop()
	db.start(s1)
	where[db] = at1
	apply()
	checkReachable(t, web, db)
}

// TestKeepsAdvertisedDefaultRoute checks that a server does not lose its default route when it
// becomes a network's gateway, if it learned that route from router advertisements.
func TestKeepsAdvertisedDefaultRoute(t *testing.T) {
	s, router := newServer(t, "2001:db8::1"), networktest.NewHost(t)
	networktest.Connect(s.Host, networktest.End{Name: "eth0", Address: "2001:db8::1/64"}, router, networktest.End{Name: "eth0", Address: "fe80::9/64"})
	networktest.Connect(s.Host, networktest.End{Name: "eth1"}, router, networktest.End{Name: "eth1"})
	listens := func(device string) string { return filepath.Join(devices6, device, "accept_ra") }
	s.Do(func() error { return os.WriteFile(listens("eth1"), []byte("0"), 0) })
	advertise := func() {
		_ = router.Try(func() error { // the link may take a moment to come up
			eth0, err := net.InterfaceByName("eth0")
			if err != nil {
				return err
			}
			conn, _, err := ndp.Listen(eth0, "fe80::9")
			if err != nil {
				return err
			}
			defer conn.Close()
			return conn.WriteTo(&ndp.RouterAdvertisement{RouterLifetime: time.Hour}, nil, netip.MustParseAddr("ff02::1"))
		})
	}
	hasDefaultRoute := func() (found bool) {
		s.Do(func() error {
			list, err := netlink.RouteList(nil, netlink.FAMILY_V6)
			found = slices.ContainsFunc(list, func(r netlink.Route) bool { return r.Gw.Equal(net.ParseIP("fe80::9")) })
			return err
		})
		return found
	}
	until(t, "the host has a default route", func() bool { advertise(); return hasDefaultRoute() })
	s.apply(layout.Network{ID: "n", Name: "shop", Number: 1, Subnets: []netip.Prefix{subnet6}})
	if !hasDefaultRoute() {
		t.Error("the host lost its default route")
	}
	s.Do(func() error {
		if readSysctl(forward6) != "1" || readSysctl(listens("eth0")) != "2" || readSysctl(listens("eth1")) != "0" {
			t.Errorf("forwarding = %s, accept_ra = %s on eth0 and %s on eth1; want 1, 2 and 0", readSysctl(forward6), readSysctl(listens("eth0")), readSysctl(listens("eth1")))
		}
		return nil
	})
}
