package shim

import (
	"errors"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/networktest"
)

func TestBridgeDoesNotLearnAddresses(t *testing.T) {
	dom0 := networktest.NewHost(t)
	networktest.Connect(dom0, networktest.End{Name: "vif1.0"}, networktest.NewHost(t), networktest.End{Name: "eth0"})
	dom0.Do(func() error {
		bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: bridgeName(0)}}
		if err := errors.Join(netlink.LinkAdd(bridge), addPort("vif1.0", 0)); err != nil {
			return err
		}
		vif, err := netlink.LinkByName("vif1.0")
		if err != nil {
			return err
		}
		port, err := netlink.LinkGetProtinfo(vif)
		if port.Learning {
			t.Error("a guest can fill the bridge's forwarding table")
		}
		return err
	})
}
