package rpc

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// What a server's host has on any of its links is nobody else's: no network's, no machine's, and
// no address's that follows one.
func TestHostAddresses(t *testing.T) {
	w := newWorld(t)
	w.agents()
	w.office("web@shop")
	_, err := w.store.Servers.Update(t.Context(), "A", func(s *argonv1.Server) error {
		s.Bridges, s.HostAddresses = []string{"br0", "br1"}, []string{"10.91.0.1/24", "192.0.2.1/24"}
		return nil
	})
	w.must(err)
	lan := func(name, span string) error {
		_, err := call(t, w.networks.CreateNetwork, &argonv1.CreateNetworkRequest{Name: name, Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{
			Bridged: &argonv1.Bridged{Bridge: "br1", Subnets: []string{"10.91.0.0/24"}, Range: span, Gateway: "10.91.0.254"},
		}}})
		return err
	}
	tooNear := lan("lab", "10.91.0.1-10.91.0.9")
	w.must(lan("lab", "10.91.0.100-10.91.0.109"))
	asks := func(name, ip string) error {
		_, err := call(t, w.machines.CreateMachine, joins(name, "lab="+ip))
		return err
	}
	for what, tc := range map[string]struct {
		err  error
		says string
	}{
		"a network with its subnet":       {w.overlap("192.0.2.0/24"), "server a has"},
		"a range with its address":        {tooNear, "server a has 10.91.0.1"},
		"a machine":                       {asks("m", "10.91.0.1"), "server a has the address 10.91.0.1"},
		"an address that follows":         {w.follow("new", "lab", "10.91.0.1", "web"), "server a has 10.91.0.1"},
		"one that the gateway has":        {w.follow("new", "lab", "10.91.0.254", "web"), "gateway"},
		"one that is for all":             {w.follow("new", "lab", "10.91.0.255", "web"), "not for one machine"},
		"one that none would answer for":  {w.follow("new", "office", "198.51.100.7", "web"), "none would answer"},
		"what is no address of a machine": {asks("m", "foo"), "no IP address"},
	} {
		if tc.err == nil || !strings.Contains(tc.err.Error(), tc.says) {
			t.Errorf("%s: %v, want %q", what, tc.err, tc.says)
		}
	}
	w.must(w.follow("site", "office", "192.0.2.50", "web"))
}
