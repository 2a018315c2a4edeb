package hostnic

import (
	"slices"

	"github.com/vishvananda/netlink"
)

// This file plans, as pure functions, the steps that move a NIC's addresses to its bridge and back.
// An address is added to the new device before it is removed from the old one, and a route is
// replaced atomically. The server is therefore reachable after every step, and an interrupted move
// can continue in either direction.

// Location is the device that holds an address or route: the NIC or its bridge.
type Place uint8

// The locations.
const (
	OnNIC Place = iota
	OnBridge
)

// Host is the state of a NIC and its bridge.
type Host struct {
	// BridgeExists is true if the bridge exists, and Joined if the NIC is one of its ports.
	Made, Joined bool
	// Configs holds the configuration of each Location.
	Has [2]Config
}

// Config is a device's addresses and routes. It omits what the kernel derives from them, such as
// the route to an address's subnet.
type Config struct {
	Addresses []netlink.Addr
	Routes    []netlink.Route
}

// Step is one change.
type Step struct {
	Verb Verb
	// At is the device on which an address is added or removed, or to which a route is moved.
	At      Place
	Address netlink.Addr
	Route   netlink.Route
}

// Verb is the operation of a step.
type Verb uint8

// The operations.
const (
	Make Verb = iota
	Join
	Give
	Lead
	Take
	Leave
	Remove
)

// PlanBridge returns the steps that make the NIC a port of the bridge, and move its configuration
// there.
func Into(h Host) (steps []Step) {
	if !h.Made {
		steps = append(steps, Step{Verb: Make})
	}
	if !h.Joined {
		steps = append(steps, Step{Verb: Join})
	}
	return append(steps, move(h, OnNIC, OnBridge)...)
}

// PlanUnbridge returns the steps that move the configuration back to the NIC, and delete the
// bridge.
func Back(h Host) []Step {
	if !h.Made {
		return nil
	}
	steps := move(h, OnBridge, OnNIC)
	if h.Joined {
		steps = append(steps, Step{Verb: Leave})
	}
	return append(steps, Step{Verb: Remove})
}

func move(h Host, from, to Place) (steps []Step) {
	for _, a := range h.Has[from].Addresses {
		if !slices.ContainsFunc(h.Has[to].Addresses, func(b netlink.Addr) bool { return a.IPNet.String() == b.IPNet.String() }) {
			steps = append(steps, Step{Verb: Give, At: to, Address: a})
		}
	}
	// A gateway must be reachable before a route can use it.
	for _, direct := range []bool{true, false} {
		for _, r := range h.Has[from].Routes {
			if (r.Gw == nil) == direct {
				steps = append(steps, Step{Verb: Lead, At: to, Route: r})
			}
		}
	}
	for _, a := range h.Has[from].Addresses {
		steps = append(steps, Step{Verb: Take, At: from, Address: a})
	}
	return steps
}
