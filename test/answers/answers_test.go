package answers

import (
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/networktest"
)

// TestTurns checks that two hosts may own an address one after the other any number of times, and
// that overlapping claims are reported as a conflict.
func TestTurns(t *testing.T) {
	type said struct {
		host string
		at   int
	}
	for _, tt := range []struct {
		name    string
		said    []said
		several bool
		turns   int
	}{
		{"one", []said{{"a", 2}, {"a", 4}, {"a", 5}, {"a", 6}}, false, 1},
		{"one host with a gap", []said{{"a", 2}, {"a", 40}}, false, 2},
		{"handover", []said{{"a", 2}, {"a", 4}, {"b", 5}, {"b", 6}, {"b", 8}}, false, 2},
		{"handover and back", []said{{"a", 2}, {"b", 4}, {"b", 40}, {"a", 41}, {"a", 42}}, false, 4},
		{"two replies to one request", []said{{"a", 2}, {"a", 4}, {"b", 4}}, true, 2},
		{"alternating replies", []said{{"a", 2}, {"b", 4}, {"a", 6}}, true, 2},
		{"announcement while the other replies", []said{{"a", 2}, {"b", 3}, {"a", 4}}, true, 2},
		{"delayed reply", []said{{"b", 5}, {"a", 4}}, false, 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var list turns
			several := false
			for _, s := range tt.said {
				var others []string
				list, others = list.addClaim(s.host, s.at, time.Now())
				several = several || len(others) > 0
			}
			if several != tt.several || len(list) != tt.turns {
				t.Errorf("conflict: %v, in %d turns: %+v", several, len(list), list)
			}
		})
	}
}

// TestWatch checks that a second host with the same address is detected, whether it replies or
// announces itself, and that a takeover is not reported as a conflict.
func TestWatch(t *testing.T) {
	ip := netip.MustParseAddr("10.91.0.50")
	client := networktest.NewHost(t)
	bridge := netlink.NewLinkAttrs()
	bridge.Name = "lan0"
	client.Do(func() error {
		if err := netlink.LinkAdd(&netlink.Bridge{LinkAttrs: bridge}); err != nil {
			return err
		}
		return networktest.End{Name: "lan0", Address: "10.91.0.254/24"}.Up()
	})
	hosts := map[string]*networktest.Host{}
	for _, name := range []string{"s1", "s2"} {
		h := networktest.NewHost(t)
		hosts[name] = h
		networktest.Connect(client, networktest.End{Name: name}, h, networktest.End{Name: "eth0", MAC: "02:00:00:00:00:0" + name[1:]})
		client.Do(func() error {
			port, err := netlink.LinkByName(name)
			if err != nil {
				return err
			}
			lan, err := netlink.LinkByName("lan0")
			if err != nil {
				return err
			}
			return netlink.LinkSetMaster(port, lan)
		})
	}
	has := func(name string, is bool) {
		hosts[name].Do(func() error {
			l, err := netlink.LinkByName("eth0")
			if err != nil {
				return err
			}
			a, err := netlink.ParseAddr(ip.String() + "/24")
			if err != nil {
				return err
			}
			if is {
				return netlink.AddrAdd(l, a)
			}
			return netlink.AddrDel(l, a)
		})
	}
	w := Begin(t, client.Try, "lan0", ip)
	until := func(what string, is func() bool) {
		t.Helper()
		for deadline := time.Now().Add(30 * time.Second); !is(); time.Sleep(probeInterval) {
			if time.Now().After(deadline) {
				t.Fatalf("timed out waiting until %s; observed %+v", what, w.Turns(ip))
			}
		}
	}
	has("s1", true)
	until("one host replies", func() bool { return len(w.Turns(ip)) == 1 })
	has("s1", false)
	has("s2", true)
	until("the other host replies", func() bool { return len(w.Turns(ip)) == 2 })
	if several := w.Conflicts(); len(several) > 0 {
		t.Fatalf("takeover reported as a conflict: %v", several)
	}
	has("s1", true)
	until("both hosts reply", func() bool { return w.Conflicts()[ip] != "" })
}
