package hostnic

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
)

// TestNICs checks that only wired uplinks count as NICs.
func TestNICs(t *testing.T) {
	device := func(index int, name string, master int) netlink.LinkAttrs {
		return netlink.LinkAttrs{Index: index, Name: name, MasterIndex: master, EncapType: "ether"}
	}
	own := netip.MustParseAddr("192.0.2.11")
	got := selectNICs([]netlink.Link{
		&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 1, Name: "lo", EncapType: "loopback"}},
		&netlink.Device{LinkAttrs: device(2, "eth0", 3)},
		&netlink.Bridge{LinkAttrs: device(3, "argonl7", 0)},
		&netlink.Bridge{LinkAttrs: device(4, "br0", 0)},
		&netlink.Device{LinkAttrs: device(5, "eth1", 4)},
		&netlink.Device{LinkAttrs: device(6, "eth2", 0)},
		&netlink.Veth{LinkAttrs: device(7, "veth0123", 0)},
		&netlink.Veth{LinkAttrs: device(8, "eth3", 0)},
		&netlink.Tuntap{LinkAttrs: device(9, "tap0", 0)},
		&netlink.Bond{LinkAttrs: device(10, "bond0", 0)},
	}, map[int][]netip.Addr{3: {own}, 8: {netip.MustParseAddr("192.0.2.9")}}, own)
	if text := fmt.Sprint(got); text != "[{eth0 true} {eth2 false} {eth3 false} {bond0 false}]" {
		t.Errorf("got NICs %s", text)
	}
}
