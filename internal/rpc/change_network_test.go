package rpc

import (
	"fmt"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
)

// TestSetNetwork checks that a change to a bridged network cannot exclude or conflict with
// addresses in use.
func TestSetNetwork(t *testing.T) {
	w := newFixture(t)
	w.createTestNetworks("web@shop", "desk@office")
	for id, at := range map[string]string{"A": "192.0.2.11", "B": "192.0.2.12"} {
		_, err := w.store.Servers.Update(t.Context(), id, func(s *argonv1.Server) error {
			s.Address, s.Bridges, s.HostAddresses = at, []string{"br0", "br1"}, []string{at + "/24"}
			return nil
		})
		w.must(err)
	}
	lab := &argonv1.Bridged{
		Bridge: "br1", Subnets: []string{"192.0.2.0/24"}, Range: "192.0.2.100-192.0.2.110", Gateway: "192.0.2.1",
		BgpPeer: &argonv1.BgpPeer{Address: "192.0.2.1", As: 64512, OwnAs: 64512, Password: "secret"},
	}
	res, err := createResource[*argonv1.Network](w, "lab", &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: lab}})
	if w.must(err); strings.Contains(res.String(), "secret") {
		t.Errorf("response leaks the BGP password: %v", res)
	}
	for name, at := range map[string]string{"low": "192.0.2.20", "high": "192.0.2.105"} {
		_, err := w.create(machineInNetworks(name, "lab="+at))
		w.must(err)
	}
	w.must(w.createFloatingIP("near", "lab", "192.0.2.50", "web", 443))
	w.must(w.createFloatingIP("far", "lab", "203.0.113.7", "web", 80))
	for _, tc := range []struct {
		what, network string
		lan           *argonv1.Bridged
		paths         string
		want          argonv1.ErrorReason
		says          string
	}{
		{"range excludes a machine's address", "lab", &argonv1.Bridged{Range: "192.0.2.100-192.0.2.104"}, "bridged.range", resource.ReasonInUse, "machine high has address 192.0.2.105"},
		{"range includes a floating IP", "lab", &argonv1.Bridged{Range: "192.0.2.50-192.0.2.110"}, "bridged.range", resource.ReasonInUse, "floating-ip near has 192.0.2.50"},
		{"range outside the subnet", "lab", &argonv1.Bridged{Range: "192.0.2.100-192.0.3.110"}, "bridged.range", resource.ReasonInvalid, "192.0.3.110 is not in"},
		{"no range", "lab", nil, "bridged.range", resource.ReasonInvalid, "addresses that are free"},
		{"gateway outside the subnet", "lab", &argonv1.Bridged{Gateway: "192.0.3.1"}, "bridged.gateway", resource.ReasonInvalid, "192.0.3.1 is not in"},
		{"gateway is a machine's address", "lab", &argonv1.Bridged{Gateway: "192.0.2.20"}, "bridged.gateway", resource.ReasonInUse, "machine low has 192.0.2.20"},
		{"gateway is a floating IP", "lab", &argonv1.Bridged{Gateway: "192.0.2.50"}, "bridged.gateway", resource.ReasonInUse, "floating-ip near has address 192.0.2.50"},
		{"remove a BGP peer that a floating IP needs", "lab", nil, "bridged.bgp_peer", resource.ReasonInUse, "floating-ip far"},
		{"no AS", "lab", &argonv1.Bridged{BgpPeer: &argonv1.BgpPeer{Address: "192.0.2.1"}}, "bridged.bgp_peer", resource.ReasonInvalid, "bgp_peer.as: value is required"},
		{"change the bridge", "lab", &argonv1.Bridged{Bridge: "br0"}, "bridged.bridge", resource.ReasonInvalid, "cannot be changed"},
		{"not a bridged network", "shop", &argonv1.Bridged{Gateway: "192.0.2.1"}, "bridged.gateway", resource.ReasonInvalid, "--bridge"},
		{"externally managed addresses", "office", &argonv1.Bridged{Gateway: "192.0.2.1"}, "bridged.gateway", resource.ReasonInvalid, "requires a subnet"},
		{"unknown network", "none", nil, "bridged.gateway", resource.ReasonNotFound, "none"},
		{"extend the range", "lab", &argonv1.Bridged{Range: "192.0.2.90-192.0.2.120"}, "bridged.range", 0, ""},
		{"password too long", "lab", &argonv1.Bridged{BgpPeer: &argonv1.BgpPeer{Password: strings.Repeat("x", 81)}}, "bridged.bgp_peer.password", resource.ReasonInvalid, "80 bytes"},
		{"too many hops", "lab", &argonv1.Bridged{BgpPeer: &argonv1.BgpPeer{Hops: 256}}, "bridged.bgp_peer.hops", resource.ReasonInvalid, "255"},
		{"change the peer address", "lab", &argonv1.Bridged{BgpPeer: &argonv1.BgpPeer{Address: "2001:db8::1"}}, "bridged.bgp_peer.address", 0, ""},
		{"change the AS", "lab", &argonv1.Bridged{BgpPeer: &argonv1.BgpPeer{As: 64513}}, "bridged.bgp_peer.as", 0, ""},
		{"no gateway", "lab", nil, "bridged.gateway", 0, ""},
	} {
		_, err := updateSpec[*argonv1.Network](w, tc.network, 0, &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: tc.lan}}, tc.paths)
		if reasonOf(err) != tc.want || err != nil && !strings.Contains(err.Error(), tc.says) {
			t.Errorf("%s: %v, want %v, %q", tc.what, err, tc.want, tc.says)
		}
	}
	peer := &argonv1.BgpPeer{Address: "2001:db8::1", As: 64513, OwnAs: 64512, Password: "secret"}
	for ip, want := range map[string]string{"2001:DB8::1": "BGP peer has", "192.0.2.255": "192.0.2.255", "192.0.2.0": "192.0.2.0"} {
		if err := w.createFloatingIP("reserved", "lab", ip, "web", 179); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("floating IP %s: got %v, want %q", ip, err, want)
		}
	}
	n, err := w.store.Networks.ByName(t.Context(), "lab")
	w.must(err)
	if got := n.GetSpec().GetBridged(); got.GetRange() != "192.0.2.90-192.0.2.120" || got.GetGateway() != "" || got.GetBgpPeer().String() != peer.String() || got.GetBridge() != "br1" {
		t.Errorf("bridged spec = %v", got)
	}
}

// TestRenameNetwork checks that a rename frees the old name and keeps the machines attached.
func TestRenameNetwork(t *testing.T) {
	w := newFixture(t)
	w.createTestNetworks("web@shop")
	rename := func(from, to string) error {
		_, err := client.Rename[*argonv1.Network](w.t.Context(), w.client, from, to)
		return err
	}
	for to, want := range map[string]argonv1.ErrorReason{"office": resource.ReasonExists, "user": resource.ReasonInvalid, "a b": resource.ReasonInvalid} {
		if err := rename("shop", to); reasonOf(err) != want {
			t.Errorf("rename to %s: %v, want %v", to, err, want)
		}
	}
	w.must(rename("shop", "shop"))
	w.must(rename("shop", "store"))
	res, err := client.Get[*argonv1.Network](w.t.Context(), w.client, "store")
	if err != nil || len(res.GetStatus().GetMembers()) != 1 {
		t.Errorf("members after rename: %v, %v", res.GetStatus().GetMembers(), err)
	}
	if err := rename("shop", "other"); reasonOf(err) != resource.ReasonNotFound {
		t.Errorf("rename by the old name: %v", err)
	}
	_, err = createResource[*argonv1.Network](w, "shop", &argonv1.NetworkSpec{})
	w.must(err)
	w.must(rename("shop", "third"))
}
