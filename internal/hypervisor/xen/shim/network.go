package shim

import (
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xenstore"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xl"
)

// bridges connects the domain's NICs to the cluster's networks. Each NIC has a bridge in the shim's
// network namespace, which joins Xen's vif device to one end of a veth pair. The other end has the
// usual firewall and anti-spoofing rules, and is the domain's only path to dom0.
type bridges struct {
	// host operates on dom0's network namespace, where all of the devices are created.
	host *netlink.Handle
	// own is the shim's namespace. Its PID does not identify it, because a thread may enter dom0's.
	own netns.NsHandle
}

// portMAC is Xen's conventional address for bridge ports. A port with the guest's own address would
// receive the guest's frames.
var portMAC = net.HardwareAddr{0xfe, 0xff, 0xff, 0xff, 0xff, 0xff}

func bridgeName(slot int) string { return "bridge" + strconv.Itoa(slot) }

func openBridges(list []hypervisor.Network) (*bridges, error) {
	ns, err := netns.GetFromPid(1)
	if err != nil {
		return nil, fmt.Errorf("open the host's network namespace: %w", err)
	}
	defer ns.Close()
	b := &bridges{}
	if b.own, err = netns.Get(); err != nil {
		return nil, fmt.Errorf("open the shim's network namespace: %w", err)
	}
	if b.host, err = netlink.NewHandleAt(ns, unix.NETLINK_ROUTE); err != nil {
		return nil, fmt.Errorf("open the host's network namespace: %w", err)
	}
	// The bridges must not have addresses or send anything themselves.
	if err := os.WriteFile("/proc/sys/net/ipv6/conf/default/disable_ipv6", []byte("1"), 0); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	for _, n := range list {
		if err := b.add(n); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// add creates the bridge of a NIC.
func (b *bridges) add(n hypervisor.Network) error {
	bridge := &netlink.Bridge{LinkAttrs: netlink.NewLinkAttrs(), MulticastSnooping: new(bool)}
	bridge.Name, bridge.Flags = bridgeName(n.Slot), net.FlagUp
	if err := netlink.LinkAdd(bridge); err != nil {
		return fmt.Errorf("create the bridge of NIC %d: %w", n.Slot, err)
	}
	return b.take(n.End, n.Slot)
}

// remove deletes the bridge and the veth pair of a NIC, as far as they exist.
func (b *bridges) remove(n hypervisor.Network) {
	for _, name := range []string{n.End, bridgeName(n.Slot)} {
		if link, err := netlink.LinkByName(name); err == nil {
			_ = netlink.LinkDel(link) // The device disappears with the namespace at the latest.
		}
	}
}

// take moves a device from dom0's namespace into the bridge of a NIC.
func (b *bridges) take(name string, slot int) error {
	link, err := b.host.LinkByName(name)
	if err == nil {
		err = b.host.LinkSetNsFd(link, int(b.own))
	}
	if err == nil {
		err = addPort(name, slot)
	}
	if err != nil {
		return fmt.Errorf("connect device %s to NIC %d: %w", name, slot, err)
	}
	return nil
}

func addPort(name string, slot int) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	bridge, err := netlink.LinkByName(bridgeName(slot))
	if err != nil {
		return err
	}
	// The rules against spoofing are behind this bridge, so each forged address that it learned would take kernel memory.
	return errors.Join(netlink.LinkSetHardwareAddr(link, portMAC), netlink.LinkSetMaster(link, bridge),
		netlink.LinkSetLearning(link, false), netlink.LinkSetUp(link))
}

// connectNIC adds the devices that Xen has created for a NIC to its bridge, and tells netback to
// proceed.
func (s *shim) connectNIC(slot int) error {
	vif := fmt.Sprintf("vif%d.%d", s.id, slot)
	if err := s.bridges.take(vif, slot); err != nil {
		return err
	}
	// An HVM domain also has an emulated NIC, until its guest loads the PV driver.
	if err := addPort(vif+"-emu", slot); err != nil && !errors.As(err, new(netlink.LinkNotFoundError)) {
		return fmt.Errorf("connect emulated NIC %d: %w", slot, err)
	}
	return xenstore.Write(s.life, s.backendKey("vif", slot, "hotplug-status"), "connected")
}

// nicConnected reports whether the guest has a working driver for any NIC.
func (s *shim) nicConnected() bool {
	const connected = "4" // XenbusStateConnected
	return slices.ContainsFunc(s.config.Spec.Networks, func(n hypervisor.Network) bool {
		state, _ := xenstore.Read(s.life, s.backendKey("vif", n.Slot, "state"))
		return state == connected
	})
}

func (s *shim) nicIndex(slot int) int {
	return slices.IndexFunc(s.config.Spec.Networks, func(n hypervisor.Network) bool { return n.Slot == slot })
}

func (s *shim) addNetwork(n hypervisor.Network) error {
	if s.nicIndex(n.Slot) >= 0 {
		return fmt.Errorf("the domain already has a NIC in slot %d", n.Slot)
	}
	err := s.bridges.add(n)
	if err == nil {
		err = xl.Run(s.life, append([]string{"network-attach", s.id.String()}, xl.NIC(n)...)...)
	}
	if err != nil {
		s.bridges.remove(n)
		return err
	}
	s.config.Spec.Networks = append(s.config.Spec.Networks, n)
	return s.connectNIC(n.Slot)
}

func (s *shim) removeNetwork(slot int) error {
	spec, i := &s.config.Spec, s.nicIndex(slot)
	if i < 0 {
		return nil
	}
	if err := s.detach("network-detach", "vif", slot); err != nil {
		return err
	}
	s.bridges.remove(spec.Networks[i])
	spec.Networks = slices.Delete(spec.Networks, i, i+1)
	return nil
}
