package fabric

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"net"
	"net/netip"
	"slices"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file computes a network's desired kernel state, as pure functions.

// entry is an FDB or neighbour entry for one MAC address. It is comparable.
type entry struct {
	kind   kind
	device string
	mac    string
	// ip is the IP address of a neighbourEntry, or the remote tunnel endpoint of a tunnelEntry.
	ip netip.Addr
}

type kind uint8

const (
	// portEntry is a bridge FDB entry: the MAC address is behind this port.
	portEntry kind = iota
	// tunnelEntry is a VXLAN FDB entry: the MAC address is on the server at ip.
	tunnelEntry
	// neighbourEntry maps ip to the MAC address. The bridge uses it to answer ARP and NDP for
	// remote machines, so those requests never cross the tunnel.
	neighbourEntry
)

// floodMAC is the address of the VXLAN FDB entries for frames that match no other entry.
const floodMAC = "00:00:00:00:00:00"

// entries returns the FDB and neighbour entries for the given interfaces of a network, by device
// name.
func entries(n layout.Network, members iter.Seq[layout.Member]) map[string]map[entry]struct{} {
	all := map[string]map[entry]struct{}{n.Bridge(): {}, n.Tunnel(): {}}
	add := func(e entry) {
		if all[e.device] == nil {
			all[e.device] = map[entry]struct{}{}
		}
		all[e.device][e] = struct{}{}
	}
	for _, endpoint := range n.FloodTo {
		add(entry{kind: tunnelEntry, device: n.Tunnel(), mac: floodMAC, ip: endpoint})
	}
	for m := range members {
		switch {
		case m.Local:
			add(entry{kind: portEntry, device: m.Tap, mac: m.MAC})
		case m.Endpoint.IsValid():
			add(entry{kind: portEntry, device: n.Tunnel(), mac: m.MAC})
			add(entry{kind: tunnelEntry, device: n.Tunnel(), mac: m.MAC, ip: m.Endpoint})
		default:
			continue // not running
		}
		if m.Local && m.HasExtraMACs() {
			continue // The gateway must ask which MAC address the guest uses.
		}
		for _, a := range m.Addresses {
			add(entry{kind: neighbourEntry, device: n.Bridge(), mac: m.MAC, ip: a})
		}
	}
	return all
}

// gatewayMAC returns the MAC address of a network's gateway. It is the same on all servers, so a
// migrated machine's neighbour cache stays valid. The address is locally administered (IEEE 802,
// the second bit).
func gatewayMAC(n layout.Network) net.HardwareAddr {
	return net.HardwareAddr{0x02, 'A', 'r', byte(n.Number >> 16), byte(n.Number >> 8), byte(n.Number)}
}

// gateways returns the bridge's own addresses.
func gateways(n layout.Network) []string {
	var list []string
	for _, p := range n.Subnets {
		list = append(list, fmt.Sprintf("%s/%d", ipam.Gateway(p), p.Bits()))
		if p.Addr().Is6() {
			list = append(list, fmt.Sprintf("%s/64", ipam.LinkLocalGateway))
		}
	}
	return list
}

// networkErrors holds failures by network ID. Networks without an entry are working.
type networkErrors map[string]error

const (
	// allNetworksKey is the key for failures that affect every network.
	allNetworksKey = ""
	// floatingIPsKey is the key for floating IP failures, which do not keep machines from running.
	floatingIPsKey = "addresses"
	// divertKey is the key for failures of syncDivert, which do not keep machines from running.
	divertKey = "divert"
)

func (t networkErrors) add(of string, err error) {
	if err != nil {
		t[of] = errors.Join(t[of], err)
	}
}

// forNetwork returns the errors that keep a network from working.
func (t networkErrors) forNetwork(networkID string) error {
	return errors.Join(t[allNetworksKey], t[networkID])
}

// all joins all errors in a deterministic order.
func (t networkErrors) all() error {
	var list []error
	for _, of := range slices.Sorted(maps.Keys(t)) {
		list = append(list, t[of])
	}
	return errors.Join(list...)
}
