package hostnic

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// NIC is one that can get a bridge.
type NIC struct {
	Name string
	// Own: an address that was asked about is on it, or on its bridge.
	Own bool
}

// List are the cards of this host that can get a bridge, or have it. own is the server's
// address.
func List(own netip.Addr) ([]NIC, error) {
	links, err := whole(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list the network cards: %w", err)
	}
	addresses, err := whole(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list the addresses of network cards: %w", err)
	}
	on := map[int][]netip.Addr{}
	for _, a := range addresses {
		if ip, ok := netip.AddrFromSlice(a.IP); ok && !ip.Unmap().IsLinkLocalUnicast() {
			on[a.LinkIndex] = append(on[a.LinkIndex], ip.Unmap())
		}
	}
	return nics(links, on, own), nil
}

// nics chooses them among all devices. on are the addresses of each.
func nics(links []netlink.Link, on map[int][]netip.Addr, own netip.Addr) (list []NIC) {
	bridges := map[int]bool{}
	for _, l := range links {
		bridges[l.Attrs().Index] = l.Type() == "bridge" && layout.IsNICBridge(l.Attrs().Name)
	}
	for _, l := range links {
		a := l.Attrs()
		if a.EncapType != "ether" || a.MasterIndex != 0 && !bridges[a.MasterIndex] || strings.HasPrefix(a.Name, layout.Prefix) {
			continue
		}
		switch l.Type() {
		case "device", "bond", "team":
			if isRadio(a.Name) {
				continue // an access point lets one hardware address in
			}
		case "veth": // a container's card, or the host's end of one
			if len(on[a.Index]) == 0 && a.MasterIndex == 0 {
				continue
			}
		default:
			continue
		}
		has := slices.Concat(on[a.Index], on[a.MasterIndex])
		list = append(list, NIC{a.Name, slices.Contains(has, own.Unmap())})
	}
	return list
}

func isRadio(name string) bool {
	_, err := os.Stat("/sys/class/net/" + name + "/wireless")
	return err == nil
}
