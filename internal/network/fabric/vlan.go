package fabric

import (
	"errors"
	"fmt"
	"os"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/host/nsenter"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file attaches machines to one VLAN (IEEE 802.1Q) of a physical network. Argon creates its
// own bridge, whose uplink is a VLAN device in place of a tunnel.

// vlan attaches a network's machines to a VLAN on a host device.
func (k *kernel) vlan(links map[string]netlink.Link, n layout.Network) error {
	parent, err := k.handle.LinkByName(n.LAN)
	if err != nil {
		return fmt.Errorf("no bridge or NIC named %s on this host", n.LAN)
	}
	bridge, tagged := vlanDevices(n, parent.Attrs())
	if links[n.Bridge()] == nil {
		if err := k.add(bridge, "network "+n.Name); err != nil {
			return fmt.Errorf("bridge %s: %w", n.Bridge(), err)
		}
		links[n.Bridge()] = bridge
		// The host must have no address in the VLAN. The write fails harmlessly on a kernel without
		// IPv6.
		_ = os.WriteFile("/proc/sys/net/ipv6/conf/"+n.Bridge()+"/disable_ipv6", []byte("1"), 0)
	}
	if l := links[n.Tunnel()]; l != nil && !sameVLAN(l, tagged) { // the parent device was recreated
		if err := k.handle.LinkDel(l); err != nil {
			return fmt.Errorf("device %s: %w", n.Tunnel(), err)
		}
		delete(links, n.Tunnel())
	}
	if links[n.Tunnel()] == nil {
		if err := k.add(tagged, fmt.Sprintf("network %s, VLAN %d of %s", n.Name, n.VLAN, n.LAN)); err != nil {
			return fmt.Errorf("device %s: %w", n.Tunnel(), err)
		}
		links[n.Tunnel()] = tagged
	}
	if err := k.handle.LinkSetMaster(links[n.Tunnel()], links[n.Bridge()]); err != nil {
		return fmt.Errorf("device %s: %w", n.Tunnel(), err)
	}
	return k.attachTaps(links, links[n.Bridge()], n, parent.Attrs().MTU, func(netlink.Link) error { return nil })
}

// vlanDevices returns the bridge and the VLAN device for a network on the given parent device.
func vlanDevices(n layout.Network, parent *netlink.LinkAttrs) (*netlink.Bridge, *netlink.Vlan) {
	bridge := &netlink.Bridge{LinkAttrs: attributes(n.Bridge(), n), MulticastSnooping: new(false)}
	bridge.MTU = parent.MTU
	tagged := &netlink.Vlan{LinkAttrs: attributes(n.Tunnel(), n), VlanId: int(n.VLAN), VlanProtocol: netlink.VLAN_PROTOCOL_8021Q}
	tagged.ParentIndex, tagged.MTU = parent.Index, parent.MTU
	return bridge, tagged
}

// sameVLAN reports whether l has the same VLAN ID and parent as wanted.
func sameVLAN(l netlink.Link, wanted *netlink.Vlan) bool {
	is, ok := l.(*netlink.Vlan)
	return ok && is.VlanId == wanted.VlanId && is.ParentIndex == wanted.ParentIndex
}

// errNoVLANs indicates that the 8021q kernel module is missing.
var errNoVLANs = errors.New("this host's kernel does not support VLANs (module 8021q)")

// CheckVLANSupport returns an error if this host cannot create VLAN devices.
func CheckVLANSupport() error {
	if os.Geteuid() != 0 {
		return errNotRoot
	}
	return nsenter.DoInNewNetwork(tryVLAN)
}

func tryVLAN() error {
	parent := &netlink.Bridge{LinkAttrs: attributes("trial", layout.Network{})}
	if err := netlink.LinkAdd(parent); err != nil {
		return fmt.Errorf("create bridge: %w", err)
	}
	_, tagged := vlanDevices(layout.Network{Number: 1, VLAN: 1}, parent.Attrs())
	if err := netlink.LinkAdd(tagged); err != nil {
		return fmt.Errorf("%w: %w", errNoVLANs, err)
	}
	return nil
}
