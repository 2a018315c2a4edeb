package fabric

import (
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// TestRoutedAddress checks that a floating IP can lie outside all of a server's subnets if routers
// forward its traffic to that server.
func TestRoutedAddress(t *testing.T) {
	o := newFloatingIPEnv(t)
	o.startOn(0)
	o.machine.Do(func() error {
		ln, err := net.Listen("tcp", ":7")
		if err == nil {
			t.Cleanup(func() { _ = ln.Close() })
			go networktest.ServeEcho(ln)
		}
		return err
	})
	n := o.servers[0].networks[0]
	n.FloatingIPs = slices.Clone(n.FloatingIPs)
	n.FloatingIPs[0].IP = netip.MustParseAddr("198.51.100.50")
	n.FloatingIPs[0].Router = layout.Router{IP: netip.MustParseAddr("10.91.0.254")}
	o.servers[0].apply(n)
	o.client.Do(func() error {
		return netlink.RouteAdd(&netlink.Route{Dst: &net.IPNet{IP: net.IP{198, 51, 100, 50}, Mask: net.CIDRMask(32, 32)}, Gw: net.IP{10, 91, 0, 1}})
	})
	conn, err := dial(o.client, "tcp", "198.51.100.50:7", 10*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, err = conn.Write([]byte("?"))
	_ = conn.SetDeadline(time.Now().Add(10 * time.Second))
	if _, failed := io.ReadFull(conn, make([]byte, 1)); err != nil || failed != nil {
		t.Errorf("%v, %v", err, failed)
	}
}

// TestHop checks that the next hop is a bridge address of the floating IP's family, in the router's
// subnet if possible.
func TestHop(t *testing.T) {
	h, others := networktest.NewHost(t), networktest.NewHost(t)
	networktest.Connect(h, networktest.End{Name: "br0", Address: "198.51.100.1/24"}, others, networktest.End{Name: "a"})
	for _, more := range []string{"192.0.2.1/24", "2001:db8::1/64"} {
		h.Do(networktest.End{Name: "br0", Address: more}.Up)
	}
	for _, tt := range []struct{ ip, router, want string }{
		{"203.0.113.7", "192.0.2.254", "192.0.2.1"},
		{"203.0.113.7", "10.9.9.9", "198.51.100.1"},
		{"2001:db8:7::7", "192.0.2.254", "2001:db8::1"},
		{"203.0.113.7", "2001:db8::254", "198.51.100.1"},
	} {
		h.Do(func() error {
			got := Hop(layout.FloatingIP{Bridge: "br0", IP: netip.MustParseAddr(tt.ip), Router: layout.Router{IP: netip.MustParseAddr(tt.router)}})
			if got.String() != tt.want {
				t.Errorf("router %s: next hop for %s = %s, want %s", tt.router, tt.ip, got, tt.want)
			}
			return nil
		})
	}
	h.Do(func() error {
		if got := Hop(layout.FloatingIP{Bridge: "none", IP: netip.MustParseAddr("203.0.113.7")}); got.IsValid() {
			t.Errorf("Hop with a missing bridge = %s, want none", got)
		}
		return nil
	})
}
