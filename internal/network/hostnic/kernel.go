package hostnic

import (
	"errors"
	"fmt"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/netdump"
	"github.com/argon-cluster/argon/internal/network/vip"
)

// This file executes the steps from plan.go.

// errNoNIC indicates that the host has no NIC with the given name.
var errNoNIC = errors.New("no such NIC")

// kernel performs the netlink operations for one NIC.
type kernel struct {
	handle *netlink.Handle
	nic    string
	bridge string
	// mark is the interface alias that identifies the bridge as created by Argon. A bridge with the
	// same name and a different alias belongs to someone else.
	mark string
}

// read returns the current state of the NIC and its bridge.
func (k kernel) read() (h Host, err error) {
	nic, err := k.handle.LinkByName(k.nic)
	if isGone(err) {
		return h, errNoNIC
	}
	if err != nil {
		return h, fmt.Errorf("look up device %s: %w", k.nic, err)
	}
	links := []netlink.Link{nic}
	switch bridge, err := k.handle.LinkByName(k.bridge); {
	case isGone(err):
	case err != nil:
		return h, fmt.Errorf("look up device %s: %w", k.bridge, err)
	case bridge.Type() != "bridge" || bridge.Attrs().Alias != k.mark:
		return h, fmt.Errorf("device %s exists and was not created by this server; remove it if it is unused", k.bridge)
	default:
		links = append(links, bridge)
		h.BridgeExists, h.Joined = true, nic.Attrs().MasterIndex == bridge.Attrs().Index
	}
	if master := nic.Attrs().MasterIndex; master != 0 && !h.Joined {
		return h, errors.New("NIC is a port of another device, such as a bridge or bond; specify that device instead")
	}
	for place, l := range links {
		if h.Configs[place], err = k.config(l); err != nil {
			return h, err
		}
	}
	return h, nil
}

func isGone(err error) bool { return errors.As(err, new(netlink.LinkNotFoundError)) }

func (k kernel) config(l netlink.Link) (c Config, err error) {
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		addresses, err := netdump.Retry(func() ([]netlink.Addr, error) { return k.handle.AddrList(l, family) })
		if err != nil {
			return c, fmt.Errorf("list the addresses of %s: %w", l.Attrs().Name, err)
		}
		for _, a := range addresses {
			if vip.Is(a) {
				continue // The console IP follows its subnet at the next renewal.
			}
			if a.Scope != unix.RT_SCOPE_LINK && a.Flags&unix.IFA_F_TEMPORARY == 0 || family == netlink.FAMILY_V4 {
				// each device has its own link-local and temporary addresses
				c.Addresses = append(c.Addresses, a)
			}
		}
		routes, err := netdump.Retry(func() ([]netlink.Route, error) {
			return k.handle.RouteListFiltered(family, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
		})
		if err != nil {
			return c, fmt.Errorf("list routes: %w", err)
		}
		for _, r := range routes {
			if slices.ContainsFunc(r.MultiPath, func(n *netlink.NexthopInfo) bool { return n.LinkIndex == l.Attrs().Index }) {
				return c, fmt.Errorf("cannot move the NIC's routes onto a bridge: the route for %s is a multipath route", r.Dst)
			}
			if r.LinkIndex == l.Attrs().Index && r.Table != unix.RT_TABLE_LOCAL && r.Protocol != unix.RTPROT_KERNEL {
				c.Routes = append(c.Routes, r)
			}
		}
	}
	return c, nil
}

// do executes one step. A step that is already in effect is not an error.
func (k kernel) do(s Step) error {
	nic, err := k.handle.LinkByName(k.nic)
	if err != nil {
		return fmt.Errorf("look up device %s: %w", k.nic, err)
	}
	if s.Verb == CreateBridge {
		return k.createBridge(nic)
	}
	bridge, err := k.handle.LinkByName(k.bridge)
	if err != nil {
		return fmt.Errorf("look up device %s: %w", k.bridge, err)
	}
	at := [...]netlink.Link{OnNIC: nic, OnBridge: bridge}[s.At]
	switch s.Verb {
	case JoinBridge:
		err = k.handle.LinkSetMaster(nic, bridge)
	case LeaveBridge:
		err = k.handle.LinkSetNoMaster(nic)
	case DeleteBridge:
		err = k.handle.LinkDel(bridge)
	case AddAddress:
		err = k.handle.AddrReplace(at, permanentAddr(s.Address))
	case RemoveAddress:
		if err = k.handle.AddrDel(at, &s.Address); errors.Is(err, syscall.EADDRNOTAVAIL) {
			err = nil // removed along with the subnet's primary address
		}
	case MoveRoute:
		r := s.Route
		r.LinkIndex, r.Flags = at.Attrs().Index, r.Flags&int(netlink.FLAG_ONLINK)
		err = k.handle.RouteReplace(&r)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", k.describe(s), err)
	}
	return nil
}

// permanentAddr returns a copy of an IP address without its expiry time, so that the address can be
// moved to another device. The DHCP client that leased the address does not know about the new
// device, and would not renew the address there.
func permanentAddr(a netlink.Addr) *netlink.Addr {
	b := &netlink.Addr{IPNet: a.IPNet, Peer: a.Peer, Broadcast: a.Broadcast, Scope: a.Scope}
	if a.IP.To4() == nil {
		b.Flags = unix.IFA_F_NODAD // the address is already in use
	}
	return b
}

func (k kernel) createBridge(nic netlink.Link) error {
	a, off := netlink.NewLinkAttrs(), false
	// Set the MAC address and MTU explicitly, or the bridge would take them from its ports.
	a.Name, a.MTU, a.HardwareAddr = k.bridge, nic.Attrs().MTU, nic.Attrs().HardwareAddr
	b := &netlink.Bridge{LinkAttrs: a, MulticastSnooping: &off}
	if err := k.handle.LinkAdd(b); err != nil {
		return fmt.Errorf("create bridge %s: %w", k.bridge, err)
	}
	err := k.handle.LinkSetAlias(b, k.mark)
	if err == nil {
		err = errors.Join(k.handle.LinkSetMTU(b, a.MTU), k.handle.LinkSetUp(b))
	}
	if err != nil {
		return errors.Join(fmt.Errorf("create bridge %s: %w", k.bridge, err), k.handle.LinkDel(b))
	}
	return nil
}

// describe describes a step other than CreateBridge for error messages.
func (k kernel) describe(s Step) string {
	at := [...]string{OnNIC: k.nic, OnBridge: k.bridge}[s.At]
	switch s.Verb {
	case JoinBridge:
		return fmt.Sprintf("add %s to bridge %s", k.nic, k.bridge)
	case LeaveBridge:
		return fmt.Sprintf("remove %s from bridge %s", k.nic, k.bridge)
	case DeleteBridge:
		return "delete bridge " + k.bridge
	case AddAddress:
		return fmt.Sprintf("add address %s to %s", s.Address.IPNet, at)
	case RemoveAddress:
		return fmt.Sprintf("remove address %s from %s", s.Address.IPNet, at)
	default:
		return fmt.Sprintf("move route to %s to device %s", s.Route.Dst, at)
	}
}
