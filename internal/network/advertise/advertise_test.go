package advertise

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mdlayher/ndp"
	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

var shop = layout.Network{Name: "shop", Number: 1, Subnets: []netip.Prefix{netip.MustParsePrefix("10.7.0.0/24"), netip.MustParsePrefix("fd07::/64")}}

func TestAdvertisement(t *testing.T) {
	isolated := shop
	isolated.Isolated = true
	for _, n := range []layout.Network{shop, isolated} {
		a := advertisement(n, net.HardwareAddr{2, 0, 0, 0, 0, 1})
		if _, err := ndp.MarshalMessage(a); err != nil {
			t.Error(err)
		}
		if a.RouterLifetime == 0 != n.Isolated || !a.ManagedConfiguration {
			t.Errorf("isolated = %v: unexpected advertisement %+v", n.Isolated, a)
		}
	}
}

// TestStart checks that a machine's kernel learns the default route by solicitation, and does not
// autoconfigure an address.
func TestStart(t *testing.T) {
	server, machine := networktest.NewHost(t), networktest.NewHost(t)
	networktest.Connect(server, networktest.End{Name: shop.Bridge(), Address: "fe80::1/64"}, machine, networktest.End{Name: "eth0"})
	server.Do(func() error {
		s, err := Start(func() layout.Network { return shop })
		if err == nil {
			t.Cleanup(func() { _ = s.Close() })
		}
		return err
	})
	machine.Do(func() error {
		// The kernel sends a solicitation when an interface comes up.
		eth0, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		if err := netlink.LinkSetDown(eth0); err != nil {
			return err
		}
		if err := netlink.LinkSetUp(eth0); err != nil {
			return err
		}
		for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(20 * time.Millisecond) {
			routes, err := netlink.RouteList(eth0, netlink.FAMILY_V6)
			if err != nil {
				return err
			}
			if slices.ContainsFunc(routes, func(r netlink.Route) bool { return r.Gw.Equal(net.ParseIP("fe80::1")) }) {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("no default route was learned: %v", routes)
			}
		}
		list, err := netlink.AddrList(eth0, netlink.FAMILY_V6)
		for _, a := range list {
			if !a.IP.IsLinkLocalUnicast() {
				t.Errorf("the machine autoconfigured address %s", a.IP)
			}
		}
		return err
	})
}

// TestStartOnRecreatedBridge checks that Start works immediately on a bridge that was deleted and
// recreated with the same name.
func TestStartOnRecreatedBridge(t *testing.T) {
	server := networktest.NewHost(t)
	for range 3 {
		networktest.Connect(server, networktest.End{Name: shop.Bridge(), Address: "fe80::1/64"}, networktest.NewHost(t), networktest.End{Name: "eth0"})
		server.Do(func() error {
			s, err := Start(func() layout.Network { return shop })
			if err != nil {
				return err
			}
			l, err := netlink.LinkByName(shop.Bridge())
			if err == nil {
				err = netlink.LinkDel(l)
			}
			return errors.Join(err, s.Close())
		})
	}
}
