package fabric

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file connects machines with networks that are not Argon's: by a bridge of the host,
// which learns where everybody is as any switch does.

// containers are the names of bridges that Docker makes and removes as it goes.
var containers = regexp.MustCompile(`^(docker0|br-[0-9a-f]{12})$`)

// Bridges are the bridges of this host that lead somewhere, by name: neither Argon's own, nor
// those of containers.
func Bridges() ([]string, error) {
	list, err := whole(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list the bridges: %w", err)
	}
	var names []string
	for _, l := range list {
		if name := l.Attrs().Name; l.Type() == "bridge" && !ownNames.MatchString(name) && !layout.IsNICBridge(name) && !containers.MatchString(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, nil
}

// HostAddresses are those of this host that others may reach, with their subnets: not those that
// Argon gives to devices of its own.
func HostAddresses() ([]string, error) {
	links, err := whole(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list network devices: %w", err)
	}
	own := map[int]bool{}
	for _, l := range links {
		name := l.Attrs().Name
		own[l.Attrs().Index] = ownNames.MatchString(name) || layout.IsTap(name)
	}
	list, err := whole(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list this host's addresses: %w", err)
	}
	var texts []string
	for _, a := range list {
		// Those that a host makes up for a day each are of no interest.
		if a.IP.IsGlobalUnicast() && !own[a.LinkIndex] && a.Flags&(unix.IFA_F_TEMPORARY|unix.IFA_F_DEPRECATED) == 0 {
			texts = append(texts, a.IPNet.String())
		}
	}
	slices.Sort(texts)
	return slices.Compact(texts), nil
}

// lan connects the machines of a network with a bridge of the host.
func (k *kernel) lan(links map[string]netlink.Link, n layout.Network) error {
	if n.VLAN != 0 {
		return k.vlan(links, n)
	}
	bridge, err := k.handle.LinkByName(n.LAN)
	if err != nil || bridge.Type() != "bridge" {
		return fmt.Errorf("this host has no bridge called %s", n.LAN)
	}
	return k.plugAll(links, bridge, n, bridge.Attrs().MTU, func(netlink.Link) error { return nil })
}
