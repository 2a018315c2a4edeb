package rpc

import (
	"fmt"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// A bridged network is available only on servers that have its bridge.
func TestBridgedNetworks(t *testing.T) {
	w := newFixture(t)
	for id, bridges := range map[string][]string{"A": {"br0", "br1"}, "B": {"br1"}} {
		_, err := w.store.Servers.Update(t.Context(), id, func(s *argonv1.Server) error {
			record.SetCapability(s, record.CapNetworks, true)
			s.Bridges = bridges
			return nil
		})
		w.must(err)
	}
	create := func(name, bridge string) (*argonv1.Network, error) {
		res, err := createResource[*argonv1.Network](w, name, &argonv1.NetworkSpec{
			Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: bridge}},
		})
		return res, err
	}
	office, err := create("office", "br0")
	if w.must(err); len(office.GetStatus().GetUnavailableServers()) != 1 || office.GetStatus().GetUnavailableServers()[0] != "b" {
		t.Errorf("network without a bridge on server b: %v", office)
	}
	for _, tc := range []struct {
		bridge string
		want   argonv1.ErrorReason
		says   string
	}{
		{"br0", resource.ReasonInUse, "network office"},
		{"br7", resource.ReasonUnsuitable, "available devices: br0, br1"},
		{"", resource.ReasonInvalid, "bridge: value is required"},
	} {
		if _, err := create("other", tc.bridge); reasonOf(err) != tc.want || !strings.Contains(err.Error(), tc.says) {
			t.Errorf("bridge %q: %v, want %v", tc.bridge, err, tc.want)
		}
	}
	_, err = w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB))
	w.must(err)
	if _, err := w.create(machineInNetworks("m", "office=192.0.2.7")); reasonOf(err) != resource.ReasonInvalid {
		t.Errorf("static address in a network without address management: %v", err)
	}
	published := machineInNetworks("m", "office")
	published.Spec.Ports = []*argonv1.PublishedPort{{ClusterPort: 8080, GuestPort: 80}}
	if _, err := w.create(published); reasonOf(err) != resource.ReasonInvalid {
		t.Errorf("creating a machine with a published port: %v", err)
	}
	for _, name := range []string{"m", "n"} { // Machines without addresses must not conflict.
		_, err := w.create(machineInNetworks(name, "office"))
		w.must(err)
	}
	w.testManagedAddresses()
	_, err = client.Set[*argonv1.Machine](t.Context(), w.client, &client.Change{
		Name: "m", Devices: &client.Devices{Publish: published.GetSpec().GetPorts()},
	})
	if reasonOf(err) != resource.ReasonInvalid {
		t.Errorf("publishing a port on an existing machine: %v", err)
	}
}

// testManagedAddresses checks a bridged network whose addresses Argon assigns. By default, machines
// get addresses from the network's configured range. A machine may also request any address that is
// not known to be in use.
func (w *fixture) testManagedAddresses() {
	w.t.Helper()
	servers := map[string]string{"A": "192.0.2.11", "B": "192.0.2.12"}
	for id, at := range servers {
		_, err := w.store.Servers.Update(w.t.Context(), id, func(s *argonv1.Server) error {
			s.Address = at
			return nil
		})
		w.must(err)
	}
	create := func(subnet, span, gateway string) error {
		_, err := createResource[*argonv1.Network](w, "lab", &argonv1.NetworkSpec{
			Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: "br1", Subnets: strings.Fields(subnet), Range: span, Gateway: gateway}},
		})
		return err
	}
	_, err := createResource[*argonv1.Network](w, "shop", overlay("10.7.0.0/16"))
	w.must(err)
	const subnet, span = "192.0.2.0/24", "192.0.2.100-192.0.2.101"
	for _, tc := range []struct {
		subnet, span, gateway string
		want                  argonv1.ErrorReason
		says                  string
	}{
		{"", span, "", resource.ReasonInvalid, "requires a subnet"},
		{subnet, "", "", resource.ReasonInvalid, "--range"},
		{"fd00::/64", "fd00::10-fd00::20", "", resource.ReasonInvalid, "IPv4"},
		{subnet, "192.0.2.100", "", resource.ReasonInvalid, "invalid address range"},
		{subnet, "192.0.2.100-192.0.3.1", "", resource.ReasonInvalid, "192.0.3.1 is not in"},
		{subnet, "192.0.2.100-192.0.2.255", "", resource.ReasonInvalid, "192.0.2.255 is the network or broadcast address"},
		{subnet, "192.0.2.10-192.0.2.20", "", resource.ReasonInUse, "which is in the range"},
		{subnet, span, "192.0.3.1", resource.ReasonInvalid, "192.0.3.1 is not in"},
		{subnet, span, "192.0.2.100", resource.ReasonInvalid, "gateway address 192.0.2.100 is in the range"},
		{subnet, span, "router", resource.ReasonInvalid, "not an IP address"},
		{"10.7.3.0/24", "10.7.3.4-10.7.3.9", "", resource.ReasonInUse, "of network shop"},
		{subnet, span, "192.0.2.1", 0, ""},
	} {
		if err := create(tc.subnet, tc.span, tc.gateway); reasonOf(err) != tc.want || err != nil && !strings.Contains(err.Error(), tc.says) {
			w.t.Errorf("%s, %s, %s: %v, want %v", tc.subnet, tc.span, tc.gateway, err, tc.want)
		}
	}
	if _, err := createResource[*argonv1.Network](w, "more", overlay("192.0.0.0/16")); reasonOf(err) != resource.ReasonInUse {
		w.t.Errorf("overlay that overlaps the bridged network: %v", err)
	}
	for i, tc := range []struct {
		address string
		want    argonv1.ErrorReason
	}{
		{"", 0},
		{"=192.0.2.20", 0},
		{"=192.0.2.20", resource.ReasonInUse},
		{"=192.0.2.12", resource.ReasonInvalid},
		{"=192.0.2.1", resource.ReasonInvalid},
		{"=192.0.3.4", resource.ReasonInvalid},
		{"=192.0.2.255", resource.ReasonInvalid},
		{"", 0},
		{"", resource.ReasonTooMany},
	} {
		res, err := w.create(machineInNetworks(fmt.Sprint("lab", i), "lab"+tc.address))
		if reasonOf(err) != tc.want {
			w.t.Errorf("a machine at %q: %v, want %v", tc.address, err, tc.want)
		}
		if err == nil {
			got := res.GetResource().GetMachine().GetSpec().GetNetworks()[0].GetAddresses()[0]
			if in := strings.HasPrefix(got, "192.0.2.10"); in != (tc.address == "") {
				w.t.Errorf("requested %q, got %s", tc.address, got)
			}
		}
	}
}

// Bridges are created for a NIC only on request, and each VLAN belongs to one network.
func TestNICs(t *testing.T) {
	w := newFixture(t)
	for id, nics := range map[string][]*argonv1.HostNic{"A": {{Name: "eth0", Own: true}}, "B": {{Name: "eth0", Problem: "cut off"}}} {
		_, err := w.store.Servers.Update(t.Context(), id, func(s *argonv1.Server) error {
			record.SetCapability(s, record.CapNetworks, true)
			record.SetCapability(s, record.CapVLANs, false)
			s.Nics = nics
			return nil
		})
		w.must(err)
	}
	create := func(name string, lan *argonv1.Bridged) (*argonv1.Network, error) {
		return createResource[*argonv1.Network](w, name, &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: lan}})
	}
	refused := func(lan *argonv1.Bridged, want argonv1.ErrorReason, says string) {
		t.Helper()
		if _, err := create("bad", lan); reasonOf(err) != want || !strings.Contains(err.Error(), says) {
			t.Errorf("%v: %v, want %v", lan, err, want)
		}
	}
	refused(&argonv1.Bridged{Bridge: "eth0"}, resource.ReasonUnsuitable, "is a NIC")
	refused(&argonv1.Bridged{Bridge: "eth7", Nic: true}, resource.ReasonUnsuitable, "available devices: eth0")
	refused(&argonv1.Bridged{Bridge: "eth0", Vlan: 20}, resource.ReasonUnsuitable, "module 8021q")
	for says, peer := range map[string]*argonv1.BgpPeer{
		"not a valid unicast IP address": {Address: "router", As: 64512, OwnAs: 64512}, "own_as: value is required": {Address: "192.0.2.1", As: 64512},
	} {
		refused(&argonv1.Bridged{Bridge: "eth0", Nic: true, BgpPeer: peer}, resource.ReasonInvalid, says)
	}
	office, err := create("office", &argonv1.Bridged{Bridge: "eth0", Nic: true})
	if w.must(err); strings.Join(office.GetStatus().GetUnavailableServers(), " ") != "a b" || strings.Join(office.GetStatus().GetProblems(), " ") != "b: cut off" {
		t.Errorf("before the servers have created their bridges: %v", office)
	}
	_, err = w.store.Servers.Update(t.Context(), "A", func(s *argonv1.Server) error { record.SetCapability(s, record.CapVLANs, true); return nil })
	w.must(err)
	phones, err := create("phones", &argonv1.Bridged{Bridge: "eth0", Vlan: 20})
	if w.must(err); strings.Join(phones.GetStatus().GetUnavailableServers(), " ") != "b" || !strings.Contains(strings.Join(phones.GetStatus().GetProblems(), " "), "b: its kernel does not support VLANs") {
		t.Errorf("VLAN that server b does not support: %v", phones)
	}
	refused(&argonv1.Bridged{Bridge: "eth0", Vlan: 20}, resource.ReasonInUse, "network phones")
	refused(&argonv1.Bridged{Bridge: "eth0", Vlan: 4095}, resource.ReasonInvalid, "at most 4094")
	refused(&argonv1.Bridged{Bridge: "eth0", Vlan: 21, Nic: true}, resource.ReasonInvalid, "gets its own bridge")
}
