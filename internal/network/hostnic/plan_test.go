package hostnic

import (
	"fmt"
	"net"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"pgregory.net/rapid"
)

func address(text string) netlink.Addr {
	a, err := netlink.ParseAddr(text)
	if err != nil {
		panic(err)
	}
	return *a
}

func route(to, through string) netlink.Route {
	r := netlink.Route{Gw: net.ParseIP(through)}
	_, r.Dst, _ = net.ParseCIDR(to)
	return r
}

// initialHost returns a host with an unbridged NIC.
func initialHost() (h Host) {
	h.Configs[OnNIC] = Config{
		Addresses: []netlink.Addr{address("192.0.2.11/24"), address("198.51.100.7/32"), address("fd00::11/64")},
		Routes:    []netlink.Route{route("0.0.0.0/0", "192.0.2.1"), route("203.0.113.0/24", "")},
	}
	return h
}

// applyStep returns the host's state after a step.
func applyStep(h Host, s Step) Host {
	for i := range h.Configs {
		h.Configs[i] = Config{slices.Clone(h.Configs[i].Addresses), slices.Clone(h.Configs[i].Routes)}
	}
	same := func(a netlink.Addr) bool { return a.IPNet.String() == s.Address.IPNet.String() }
	switch s.Verb {
	case CreateBridge:
		h.BridgeExists = true
	case JoinBridge, LeaveBridge:
		h.Joined = s.Verb == JoinBridge
	case AddAddress:
		h.Configs[s.At].Addresses = append(h.Configs[s.At].Addresses, s.Address)
	case RemoveAddress:
		h.Configs[s.At].Addresses = slices.DeleteFunc(h.Configs[s.At].Addresses, same)
	case MoveRoute: // there is one route per destination
		for i := range h.Configs {
			h.Configs[i].Routes = slices.DeleteFunc(h.Configs[i].Routes, func(r netlink.Route) bool { return r.Dst.String() == s.Route.Dst.String() })
		}
		h.Configs[s.At].Routes = append(h.Configs[s.At].Routes, s.Route)
	case DeleteBridge:
		h.BridgeExists, h.Configs[OnBridge] = false, Config{}
	}
	return h
}

// text formats the addresses and routes in sorted order.
func (c Config) text() string {
	var all []string
	for _, a := range c.Addresses {
		all = append(all, a.IPNet.String())
	}
	for _, r := range c.Routes {
		all = append(all, fmt.Sprint(r.Dst, " ", r.Gw))
	}
	slices.Sort(all)
	return fmt.Sprint(all)
}

// TestPlan checks that the host keeps all its addresses and routes after every step of a move
// between NIC and bridge. It also checks that, after any step, the move can be either completed or
// rolled back to the correct state.
func TestPlan(t *testing.T) {
	all, none := initialHost().Configs[OnNIC].text(), Config{}.text()
	rapid.Check(t, func(t *rapid.T) {
		h := initialHost()
		for range rapid.IntRange(0, 5).Draw(t, "attempts") {
			steps := PlanBridge(h)
			if rapid.Bool().Draw(t, "back") {
				steps = PlanUnbridge(h)
			}
			for _, s := range steps[:rapid.IntRange(0, len(steps)).Draw(t, "steps")] {
				h = applyStep(h, s)
				for _, a := range initialHost().Configs[OnNIC].Addresses {
					if !slices.ContainsFunc(append(slices.Clone(h.Configs[OnNIC].Addresses), h.Configs[OnBridge].Addresses...), func(b netlink.Addr) bool { return a.IPNet.String() == b.IPNet.String() }) {
						t.Fatalf("address %s was lost after %+v", a.IPNet, s)
					}
				}
				if n := len(h.Configs[OnNIC].Routes) + len(h.Configs[OnBridge].Routes); n != 2 {
					t.Fatalf("%d routes after %+v, want 2", n, s)
				}
			}
		}
		on, back := h, h
		for _, s := range PlanBridge(h) {
			on = applyStep(on, s)
		}
		if !on.BridgeExists || !on.Joined || on.Configs[OnNIC].text() != none || on.Configs[OnBridge].text() != all || len(PlanBridge(on)) > 0 {
			t.Fatalf("bridging from %+v gives %+v", h, on)
		}
		for _, s := range PlanUnbridge(h) {
			back = applyStep(back, s)
		}
		if back.BridgeExists || back.Joined || back.Configs[OnNIC].text() != all || len(PlanUnbridge(back)) > 0 {
			t.Fatalf("unbridging from %+v gives %+v", h, back)
		}
	})
}
