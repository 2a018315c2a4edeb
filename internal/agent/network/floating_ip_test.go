package network

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/network/filter"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// This server gives up a machine's floating IP when the machine is about to migrate. The server
// takes the address back only if the machine stays. It knows this once the migration is removed
// from the machine's record.
func TestWithoutReleased(t *testing.T) {
	of := func(leaves string) []layout.Network {
		return []layout.Network{{FloatingIPs: []layout.FloatingIP{{Machine: "web", OutgoingMigration: leaves}, {Machine: "db"}}}}
	}
	for _, tt := range []struct {
		name     string
		released map[string]string
		leaves   string
		want     int
	}{
		{"no migration", nil, "", 2},
		{"migrating, not yet released", nil, "m1", 2},
		{"released", map[string]string{"web": "m1"}, "m1", 1},
		{"migration failed", map[string]string{"web": "m1"}, "", 2},
		{"second migration", map[string]string{"web": "m1"}, "m2", 2},
	} {
		list := of(tt.leaves)
		if got := layout.FloatingIPs(withoutReleased(list, tt.released)); len(got) != tt.want {
			t.Errorf("%s: %v", tt.name, got)
		}
		if len(layout.FloatingIPs(list)) != 2 {
			t.Errorf("%s: the input was modified", tt.name)
		}
	}
}

// This server announces only the floating IPs that it currently serves. It announces none while it
// has neither a lease nor a permit, and none that it has given up for a migration.
func TestRoutes(t *testing.T) {
	r := layout.Router{IP: netip.MustParseAddr("192.0.2.1"), AS: 64513, LocalAS: 64512}
	site, mail := netip.MustParseAddr("192.0.2.50"), netip.MustParseAddr("192.0.2.51")
	for _, tt := range []struct {
		name     string
		routers  []layout.Router
		lease    time.Duration
		released map[string]string
		want     int
		permits  map[string]Permit
	}{
		{"all", []layout.Router{r}, time.Hour, nil, 2, nil},
		{"one released", []layout.Router{r}, time.Hour, map[string]string{"web": "m1"}, 1, nil},
		{"no lease", []layout.Router{r}, 0, nil, 0, nil},
		{"permit", []layout.Router{r}, 0, nil, 1, map[string]Permit{"web": {FloatingIPs: boottime.Forever}}},
		{"link permit", []layout.Router{r}, 0, nil, 0, map[string]Permit{"web": {Link: boottime.Forever}}},
		{"expired permit", []layout.Router{r}, 0, nil, 0, map[string]Permit{"web": {FloatingIPs: 1}}},
		{"no router", nil, time.Hour, nil, 0, nil},
	} {
		n := &Reconciler{hop: func(layout.FloatingIP) netip.Addr { return r.IP }, routers: tt.routers, released: tt.released, served: []layout.Network{{FloatingIPs: []layout.FloatingIP{
			{IP: site, Machine: "web", OutgoingMigration: "m1", Router: r}, {IP: mail, Machine: "mail", Router: r}, {IP: mail, Machine: "asked for"},
		}}}}
		n.fence = filter.NewFence("a", boottime.Now)
		_, err := n.fence.Permit(n.served, tt.permits)
		if err = errors.Join(err, n.fence.Resume(boottime.Now()+tt.lease)); err != nil {
			t.Fatal(err)
		}
		got, _ := n.routes()
		if len(got) != len(tt.routers) || len(got[r]) != tt.want {
			t.Errorf("%s: %v", tt.name, got)
		}
	}
}
