package fabric

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file configures the bridge ports of interfaces that have layout.Exceptions.

// setLearning sets whether a bridge port learns MAC addresses and receives unknown unicast frames.
func (k *kernel) setLearning(port netlink.Link, on bool) error {
	if err := errors.Join(k.handle.LinkSetLearning(port, on), k.handle.LinkSetFlood(port, on)); err != nil {
		return fmt.Errorf("configure MAC learning on %s: %w", port.Attrs().Name, err)
	}
	k.learning[port.Attrs().Index] = on
	return nil
}

// syncLearning enables learning on exactly those taps of an overlay that may use extra MAC addresses.
func (k *kernel) syncLearning(links map[string]netlink.Link, n layout.Network) error {
	for _, m := range n.LocalMembers() {
		tap := links[m.Tap]
		if tap == nil {
			continue
		}
		if on, known := k.learning[tap.Attrs().Index]; known && on == m.HasExtraMACs() {
			continue
		}
		if err := k.setLearning(tap, m.HasExtraMACs()); err != nil && !errors.Is(err, unix.ENODEV) { // ENODEV: the guest has exited
			return err
		}
	}
	return nil
}

// addTrunkVLANs adds trunk ports to their VLANs on a VLAN-aware host bridge. Other bridges forward all
// tagged frames. In both cases, package filter drops the VLANs that an interface may not use.
func (k *kernel) addTrunkVLANs(links map[string]netlink.Link, bridge netlink.Link, n layout.Network) error {
	b, ok := bridge.(*netlink.Bridge)
	if !ok || b.VlanFiltering == nil || !*b.VlanFiltering {
		return nil
	}
	for _, m := range n.LocalMembers() {
		for _, id := range m.TrunkVLANs() {
			// Adding the default VLAN as a tagged VLAN would cut off the port's untagged traffic.
			if links[m.Tap] == nil || b.VlanDefaultPVID != nil && uint32(*b.VlanDefaultPVID) == id {
				continue
			}
			const pvid, untagged, self, master = false, false, false, true
			if err := k.handle.BridgeVlanAdd(links[m.Tap], uint16(id), pvid, untagged, self, master); err != nil {
				return fmt.Errorf("add device %s of machine %s to VLAN %d: %w", m.Tap, m.Machine, id, err)
			}
		}
	}
	return nil
}
