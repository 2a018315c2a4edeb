package fabric

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/netdump"
	"github.com/argon-cluster/argon/internal/network/vip"
)

// This file makes the host answer ARP and NDP requests for the floating IPs of its machines.
//
// Linux answers ARP for an address on any of its devices. A floating IP is therefore assigned to
// its machine's tap device, so that the address disappears with the guest, no matter how the guest
// is stopped. IPv6 also needs a proxy NDP entry on the bridge; see floatingip6.go.

// announcements is the number of times that a newly acquired floating IP is announced to the LAN.
// The announcement is repeated because a neighbour that missed it would keep sending to the old
// server for a while.
const announcements = 3

// tapAddress is a floating IP on a guest's tap device.
type tapAddress struct {
	device int
	ip     netip.Addr
}

// epochLabel precedes the guest's epoch in the alias of the guest's device.
const epochLabel = ", epoch "

// label records a device's guest in the device's alias, which outlives the daemon.
func (k *kernel) label(device string, g Guest) error {
	l, err := k.handle.LinkByName(device)
	if err != nil {
		return err
	}
	return k.handle.LinkSetAlias(l, "machine "+g.Name+epochLabel+strconv.FormatUint(g.Epoch, 10))
}

// guestDevice returns the device that may have a floating IP, or nil if the guest of the current
// assignment has not been created yet. A guest is created only after its volumes are sealed, and
// until then the machine's previous server may still answer for the address. A leftover device of
// another epoch, such as the target of an aborted migration, therefore does not count. Devices that
// an earlier version created have no epoch.
func guestDevice(taps map[string]netlink.Link, a layout.FloatingIP) netlink.Link {
	tap := taps[a.Tap]
	if tap == nil {
		return nil
	}
	if _, epoch, labeled := strings.Cut(tap.Attrs().Alias, epochLabel); labeled && epoch != strconv.FormatUint(a.Epoch, 10) {
		return nil
	}
	return tap
}

// ReleaseStaleIPs immediately stops answering ARP and NDP requests for the floating IPs that are no
// longer assigned to this host.
func (f *Fabric) ReleaseStaleIPs() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.lockHost(); err != nil {
		return err
	}
	f.applied = nil // forces a full reapply, in case the machine stays after all
	f.wakeRun()
	networks, _ := f.opts.Networks()
	_, _, err := f.kernel.removeStaleIPs(networks)
	return err
}

// AnnounceAll announces all of this host's floating IPs to the LAN again, after a period in which
// the host did not answer for them.
func (f *Fabric) AnnounceAll() {
	f.mu.Lock()
	if f.kernel != nil {
		for ip, bridge := range f.kernel.claimed {
			f.kernel.announced[ip] = announcement{bridge, announcements}
		}
	}
	f.mu.Unlock()
	f.announce()
}

// announce repeats the announcements of recently acquired addresses.
func (f *Fabric) announce() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.kernel != nil {
		_ = f.kernel.announce() // Errors are ignored: a neighbour that misses the announcement eventually resolves the address again.
	}
}

// syncFloatingIPs makes this host answer ARP and NDP requests for the floating IPs of the given
// networks, and for no others. The caller holds mu.
func (f *Fabric) syncFloatingIPs(networks []layout.Network) error {
	if f.opts.ForwardFloatingIPs == nil {
		return nil
	}
	// Set up forwarding before adding the addresses, or the host would reject their traffic.
	taps, has, err := f.forwardFloatingIPs(networks)
	if err != nil {
		return err
	}
	return f.kernel.addFloatingIPs(taps, has, networks)
}

// forwardFloatingIPs removes the stale floating IPs and then replaces the forwarding rules. It
// returns the results of removeStaleIPs. The caller holds mu.
func (f *Fabric) forwardFloatingIPs(networks []layout.Network) (taps map[string]netlink.Link, has map[tapAddress]bool, err error) {
	if taps, has, err = f.kernel.removeStaleIPs(networks); err == nil && f.opts.ForwardFloatingIPs != nil {
		err = f.opts.ForwardFloatingIPs(networks)
	}
	return taps, has, err
}

// removeStaleIPs removes the floating IPs that belong to no local machine. It returns the host's
// devices, and the addresses that remain on the taps.
func (k *kernel) removeStaleIPs(networks []layout.Network) (taps map[string]netlink.Link, has map[tapAddress]bool, err error) {
	if taps, err = k.links(); err != nil {
		return nil, nil, err
	}
	guests, wanted, here := map[int]netlink.Link{}, map[tapAddress]bool{}, map[netip.Addr]string{}
	for name, l := range taps {
		if layout.IsTap(name) {
			guests[l.Attrs().Index] = l
		}
	}
	for _, a := range layout.ActiveFloatingIPs(networks) {
		if tap := guestDevice(taps, a); tap != nil {
			wanted[tapAddress{tap.Attrs().Index, a.IP}], here[a.IP] = true, a.Bridge
		}
	}
	k.claimed = here
	maps.DeleteFunc(k.announced, func(ip netip.Addr, _ announcement) bool { return here[ip] == "" })
	list, err := netdump.Retry(func() ([]netlink.Addr, error) { return k.handle.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, nil, fmt.Errorf("list host addresses: %w", err)
	}
	told, err := k.removeStaleProxies(here)
	has = map[tapAddress]bool{}
	for _, one := range list {
		ip, _ := netip.AddrFromSlice(one.IP)
		a := tapAddress{one.LinkIndex, ip.Unmap()}
		switch tap := guests[a.device]; {
		case tap == nil || a.ip.IsLinkLocalUnicast():
		case wanted[a]:
			has[a] = a.ip.Is4() || told[a.ip]
		default:
			failed := k.handle.AddrDel(tap, &one)
			if failed != nil && !errors.Is(failed, unix.EADDRNOTAVAIL) && !errors.Is(failed, unix.ENODEV) {
				// those errors mean that the guest has exited
				err = errors.Join(err, fmt.Errorf("remove floating IP %s: %w", a.ip, failed))
			}
		}
	}
	return taps, has, err
}

// addFloatingIPs adds the missing floating IPs to the guests' tap devices.
func (k *kernel) addFloatingIPs(taps map[string]netlink.Link, has map[tapAddress]bool, networks []layout.Network) error {
	var failed []error
	for _, a := range layout.ActiveFloatingIPs(networks) {
		tap := guestDevice(taps, a)
		if tap == nil || has[tapAddress{tap.Attrs().Index, a.IP}] {
			continue
		}
		bridge, err := k.bridgeFor(a)
		if err == nil && a.IP.Is6() {
			err = k.addProxy(bridge, tap, a.IP)
		}
		if err == nil {
			err = k.handle.AddrReplace(tap, tapAddr(a.IP))
		}
		if err != nil {
			failed = append(failed, fmt.Errorf("floating IP %s (%s): %w", a.Name, a.IP, err))
			continue
		}
		k.announced[a.IP] = announcement{a.Bridge, announcements}
	}
	return errors.Join(append(failed, k.announce())...)
}

// tapAddr returns the netlink address with which ip is configured on a tap device. Its scope and
// flags keep the host from selecting it as the source address of the host's own connections.
func tapAddr(ip netip.Addr) *netlink.Addr {
	size := ip.BitLen()
	a := &netlink.Addr{IPNet: &net.IPNet{IP: ip.AsSlice(), Mask: net.CIDRMask(size, size)}, Scope: unix.RT_SCOPE_HOST}
	if ip.Is6() { // Mark the address as deprecated, which is the only way to keep IPv6 from choosing it as a source.
		a.Flags, a.ValidLft, a.PreferedLft = unix.IFA_F_NODAD, math.MaxUint32, 0
	}
	return a
}

// bridgeFor returns the bridge on which this host answers ARP or NDP requests for a floating IP. It
// returns an error if this host has no return route for that address's traffic.
func (k *kernel) bridgeFor(a layout.FloatingIP) (netlink.Link, error) {
	bridge, err := k.handle.LinkByName(a.Bridge)
	if err != nil {
		return nil, fmt.Errorf("bridge %s not found on this host", a.Bridge)
	}
	list, err := netdump.Retry(func() ([]netlink.Addr, error) { return k.handle.AddrList(bridge, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list the addresses of %s: %w", a.Bridge, err)
	}
	near := slices.ContainsFunc(list, func(own netlink.Addr) bool { return own.Contains(a.IP.AsSlice()) })
	if a.Router.IP.IsValid() { // a BGP router may route an address that is in none of the bridge's subnets
		near = hopTo(list, a).IsValid()
	}
	if !near {
		return nil, fmt.Errorf("this host has no address in the floating IP's subnet; add one to %s", a.Bridge)
	}
	return bridge, nil
}

// Hop returns the next hop through which a router reaches a floating IP on this host. The next hop
// is a bridge's IP address of the same family as the floating IP, preferably in the router's
// subnet. Hop returns the zero value if there is no such address.
func Hop(a layout.FloatingIP) netip.Addr {
	bridge, err := netlink.LinkByName(a.Bridge)
	if err != nil {
		return netip.Addr{}
	}
	list, err := netdump.Addresses(bridge)
	if err != nil {
		return netip.Addr{}
	}
	return hopTo(list, a)
}

func hopTo(list []netlink.Addr, a layout.FloatingIP) (hop netip.Addr) {
	for _, own := range list {
		ip, _ := netip.AddrFromSlice(own.IP)
		if ip = ip.Unmap(); ip.Is4() != a.IP.Is4() || !ip.IsGlobalUnicast() || own.Flags&(unix.IFA_F_TEMPORARY|unix.IFA_F_DEPRECATED) != 0 {
			continue
		}
		if own.Contains(a.Router.IP.AsSlice()) {
			return ip
		}
		if !hop.IsValid() {
			hop = ip
		}
	}
	return hop
}

// announcement counts how many more times a floating IP must be announced on a bridge.
type announcement struct {
	bridge string
	left   int
}

// announce sends one round of pending announcements.
func (k *kernel) announce() error {
	var failed []error
	for ip, a := range k.announced {
		if a.left--; a.left > 0 {
			k.announced[ip] = a
		} else {
			delete(k.announced, ip)
		}
		if err := vip.Announce(a.bridge, ip); err != nil {
			failed = append(failed, fmt.Errorf("announce floating IP %s: %w", ip, err))
		}
	}
	return errors.Join(failed...)
}
