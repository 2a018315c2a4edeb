package rpc

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

func TestTraceNetwork(t *testing.T) {
	w := newFirewallFixture(t)
	for what, tt := range map[string]struct {
		req  *argonv1.TraceNetworkRequest
		want argonv1.ErrorReason
	}{
		"two machines":        {&argonv1.TraceNetworkRequest{From: "web", To: "db", Port: 80}, argonv1.ErrorReason_ERROR_REASON_UNSPECIFIED},
		"unknown source":      {&argonv1.TraceNetworkRequest{From: "none", To: "db"}, resource.ReasonNotFound},
		"unknown destination": {&argonv1.TraceNetworkRequest{From: "web", To: "none"}, resource.ReasonNotFound},
		"invalid port":        {&argonv1.TraceNetworkRequest{From: "web", To: "db", Port: 1 << 16}, resource.ReasonInvalid},
		"UDP needs a port":    {&argonv1.TraceNetworkRequest{From: "web", To: "db", Udp: true}, resource.ReasonInvalid},
		"external name":       {&argonv1.TraceNetworkRequest{From: "web", To: "example.org"}, argonv1.ErrorReason_ERROR_REASON_UNSPECIFIED},
	} {
		res, err := call(t, w.networks.TraceNetwork, tt.req)
		if reasonOf(err) != tt.want {
			t.Errorf("%s: %v, want %v", what, err, tt.want)
		}
		if err == nil && !strings.Contains(res.GetDropReason(), "web is not running") {
			t.Errorf("%s: drop reason = %q", what, res.GetDropReason())
		}
	}
}

// TestTraceQueriesServer checks that a packet trace looks up the outbound route on the server that
// runs the machine, because only that server knows the route.
func TestTraceQueriesServer(t *testing.T) {
	w := newFixture(t)
	route := func(source string) func(netip.Addr) (netip.Addr, string, error) {
		return func(netip.Addr) (netip.Addr, string, error) { return netip.MustParseAddr(source), "eth0", nil }
	}
	there := *w.env
	there.ServerID, there.Route = "B", route("203.0.113.2")
	b := &fixture{t: t, local: &fakeLocal{env: &there}}
	b.serve(ForSocket(New(b.local, w.env.Log).Handler()))
	w.setPeers(onePeer{"B", b.listener})
	w.env.Route = route("203.0.113.1")
	for on, want := range map[string]string{"A": "egress from a with source 203.0.113.1", "B": "egress from b with source 203.0.113.2"} {
		w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{
			Meta: &argonv1.Meta{Name: "on" + on}, Assignment: &catalogv1.Assignment{ServerId: on}, Status: &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING},
		}))
		res, err := call(t, w.networks.TraceNetwork, &argonv1.TraceNetworkRequest{From: "on" + on, To: "198.51.100.7"})
		if err != nil || !slices.Contains(res.GetHops(), want) {
			t.Errorf("got %v, %v, want hop %q", res, err, want)
		}
	}
	if _, err := call(t, w.servers.FindRoute, &argonv1.FindRouteRequest{Address: "there"}); reasonOf(err) != resource.ReasonInvalid {
		t.Errorf("FindRoute with an invalid address: %v", err)
	}
}
