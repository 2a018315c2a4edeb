package fabric

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// TestBridgedNetwork checks that machines join the physical network behind a host bridge, and that
// the bridge itself is unchanged.
func TestBridgedNetwork(t *testing.T) {
	s, desk := newServer(t, "192.0.2.1"), &guest{networktest.NewHost(t), layout.Member{Machine: "desk", MAC: "52:54:00:00:00:09", Addresses: []netip.Addr{netip.MustParseAddr("10.7.0.9")}}}
	networktest.Connect(s.Host, networktest.End{Name: "eth1", MAC: "fa:00:00:00:00:01", MTU: 9000}, desk.Host, networktest.End{Name: "eth0", Address: "10.7.0.9/24"})
	s.Do(func() error {
		a := netlink.NewLinkAttrs()
		a.Name = "br0"
		if err := netlink.LinkAdd(&netlink.Bridge{LinkAttrs: a}); err != nil {
			return err
		}
		if err := (networktest.End{Name: "br0"}).Up(); err != nil {
			return err
		}
		port, err := netlink.LinkByName("eth1")
		if err != nil {
			return err
		}
		bridge, err := netlink.LinkByName("br0")
		if err != nil {
			return err
		}
		return netlink.LinkSetMaster(port, bridge)
	})
	web := newGuest(t, "web", "52:54:00:00:00:02", "10.7.0.2")
	web.start(s)
	member := web.Member
	member.Tap, member.Local, member.Addresses = layout.TapName("web", web.MAC), true, nil
	office := layout.Network{ID: "office", Name: "office", Number: 5, LAN: "br0", Members: []layout.Member{member}}
	before := bridgeOf(s)
	s.apply(office)
	if now := bridgeOf(s); now != before {
		t.Errorf("host bridge MAC address and MTU = %s after attaching a machine, want %s", now, before)
	}
	checkReachable(t, web, desk)
	checkReachable(t, desk, web)

	const linkLocal, forged = "\x01\x80\xc2\x00\x00\x0e", "\x02\x00\x00\x00\x00\x63"
	web.SendFrame(linkLocal + forged + "\x88\xcc")
	checkReachable(t, web, desk) // The frame has arrived by now.
	s.Do(func() error {
		learned, err := netlink.NeighList(0, unix.AF_BRIDGE)
		if slices.ContainsFunc(learned, func(n netlink.Neigh) bool { return string(n.HardwareAddr) == forged }) {
			t.Error("the bridge has learned a forged MAC address from a link-local frame")
		}
		return err
	})

	s.apply()
	s.Do(func() error {
		names, err := Bridges()
		if !slices.Equal(names, []string{"br0"}) {
			t.Errorf("Bridges() = %v, want [br0]", names)
		}
		return err
	})
	office.LAN = "br1"
	if err := s.Try(func() error { return s.fabric.apply([]layout.Network{office}, false) }); err == nil {
		t.Error("apply succeeded with a missing bridge")
	}
}

// bridgeOf returns the MAC address and MTU of a server's bridge.
func bridgeOf(s *server) (is string) {
	s.Do(func() error {
		l, err := netlink.LinkByName("br0")
		if err == nil {
			is = fmt.Sprint(l.Attrs().HardwareAddr, " ", l.Attrs().MTU)
		}
		return err
	})
	return is
}
