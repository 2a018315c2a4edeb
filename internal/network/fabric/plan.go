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

// This file says what the kernel is to know of a network: functions on values.

// entry is something that the kernel is told of one hardware address. It can be compared.
type entry struct {
	kind   kind
	device string
	mac    string
	// ip is the address that belongs to it, or the server that it is behind.
	ip netip.Addr
}

type kind uint8

const (
	// port: the bridge has it behind this device.
	port kind = iota
	// tunnel: it is on that other server.
	tunnel
	// neighbour: it has that address. The bridge answers in its name where it is on
	// another server, so that nobody has to be asked there.
	neighbour
)

// entries are those of some of a network's members, by the device that each is of.
func entries(n layout.Network, members iter.Seq[layout.Member]) map[string]map[entry]struct{} {
	all := map[string]map[entry]struct{}{n.Bridge(): {}, n.Tunnel(): {}}
	add := func(e entry) {
		if all[e.device] == nil {
			all[e.device] = map[entry]struct{}{}
		}
		all[e.device][e] = struct{}{}
	}
	for m := range members {
		switch {
		case m.Here:
			add(entry{kind: port, device: m.Tap, mac: m.MAC})
		case m.At.IsValid():
			add(entry{kind: port, device: n.Tunnel(), mac: m.MAC})
			add(entry{kind: tunnel, device: n.Tunnel(), mac: m.MAC, ip: m.At})
		default:
			continue // it runs nowhere
		}
		for _, a := range m.Addresses {
			add(entry{kind: neighbour, device: n.Bridge(), mac: m.MAC, ip: a})
		}
	}
	return all
}

// gatewayMAC is that of a network's gateway, the same on all servers: a machine that was
// moved finds it where it was. It is a local one (IEEE 802, the second bit).
func gatewayMAC(n layout.Network) net.HardwareAddr {
	return net.HardwareAddr{0x02, 'A', 'r', byte(n.Number >> 16), byte(n.Number >> 8), byte(n.Number)}
}

// gateways are the bridge's own addresses.
func gateways(n layout.Network) []string {
	var list []string
	for _, p := range n.Subnets {
		list = append(list, fmt.Sprintf("%s/%d", ipam.Gateway(p), p.Bits()))
		if p.Addr().Is6() {
			list = append(list, fmt.Sprintf("%s/64", ipam.Link))
		}
	}
	return list
}

// troubles are what went wrong, by the network that it is of: the others work.
type troubles map[string]error

const (
	// ofAll is for what concerns every network.
	ofAll = ""
	// ofAddresses is for what concerns addresses outside. Machines can do without.
	ofAddresses = "addresses"
)

func (t troubles) add(of string, err error) {
	if err != nil {
		t[of] = errors.Join(t[of], err)
	}
}

// of is what keeps a network from working.
func (t troubles) of(networkID string) error { return errors.Join(t[ofAll], t[networkID]) }

// all is everything in one, always in the same order.
func (t troubles) all() error {
	var list []error
	for _, of := range slices.Sorted(maps.Keys(t)) {
		list = append(list, t[of])
	}
	return errors.Join(list...)
}
