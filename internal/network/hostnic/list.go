package hostnic

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/netdump"
)

// NIC is a network interface that can be bridged.
type NIC struct {
	Name string
	// Own is true if the server's address is on the NIC or its bridge.
	Own bool
}

// List returns this host's NICs that can be bridged or already are. own is the server's address.
func List(own netip.Addr) ([]NIC, error) {
	links, err := netdump.Retry(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list NICs: %w", err)
	}
	addresses, err := netdump.Addresses(nil)
	if err != nil {
		return nil, fmt.Errorf("list NIC addresses: %w", err)
	}
	on := map[int][]netip.Addr{}
	for _, a := range addresses {
		if ip, ok := netip.AddrFromSlice(a.IP); ok && !ip.Unmap().IsLinkLocalUnicast() {
			on[a.LinkIndex] = append(on[a.LinkIndex], ip.Unmap())
		}
	}
	return selectNICs(links, on, own), nil
}

// selectNICs returns the devices in links that are NICs. The map argument holds each device's
// addresses, by interface index.
func selectNICs(links []netlink.Link, on map[int][]netip.Addr, own netip.Addr) (list []NIC) {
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
			if isWireless(a.Name) {
				continue // an access point accepts only one MAC address per station
			}
		case "veth": // a container's NIC, or the host end of one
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

func isWireless(name string) bool {
	_, err := os.Stat("/sys/class/net/" + name + "/wireless")
	return err == nil
}
