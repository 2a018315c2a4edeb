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
type Location uint8

// The possible values of Location.
const (
	OnNIC Location = iota
	OnBridge
)

// Host is the state of a NIC and its bridge.
type Host struct {
	// BridgeExists is true if the bridge exists, and Joined if the NIC is one of its ports.
	BridgeExists, Joined bool
	// Configs holds the configuration of each Location.
	Configs [2]Config
}

// Config is a device's addresses and routes. It omits what the kernel derives from them, such as
// the route to an address's subnet.
type Config struct {
	Addresses []netlink.Addr
	Routes    []netlink.Route
}

// Step is a single change to the configuration of a NIC or its bridge.
type Step struct {
	Verb Verb
	// At is the device on which an address is added or removed, or to which a route is moved.
	At      Location
	Address netlink.Addr
	Route   netlink.Route
}

// Verb is the operation of a step.
type Verb uint8

// The possible values of Verb.
const (
	CreateBridge Verb = iota
	JoinBridge
	AddAddress
	MoveRoute
	RemoveAddress
	LeaveBridge
	DeleteBridge
)

// PlanBridge returns the steps that make the NIC a port of the bridge, and move its configuration
// there.
func PlanBridge(h Host) (steps []Step) {
	if !h.BridgeExists {
		steps = append(steps, Step{Verb: CreateBridge})
	}
	if !h.Joined {
		steps = append(steps, Step{Verb: JoinBridge})
	}
	return append(steps, move(h, OnNIC, OnBridge)...)
}

// PlanUnbridge returns the steps that move the configuration back to the NIC, and delete the
// bridge.
func PlanUnbridge(h Host) []Step {
	if !h.BridgeExists {
		return nil
	}
	steps := move(h, OnBridge, OnNIC)
	if h.Joined {
		steps = append(steps, Step{Verb: LeaveBridge})
	}
	return append(steps, Step{Verb: DeleteBridge})
}

func move(h Host, from, to Location) (steps []Step) {
	for _, a := range h.Configs[from].Addresses {
		if !slices.ContainsFunc(h.Configs[to].Addresses, func(b netlink.Addr) bool { return a.IPNet.String() == b.IPNet.String() }) {
			steps = append(steps, Step{Verb: AddAddress, At: to, Address: a})
		}
	}
	// Move directly connected routes first, because a gateway must be reachable before a route can
	// use it.
	for _, direct := range []bool{true, false} {
		for _, r := range h.Configs[from].Routes {
			if (r.Gw == nil) == direct {
				steps = append(steps, Step{Verb: MoveRoute, At: to, Route: r})
			}
		}
	}
	for _, a := range h.Configs[from].Addresses {
		steps = append(steps, Step{Verb: RemoveAddress, At: from, Address: a})
	}
	return steps
}
