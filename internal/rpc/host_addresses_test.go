package rpc

import (
	"errors"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
)

// An IP address that is assigned to any of a server's interfaces cannot also be used by a network,
// a machine or a floating IP.
func TestHostAddresses(t *testing.T) {
	w := newFixture(t)
	w.agents()
	w.createTestNetworks("web@shop")
	_, err := w.store.Servers.Update(t.Context(), "A", func(s *argonv1.Server) error {
		s.Bridges, s.HostAddresses = []string{"br0", "br1"}, []string{"10.91.0.1/24", "192.0.2.1/24"}
		return nil
	})
	w.must(err)
	lan := func(name, span string) error {
		_, err := createResource[*argonv1.Network](w, name, &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{
			Bridged: &argonv1.Bridged{Bridge: "br1", Subnets: []string{"10.91.0.0/24"}, Range: span, Gateway: "10.91.0.254"},
		}})
		return err
	}
	tooNear := lan("lab", "10.91.0.1-10.91.0.9")
	w.must(lan("lab", "10.91.0.100-10.91.0.109"))
	w.must(w.store.Stores.Create(t.Context(), &catalogv1.Store{
		Meta: &argonv1.Meta{Name: "big"}, Status: &catalogv1.StoreStatus{DaemonAddresses: []string{"10.91.0.7", "10.92.0.7"}},
	}))
	asks := func(name, ip string) error {
		_, err := w.create(machineInNetworks(name, "lab="+ip))
		return err
	}
	for what, tc := range map[string]struct {
		err  error
		says string
	}{
		"network containing a server address":      {w.createOverlay("192.0.2.0/24"), "of server a"},
		"range containing a server address":        {tooNear, "server a has 10.91.0.1"},
		"machine with a server address":            {asks("m", "10.91.0.1"), "server a has the address 10.91.0.1"},
		"floating IP with a server address":        {w.createFloatingIP("new", "lab", "10.91.0.1", "web"), "server a has 10.91.0.1"},
		"floating IP with the gateway address":     {w.createFloatingIP("new", "lab", "10.91.0.254", "web"), "gateway"},
		"floating IP with the broadcast address":   {w.createFloatingIP("new", "lab", "10.91.0.255", "web"), "network or broadcast address"},
		"floating IP outside the servers' subnets": {w.createFloatingIP("new", "office", "198.51.100.7", "web"), "none would answer"},
		"machine with a monitor's address":         {asks("m", "10.91.0.7"), "a Ceph store has"},
		"floating IP with a monitor's address":     {w.createFloatingIP("new", "lab", "10.91.0.7", "web"), "a Ceph store has"},
		"network containing a monitor's address":   {w.createOverlay("10.92.0.0/24"), "of a Ceph store"},
		"machine with an invalid address":          {asks("m", "foo"), "invalid IP address"},
	} {
		if tc.err == nil || !strings.Contains(tc.err.Error(), tc.says) {
			t.Errorf("%s: %v, want %q", what, tc.err, tc.says)
		}
	}
	w.must(w.createFloatingIP("site", "office", "192.0.2.50", "web"))
}

// A workload that answers at a monitor's address can take over Ceph's clients.
func TestNoWorkloadAnswersForAMonitor(t *testing.T) {
	w := newFixture(t)
	w.agents()
	w.createTestNetworks("web@shop")
	w.changeServer("A", func(s *argonv1.Server) {
		s.Bridges, s.HostAddresses = []string{"br0", "br1"}, []string{"10.91.0.1/24", "192.0.2.1/24"}
	})
	addStore := func(monitors string) error {
		_, err := createResource[*argonv1.Store](w, "big", &argonv1.StoreSpec{
			External: &argonv1.CephConnection{Monitors: monitors, User: "argon", Pool: "rbd"}, Key: deploy.NewKey(),
		})
		return err
	}
	publish := func(name string, port uint32) error {
		m := machineInNetworks(name, "shop")
		m.Spec.Ports = []*argonv1.PublishedPort{{ClusterPort: port, GuestPort: 80}}
		_, err := w.create(m)
		return err
	}
	fails := func(err error, says string) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("got %v, want %q", err, says)
		}
	}
	_, err := createResource[*argonv1.Network](w, "lab", &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{
		Bridged: &argonv1.Bridged{Bridge: "br1", Subnets: []string{"10.91.0.0/24"}, Range: "10.91.0.100-10.91.0.100"},
	}})
	w.must(err)
	_, err = w.create(machineInNetworks("squatter", "lab=10.91.0.7"))
	w.must(errors.Join(err, w.createOverlay("10.92.0.0/24"), w.createFloatingIP("site", "office", "192.0.2.50", "web")))
	fails(addStore("10.91.0.7"), "belongs to machine squatter")
	fails(addStore("10.92.0.7"), "belongs to network")
	fails(addStore("192.0.2.50"), "belongs to floating-ip site")
	fails(addStore("192.0.2.1:4000"), "port 4000 on server a")
	fails(addStore("127.9.9.9:4000"), "port 4000 on every server")
	w.must(publish("early", 6789))
	fails(addStore("192.0.2.1"), "Ceph needs port 6789")

	w.must(w.store.Stores.Create(t.Context(), &catalogv1.Store{
		Meta: &argonv1.Meta{Name: "big"}, Status: &catalogv1.StoreStatus{DaemonAddresses: []string{"10.91.0.100"}},
	}))
	fails(publish("late", 3300), "reserved for the Ceph daemons of store big")
	w.must(publish("other", 7000))
	_, err = w.create(machineInNetworks("automatic", "lab"))
	fails(err, "exhausted")
}
