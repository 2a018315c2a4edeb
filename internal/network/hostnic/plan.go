package hostnic

import (
	"slices"

	"github.com/vishvananda/netlink"
)

// This file says in which steps a card's addresses get to its bridge, and back: functions on
// values. Addresses are in the new place before they leave the old one, and a route is led
// another way in one step. So the server can be reached after each step, and what has ended
// half-way can go on from there in either direction.

// Place is one of the two that may have addresses.
type Place uint8

// The places.
const (
	OnNIC Place = iota
	OnBridge
)

// Host is what a host has of a card and its bridge.
type Host struct {
	// Made: the bridge is there. Joined: the card is a port of it.
	Made, Joined bool
	// Has is what is in each place.
	Has [2]Config
}

// Config is what a device has: none of that comes and goes with something else, as the route
// to a subnet does with an address in it.
type Config struct {
	Addresses []netlink.Addr
	Routes    []netlink.Route
}

// Step is one change.
type Step struct {
	Verb Verb
	// At is where an address is given or taken, and the device that a route is led through.
	At      Place
	Address netlink.Addr
	Route   netlink.Route
}

// Verb is what a step does.
type Verb uint8

// The verbs.
const (
	Make Verb = iota
	Join
	Give
	Lead
	Take
	Leave
	Remove
)

// Into are the steps to a bridge that has all that the card has, and the card as its port.
func Into(h Host) (steps []Step) {
	if !h.Made {
		steps = append(steps, Step{Verb: Make})
	}
	if !h.Joined {
		steps = append(steps, Step{Verb: Join})
	}
	return append(steps, move(h, OnNIC, OnBridge)...)
}

// Back are the steps to a card that has all again, and no bridge.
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
	// A router has to be reached before there can be a way through it.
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
