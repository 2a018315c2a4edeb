package containerdriver

import (
	"errors"
	"fmt"
	"net"
	"strconv"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// attachNIC moves one end of a veth pair into a container as eth0, eth1 and so on. It applies the
// configuration that a machine would get by DHCP.
func attachNIC(pid int, n hypervisor.Network) error {
	end, err := netlink.LinkByName(n.End)
	if err == nil {
		err = netlink.LinkSetNsPid(end, pid)
	}
	if err != nil {
		return fmt.Errorf("move network interface into container: %w", err)
	}
	if err := configureNIC(pid, n); err != nil {
		return fmt.Errorf("configure container network interface: %w", err)
	}
	return nil
}

// configureNIC configures the interface without entering the container's network namespace. If this
// process's main thread entered the namespace, the thread could stay there. The namespace would
// then outlive its container.
func configureNIC(pid int, n hypervisor.Network) error {
	ns, err := netns.GetFromPid(pid)
	if err != nil {
		return err
	}
	defer ns.Close()
	inside, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer inside.Close()
	l, err := inside.LinkByName(n.End)
	if err != nil {
		return err
	}
	err = inside.LinkSetName(l, "eth"+strconv.Itoa(n.Slot))
	if n.MTU > 0 {
		err = errors.Join(err, inside.LinkSetMTU(l, n.MTU))
	}
	for _, p := range n.Addresses {
		a := &netlink.Addr{IPNet: &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}}
		if p.Addr().Is6() {
			a.Flags = unix.IFA_F_NODAD // the address is unique, and is needed immediately
		}
		err = errors.Join(err, inside.AddrAdd(l, a))
	}
	if err = errors.Join(err, inside.LinkSetUp(l)); err != nil || n.Slot > 0 {
		return err
	}
	for _, g := range n.Gateways {
		err = errors.Join(err, inside.RouteAdd(&netlink.Route{LinkIndex: l.Attrs().Index, Gw: g.AsSlice()}))
	}
	return err
}
