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
func nic() (h Host) {
	h.Has[OnNIC] = Config{
		Addresses: []netlink.Addr{address("192.0.2.11/24"), address("198.51.100.7/32"), address("fd00::11/64")},
		Routes:    []netlink.Route{route("0.0.0.0/0", "192.0.2.1"), route("203.0.113.0/24", "")},
	}
	return h
}

// applyStep returns the host's state after a step.
func after(h Host, s Step) Host {
	for i := range h.Has {
		h.Has[i] = Config{slices.Clone(h.Has[i].Addresses), slices.Clone(h.Has[i].Routes)}
	}
	same := func(a netlink.Addr) bool { return a.IPNet.String() == s.Address.IPNet.String() }
	switch s.Verb {
	case Make:
		h.Made = true
	case Join, Leave:
		h.Joined = s.Verb == Join
	case Give:
		h.Has[s.At].Addresses = append(h.Has[s.At].Addresses, s.Address)
	case Take:
		h.Has[s.At].Addresses = slices.DeleteFunc(h.Has[s.At].Addresses, same)
	case Lead: // there is one route per destination
		for i := range h.Has {
			h.Has[i].Routes = slices.DeleteFunc(h.Has[i].Routes, func(r netlink.Route) bool { return r.Dst.String() == s.Route.Dst.String() })
		}
		h.Has[s.At].Routes = append(h.Has[s.At].Routes, s.Route)
	case Remove:
		h.Made, h.Has[OnBridge] = false, Config{}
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

// TestPlan checks that the host keeps all its addresses and routes after every step, and that both
// completing and rolling back from there reach the right state.
func TestPlan(t *testing.T) {
	all, none := nic().Has[OnNIC].text(), Config{}.text()
	rapid.Check(t, func(t *rapid.T) {
		h := nic()
		for range rapid.IntRange(0, 5).Draw(t, "attempts") {
			steps := Into(h)
			if rapid.Bool().Draw(t, "back") {
				steps = Back(h)
			}
			for _, s := range steps[:rapid.IntRange(0, len(steps)).Draw(t, "steps")] {
				h = after(h, s)
				for _, a := range nic().Has[OnNIC].Addresses {
					if !slices.ContainsFunc(append(slices.Clone(h.Has[OnNIC].Addresses), h.Has[OnBridge].Addresses...), func(b netlink.Addr) bool { return a.IPNet.String() == b.IPNet.String() }) {
						t.Fatalf("address %s was lost after %+v", a.IPNet, s)
					}
				}
				if n := len(h.Has[OnNIC].Routes) + len(h.Has[OnBridge].Routes); n != 2 {
					t.Fatalf("%d routes after %+v, want 2", n, s)
				}
			}
		}
		on, back := h, h
		for _, s := range Into(h) {
			on = after(on, s)
		}
		if !on.Made || !on.Joined || on.Has[OnNIC].text() != none || on.Has[OnBridge].text() != all || len(Into(on)) > 0 {
			t.Fatalf("bridging from %+v gives %+v", h, on)
		}
		for _, s := range Back(h) {
			back = after(back, s)
		}
		if back.Made || back.Joined || back.Has[OnNIC].text() != all || len(Back(back)) > 0 {
			t.Fatalf("unbridging from %+v gives %+v", h, back)
		}
	})
}
