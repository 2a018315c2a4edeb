package hostnic

import (
	"errors"
	"fmt"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// This file has the effects of plan.go.

// errNoCard: the host has no card of that name.
var errNoNIC = errors.New("there is no such card")

// kernel is that of this host, for one card.
type kernel struct {
	handle *netlink.Handle
	nic    string
	bridge string
	// mark is the alias of the bridge: another one of that name is somebody else's.
	mark string
}

func (k kernel) names() [2]string { return [...]string{OnNIC: k.nic, OnBridge: k.bridge} }

// read is what the host has now.
func (k kernel) read() (h Host, err error) {
	nic, err := k.handle.LinkByName(k.nic)
	if isGone(err) {
		return h, errNoNIC
	}
	if err != nil {
		return h, fmt.Errorf("look at %s: %w", k.nic, err)
	}
	links := []netlink.Link{nic}
	switch bridge, err := k.handle.LinkByName(k.bridge); {
	case isGone(err):
	case err != nil:
		return h, fmt.Errorf("look at %s: %w", k.bridge, err)
	case bridge.Type() != "bridge" || bridge.Attrs().Alias != k.mark:
		return h, fmt.Errorf("somebody else has made the device %s: remove it, if nobody needs it", k.bridge)
	default:
		links = append(links, bridge)
		h.Made, h.Joined = true, nic.Attrs().MasterIndex == bridge.Attrs().Index
	}
	if master := nic.Attrs().MasterIndex; master != 0 && !h.Joined {
		return h, errors.New("it is a part of another device: name that")
	}
	for place, l := range links {
		if h.Has[place], err = k.config(l); err != nil {
			return h, err
		}
	}
	return h, nil
}

func isGone(err error) bool {
	var none netlink.LinkNotFoundError
	return errors.As(err, &none)
}

func (k kernel) config(l netlink.Link) (c Config, err error) {
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		addresses, err := whole(func() ([]netlink.Addr, error) { return k.handle.AddrList(l, family) })
		if err != nil {
			return c, fmt.Errorf("list the addresses of %s: %w", l.Attrs().Name, err)
		}
		for _, a := range addresses {
			if a.Scope != unix.RT_SCOPE_LINK && a.Flags&unix.IFA_F_TEMPORARY == 0 || family == netlink.FAMILY_V4 { // each device has its own of these
				c.Addresses = append(c.Addresses, a)
			}
		}
		routes, err := whole(func() ([]netlink.Route, error) {
			return k.handle.RouteListFiltered(family, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
		})
		if err != nil {
			return c, fmt.Errorf("list the routes: %w", err)
		}
		for _, r := range routes {
			if slices.ContainsFunc(r.MultiPath, func(n *netlink.NexthopInfo) bool { return n.LinkIndex == l.Attrs().Index }) {
				return c, fmt.Errorf("the way to %s leads through several cards: that can't be moved", r.Dst)
			}
			if r.LinkIndex == l.Attrs().Index && r.Table != unix.RT_TABLE_LOCAL && r.Protocol != unix.RTPROT_KERNEL {
				c.Routes = append(c.Routes, r)
			}
		}
	}
	return c, nil
}

// whole asks again for a list that changed while it was read.
func whole[T any](list func() ([]T, error)) (all []T, err error) {
	for range 10 {
		if all, err = list(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return all, err
}

// do makes one change. What is so already is no error.
func (k kernel) do(s Step) error {
	nic, err := k.handle.LinkByName(k.nic)
	if err != nil {
		return fmt.Errorf("look at %s: %w", k.nic, err)
	}
	if s.Verb == Make {
		return k.make(nic)
	}
	bridge, err := k.handle.LinkByName(k.bridge)
	if err != nil {
		return fmt.Errorf("look at %s: %w", k.bridge, err)
	}
	at := [...]netlink.Link{OnNIC: nic, OnBridge: bridge}[s.At]
	switch s.Verb {
	case Join:
		err = k.handle.LinkSetMaster(nic, bridge)
	case Leave:
		err = k.handle.LinkSetNoMaster(nic)
	case Remove:
		err = k.handle.LinkDel(bridge)
	case Give:
		err = k.handle.AddrReplace(at, given(s.Address))
	case Take:
		if err = k.handle.AddrDel(at, &s.Address); errors.Is(err, syscall.EADDRNOTAVAIL) {
			err = nil // it went with the first of its subnet
		}
	case Lead:
		r := s.Route
		r.LinkIndex, r.Flags = at.Attrs().Index, r.Flags&int(netlink.FLAG_ONLINK)
		err = k.handle.RouteReplace(&r)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", k.tell(s), err)
	}
	return nil
}

// given is an address as another device is to have it: for good, as whoever gave it for a time
// does not know of that device.
func given(a netlink.Addr) *netlink.Addr {
	b := &netlink.Addr{IPNet: a.IPNet, Peer: a.Peer, Broadcast: a.Broadcast, Scope: a.Scope}
	if a.IP.To4() == nil {
		b.Flags = unix.IFA_F_NODAD // it is in use
	}
	return b
}

func (k kernel) make(nic netlink.Link) error {
	a, off := netlink.NewLinkAttrs(), false
	// Its own hardware address and MTU: a bridge that was given none takes those of its ports.
	a.Name, a.MTU, a.HardwareAddr = k.bridge, nic.Attrs().MTU, nic.Attrs().HardwareAddr
	b := &netlink.Bridge{LinkAttrs: a, MulticastSnooping: &off}
	if err := k.handle.LinkAdd(b); err != nil {
		return fmt.Errorf("make the bridge %s: %w", k.bridge, err)
	}
	err := k.handle.LinkSetAlias(b, k.mark)
	if err == nil {
		err = errors.Join(k.handle.LinkSetMTU(b, a.MTU), k.handle.LinkSetUp(b))
	}
	if err != nil {
		return errors.Join(fmt.Errorf("make the bridge %s: %w", k.bridge, err), k.handle.LinkDel(b))
	}
	return nil
}

// tell says what a step does, for who looks for what went wrong.
func (k kernel) tell(s Step) string {
	at := k.names()[s.At]
	switch s.Verb {
	case Make:
		return "make the bridge " + k.bridge
	case Join:
		return fmt.Sprintf("have %s join the bridge %s", k.nic, k.bridge)
	case Leave:
		return fmt.Sprintf("have %s leave the bridge %s", k.nic, k.bridge)
	case Remove:
		return "remove the bridge " + k.bridge
	case Give:
		return fmt.Sprintf("give %s the address %s", at, s.Address.IPNet)
	case Take:
		return fmt.Sprintf("take the address %s from %s", s.Address.IPNet, at)
	default:
		return fmt.Sprintf("lead the way to %s through %s", s.Route.Dst, at)
	}
}
