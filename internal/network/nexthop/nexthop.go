// Package nexthop keeps the host's next hops in the kernel's neighbour (ARP and NDP) table. It does not decide which
// destinations matter; see agent/network.
//
// All network namespaces share that table, and none has a limit of its own. A workload can therefore fill it
// (RFC 6583). The kernel then evicts the host's idle entries, and drops every packet that needs a new one.
package nexthop

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/netdump"
)

// loopbackIndex is the interface index of the loopback device in every network namespace.
const loopbackIndex = 1

// hop is the key of a neighbour entry.
type hop struct {
	link int
	ip   netip.Addr
}

// Pins is a set of neighbour entries that are exempt from the table's limit and from garbage collection. The kernel still
// resolves their link-layer addresses as usual. The zero value is empty. It is not safe for concurrent use.
type Pins struct{ hops map[hop]bool }

// Set pins the next hops of the destinations, even while the table is full, and deletes the entries that only the previous
// call wanted. It skips destinations without a route. The kernel deletes an entry when its device loses its carrier, so
// call Set periodically. It needs CAP_NET_ADMIN and Linux 5.15.
func (p *Pins) Set(destinations []netip.Addr) error {
	entries, err := netdump.Retry(func() ([]netlink.Neigh, error) { return netlink.NeighList(0, netlink.FAMILY_ALL) })
	if err != nil {
		return fmt.Errorf("list neighbour entries: %w", err)
	}
	wanted := map[hop]bool{}
	for _, destination := range destinations {
		for _, h := range hopsTo(destination.Unmap()) {
			wanted[h] = true
		}
	}
	var errs []error
	missing := maps.Clone(wanted)
	for _, e := range entries {
		switch h := (hop{e.LinkIndex, addr(e.IP)}); {
		case e.State&netlink.NUD_PERMANENT != 0: // Pinning would make the operator's entry dynamic.
			delete(missing, h)
		case e.Flags&netlink.NTF_EXT_LEARNED == 0:
		case wanted[h]:
			delete(missing, h)
		case p.hops[h]:
			errs = append(errs, unpin(h))
		}
	}
	for h := range missing {
		errs = append(errs, pin(h))
	}
	p.hops = wanted
	return errors.Join(errs...)
}

// hopsTo returns the next hops of all paths to a destination.
func hopsTo(destination netip.Addr) (hops []hop) {
	// An error means that no route matches, or that the route rejects the destination.
	routes, _ := netlink.RouteGetWithOptions(destination.AsSlice(), &netlink.RouteGetOptions{FIBMatch: true})
	for _, r := range routes {
		switch {
		case r.Type == unix.RTN_LOCAL:
			hops = append(hops, hop{loopbackIndex, destination})
		case len(r.MultiPath) == 0:
			hops = append(hops, hop{r.LinkIndex, gatewayOr(destination, r.Gw, r.Via)})
		}
		for _, path := range r.MultiPath {
			hops = append(hops, hop{path.LinkIndex, gatewayOr(destination, path.Gw, path.Via)})
		}
	}
	return hops
}

// gatewayOr returns a path's gateway, or the destination if it is on the link. An IPv4 route names an IPv6 gateway in via.
func gatewayOr(destination netip.Addr, gateway net.IP, via netlink.Destination) netip.Addr {
	if v, ok := via.(*netlink.Via); ok {
		return addr(v.Addr)
	}
	if gateway != nil {
		return addr(gateway)
	}
	return destination
}

func pin(h hop) error {
	// NTF_USE keeps the entry's state and address. Without it, the request would overwrite both.
	entry := &netlink.Neigh{LinkIndex: h.link, IP: h.ip.AsSlice(), Flags: netlink.NTF_USE | netlink.NTF_EXT_LEARNED}
	if err := netlink.NeighSet(entry); err != nil {
		return fmt.Errorf("pin the neighbour entry of %s: %w", h.ip, err)
	}
	return nil
}

func unpin(h hop) error {
	if err := netlink.NeighDel(&netlink.Neigh{LinkIndex: h.link, IP: h.ip.AsSlice()}); err != nil {
		return fmt.Errorf("delete the neighbour entry of %s: %w", h.ip, err)
	}
	return nil
}

func addr(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip) // An invalid address matches no hop.
	return a.Unmap()
}
