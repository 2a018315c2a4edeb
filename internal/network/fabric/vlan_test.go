package fabric

import (
	"errors"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// TestVLANDevices checks that a VLAN's devices have the right VLAN ID and the parent's MTU.
func TestVLANDevices(t *testing.T) {
	parent := &netlink.LinkAttrs{Index: 7, Name: "enp129s0f0np0", MTU: 9000}
	phones := layout.Network{Name: "phones", Number: 5, LAN: parent.Name, VLAN: 20}
	bridge, tagged := vlanDevices(phones, parent)
	if bridge.Name != "argonb5" || bridge.MTU != 9000 || tagged.Name != "argonv5" || tagged.MTU != 9000 || tagged.ParentIndex != 7 || tagged.VlanId != 20 {
		t.Errorf("got devices %+v and %+v", bridge, tagged)
	}
	if names := devices([]layout.Network{phones, {LAN: "br0", Number: 6}}, "s"); len(names) != 2 || !names["argonb5"] || !names["argonv5"] {
		t.Errorf("got device names %v", names)
	}
	other := *parent
	other.Index = 8
	if _, again := vlanDevices(phones, &other); !sameVLAN(tagged, tagged) || sameVLAN(tagged, again) || sameVLAN(bridge, tagged) {
		t.Error("sameVLAN returned a wrong result")
	}
}

// TestVLAN checks that a host without VLAN support returns an error and leaves no devices behind.
func TestVLAN(t *testing.T) {
	s := newServer(t, "192.0.2.1")
	s.Do(func() error {
		a := netlink.NewLinkAttrs()
		a.Name = "br0"
		return netlink.LinkAdd(&netlink.Bridge{LinkAttrs: a})
	})
	phones := layout.Network{ID: "phones", Name: "phones", Number: 5, LAN: "br0", VLAN: 20}
	possible := networktest.NewHost(t).Try(tryVLAN)
	err := s.Try(func() error { return s.fabric.apply([]layout.Network{phones}, false) })
	if possible != nil && (!errors.Is(possible, errNoVLANs) || err == nil) || possible == nil && err != nil {
		t.Errorf("VLAN support check returned %v, but apply returned %v", possible, err)
	}
	s.apply()
	s.Do(func() error {
		for _, name := range []string{phones.Bridge(), phones.Tunnel()} {
			if _, err := netlink.LinkByName(name); err == nil {
				t.Errorf("device %s remains", name)
			}
		}
		return nil
	})
}
