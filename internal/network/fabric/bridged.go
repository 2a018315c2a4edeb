package fabric

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/netdump"
)

// This file implements bridged networks. Machines are attached to a host bridge, which learns MAC
// addresses like any switch.

// IsDockerBridge reports whether name is that of a bridge that Docker has created.
func IsDockerBridge(name string) bool { return dockerBridges.MatchString(name) }

// dockerBridges matches the bridges that Docker creates and deletes dynamically.
var dockerBridges = regexp.MustCompile(`^(docker0|br-[0-9a-f]{12})$`)

// Bridges returns the sorted names of this host's bridges, except those of Argon and Docker.
func Bridges() ([]string, error) {
	list, err := netdump.Retry(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list bridges: %w", err)
	}
	var names []string
	for _, l := range list {
		name := l.Attrs().Name
		if l.Type() == "bridge" && !ownNames.MatchString(name) && !layout.IsNICBridge(name) && !IsDockerBridge(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, nil
}

// HostAddresses returns this host's externally reachable addresses in CIDR form. It omits the
// addresses on Argon's own devices.
func HostAddresses() ([]string, error) {
	links, err := netdump.Retry(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list network devices: %w", err)
	}
	own := map[int]bool{}
	for _, l := range links {
		name := l.Attrs().Name
		own[l.Attrs().Index] = ownNames.MatchString(name) || layout.IsTap(name)
	}
	list, err := netdump.Addresses(nil)
	if err != nil {
		return nil, fmt.Errorf("list host addresses: %w", err)
	}
	var texts []string
	for _, a := range list {
		// Skip temporary privacy addresses, and deprecated addresses such as the console IP.
		if a.IP.IsGlobalUnicast() && !own[a.LinkIndex] && a.Flags&(unix.IFA_F_TEMPORARY|unix.IFA_F_DEPRECATED) == 0 {
			texts = append(texts, a.IPNet.String())
		}
	}
	slices.Sort(texts)
	return slices.Compact(texts), nil
}

// bridged attaches a network's machines to a host bridge.
func (k *kernel) bridged(links map[string]netlink.Link, n layout.Network) error {
	if n.VLAN != 0 {
		return k.vlan(links, n)
	}
	bridge, err := k.handle.LinkByName(n.LAN)
	if err != nil || bridge.Type() != "bridge" {
		return fmt.Errorf("bridge %s not found on this host", n.LAN)
	}
	if err := k.attachTaps(links, bridge, n, bridge.Attrs().MTU, func(netlink.Link) error { return nil }); err != nil {
		return err
	}
	return k.addTrunkVLANs(links, bridge, n)
}
