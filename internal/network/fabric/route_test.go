package fabric

import (
	"net"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/networktest"
)

// TestRoute checks that a host with two links uses the source address of the link on the route.
func TestRoute(t *testing.T) {
	h, others := networktest.NewHost(t), networktest.NewHost(t)
	networktest.Connect(h, networktest.End{Name: "eth0", Address: "192.0.2.1/24"}, others, networktest.End{Name: "a"})
	networktest.Connect(h, networktest.End{Name: "eth1", Address: "198.51.100.1/24"}, others, networktest.End{Name: "b"})
	h.Do(func() error {
		return netlink.RouteAdd(&netlink.Route{
			Dst: &net.IPNet{IP: net.IPv4(203, 0, 113, 0), Mask: net.CIDRMask(24, 32)}, Gw: net.IPv4(198, 51, 100, 9),
		})
	})
	for to, want := range map[string]string{
		"192.0.2.7": "192.0.2.1 eth0", "198.51.100.7": "198.51.100.1 eth1", "203.0.113.7": "198.51.100.1 eth1",
		"192.0.2.1": "192.0.2.1 lo", "10.9.9.9": "invalid IP ",
	} {
		h.Do(func() error {
			source, device, err := Route(netip.MustParseAddr(to))
			if got := source.String() + " " + device; got != want {
				t.Errorf("Route(%s) = %s, want %s", to, got, want)
			}
			return err
		})
	}
}
