package fabric

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/netdump"
)

// Route returns the source address and device that this host would use to reach an address, without
// sending anything. The device is empty if there is no route.
func Route(to netip.Addr) (source netip.Addr, device string, err error) {
	list, err := netlink.RouteGet(to.AsSlice())
	if errors.Is(err, unix.ENETUNREACH) || errors.Is(err, unix.EHOSTUNREACH) {
		return source, "", nil
	}
	if err != nil {
		return source, "", fmt.Errorf("look up route to %s: %w", to, err)
	}
	for _, r := range list {
		source, _ = netip.AddrFromSlice(r.Src)
		if l, err := netlink.LinkByIndex(r.LinkIndex); err == nil {
			device = l.Attrs().Name
		}
	}
	return source.Unmap(), device, nil
}

// maxHostRoutes limits the size of a server's record.
const maxHostRoutes = 512

// HostRoutes returns the private IPv4 subnets that this host has routes to in any routing table,
// except through Argon's own devices. Smaller subnets are widened to a /16, so that the list stays
// short and rarely changes.
func HostRoutes() ([]string, error) {
	links, err := netdump.Retry(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list network devices: %w", err)
	}
	own := map[int]bool{}
	for _, l := range links {
		own[l.Attrs().Index] = layout.IsOwnDevice(l.Attrs().Name)
	}
	subnets := map[string]bool{}
	err = netlink.RouteListFilteredIter(netlink.FAMILY_V4, &netlink.Route{Table: unix.RT_TABLE_UNSPEC},
		netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
			if r.Dst != nil && r.Dst.IP.IsPrivate() && r.Type == unix.RTN_UNICAST && !own[r.LinkIndex] {
				bits, _ := r.Dst.Mask.Size()
				subnets[netip.PrefixFrom(netip.AddrFrom4([4]byte(r.Dst.IP.To4())), min(bits, 16)).Masked().String()] = true
			}
			return len(subnets) < maxHostRoutes
		})
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	return slices.Sorted(maps.Keys(subnets)), nil
}

// LinkMTU returns the MTU of the device that has the given address, or 0 if it is unknown.
func LinkMTU(address netip.Addr) int {
	list, _ := netdump.Addresses(nil)
	for _, a := range list {
		if !a.IP.Equal(address.AsSlice()) {
			continue
		}
		if l, err := netlink.LinkByIndex(a.LinkIndex); err == nil {
			return l.Attrs().MTU
		}
	}
	return 0
}
