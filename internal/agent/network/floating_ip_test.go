package network

import (
	"net/netip"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// What a server has let go of for a migration is not its own until the order is gone from the
// record: then the machine has stayed.
func TestAnswerable(t *testing.T) {
	of := func(leaves string) []layout.Network {
		return []layout.Network{{Addresses: []layout.Address{{Machine: "web", Leaves: leaves}, {Machine: "db"}}}}
	}
	for _, tt := range []struct {
		name     string
		released map[string]string
		leaves   string
		want     int
	}{
		{"it stays", nil, "", 2},
		{"it is about to go", nil, "m1", 2},
		{"it goes", map[string]string{"web": "m1"}, "m1", 1},
		{"it has stayed", map[string]string{"web": "m1"}, "", 2},
		{"it is to go again", map[string]string{"web": "m1"}, "m2", 2},
	} {
		list := of(tt.leaves)
		if got := layout.Addresses(answerable(list, tt.released)); len(got) != tt.want {
			t.Errorf("%s: %v", tt.name, got)
		}
		if len(layout.Addresses(list)) != 2 {
			t.Errorf("%s: what the catalog says has changed", tt.name)
		}
	}
}

// Routers hear of what this server answers for: of nothing without the lease, nor of what it has
// let go of.
func TestRoutes(t *testing.T) {
	r := layout.Router{IP: netip.MustParseAddr("192.0.2.1"), AS: 64513, Own: 64512}
	site, mail := netip.MustParseAddr("192.0.2.50"), netip.MustParseAddr("192.0.2.51")
	for _, tt := range []struct {
		name     string
		routers  []layout.Router
		lease    time.Duration
		released map[string]string
		want     int
	}{
		{"all", []layout.Router{r}, time.Hour, nil, 2},
		{"one leaves", []layout.Router{r}, time.Hour, map[string]string{"web": "m1"}, 1},
		{"no lease", []layout.Router{r}, 0, nil, 0},
		{"no router", nil, time.Hour, nil, 0},
	} {
		n := &Reconciler{hop: func(layout.Address) netip.Addr { return r.IP }, routers: tt.routers, released: tt.released, served: []layout.Network{{Addresses: []layout.Address{
			{IP: site, Machine: "web", Leaves: "m1", Router: r}, {IP: mail, Machine: "mail", Router: r}, {IP: mail, Machine: "asked for"},
		}}}}
		n.lease.Store(int64(boottime.Now() + tt.lease))
		got := n.routes()
		if len(got) != len(tt.routers) || len(got[r]) != tt.want {
			t.Errorf("%s: %v", tt.name, got)
		}
	}
}
