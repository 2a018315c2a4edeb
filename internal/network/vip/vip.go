// Package vip manages a virtual IP: an address that moves between the hosts of a subnet. The
// address has a lifetime, so the kernel removes it if its owner dies or hangs.
package vip

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/network/netdump"
)

// Is reports whether an address has the form that Assign gives it: a deprecated host address with a
// limited lifetime.
func Is(a netlink.Addr) bool {
	ones, size := a.Mask.Size()
	return ones == size && a.Flags&(unix.IFA_F_DEPRECATED|unix.IFA_F_PERMANENT) == unix.IFA_F_DEPRECATED
}

// Assign adds ip to the device that is in its subnet, or renews its lifetime. The lifetime is
// rounded down to whole seconds, and is at least one second. Assign returns the device's name, and
// whether the address is new there. The host never selects the address as a source.
func Assign(ip netip.Addr, lifetime time.Duration) (device string, added bool, err error) {
	list, err := addresses()
	if err != nil {
		return "", false, err
	}
	index := onLink(list, ip)
	if index == 0 {
		return "", false, fmt.Errorf("no device is in the subnet of %s", ip)
	}
	added = true
	for _, a := range list {
		if a.IP.Equal(ip.AsSlice()) {
			if !Is(a) {
				return "", false, fmt.Errorf("%s is one of the host's own addresses", ip)
			}
			added = added && a.LinkIndex != index
		}
	}
	link, err := netlink.LinkByIndex(index)
	if err == nil {
		err = netlink.AddrReplace(link, expiring(ip, lifetime))
	}
	if err != nil {
		return "", false, fmt.Errorf("add address %s: %w", ip, err)
	}
	return link.Attrs().Name, added, nil
}

// expiring returns the netlink form of a virtual IP. Source address selection skips an IPv4 address
// because of its scope, and an IPv6 address because its preferred lifetime is zero.
func expiring(ip netip.Addr, lifetime time.Duration) *netlink.Addr {
	a := &netlink.Addr{IPNet: netlink.NewIPNet(ip.AsSlice()), Scope: unix.RT_SCOPE_HOST, ValidLft: max(1, int(lifetime/time.Second))}
	if ip.Is6() {
		a.Flags = unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE
	}
	return a
}

// Remove undoes Assign. It does nothing if the address has expired.
func Remove(ip netip.Addr) error {
	list, err := addresses()
	if err != nil {
		return err
	}
	for _, a := range list {
		if !Is(a) || !a.IP.Equal(ip.AsSlice()) {
			continue
		}
		link := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: a.LinkIndex}}
		if err := netlink.AddrDel(link, &netlink.Addr{IPNet: a.IPNet}); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
			return fmt.Errorf("remove address %s: %w", ip, err)
		}
	}
	return nil
}

// InUse waits up to probePolls times probeInterval for an answer.
const probePolls, probeInterval = 10, 50 * time.Millisecond

// InUse reports whether another host answers ARP or NDP requests for ip. It reports false if this
// host cannot find out, because it is in another subnet or lacks CAP_NET_ADMIN.
func InUse(ctx context.Context, ip netip.Addr) bool {
	list, _ := addresses() // An empty list has no matching subnet.
	entry := &netlink.Neigh{LinkIndex: onLink(list, ip), IP: ip.AsSlice()}
	if entry.LinkIndex == 0 || ip.IsLoopback() {
		return false
	}
	if hasState(entry, netlink.NUD_PERMANENT) {
		return true
	}
	_ = netlink.NeighDel(entry)   // Discard a cached answer, if there is one.
	entry.Flags = netlink.NTF_USE // makes the kernel resolve the address
	if netlink.NeighSet(entry) != nil {
		return false
	}
	for i := 0; i < probePolls && backoff.Sleep(ctx, probeInterval) == nil; i++ {
		if hasState(entry, netlink.NUD_REACHABLE) {
			return true
		}
	}
	return false
}

// hasState reports whether the kernel's neighbour table has the entry in the given state.
func hasState(entry *netlink.Neigh, state int) bool {
	list, _ := netlink.NeighList(entry.LinkIndex, netlink.FAMILY_ALL) // A partial list is still useful.
	return slices.ContainsFunc(list, func(n netlink.Neigh) bool { return n.IP.Equal(entry.IP) && n.State == state })
}

// onLink returns the index of the device with the smallest subnet that contains ip, or 0.
func onLink(list []netlink.Addr, ip netip.Addr) (index int) {
	longest := -1
	for _, a := range list {
		if ones, _ := a.Mask.Size(); ones > longest && !Is(a) && a.Contains(ip.AsSlice()) {
			index, longest = a.LinkIndex, ones
		}
	}
	return index
}

func addresses() ([]netlink.Addr, error) {
	list, err := netdump.Addresses(nil)
	if err != nil {
		return nil, fmt.Errorf("list host addresses: %w", err)
	}
	return list, nil
}
