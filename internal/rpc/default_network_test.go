package rpc

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// A new cluster gets a default network if its first server supports networks. Machines join the
// default network unless their spec says otherwise.
func TestFirstNetwork(t *testing.T) {
	for _, test := range []struct {
		name    string
		can     bool
		subnets []string
		want    string // the network's first subnet, or empty for no network
		fails   string
	}{
		{name: "usual", can: true, want: "10.128.0.0/16"},
		{name: "another subnet", can: true, subnets: []string{"10.20.0.0/24"}, want: "10.20.0.0/24"},
		{name: "none", can: true, subnets: []string{"none"}},
		{name: "networks unsupported"},
		{name: "invalid subnet", can: true, subnets: []string{"10.20.0.1"}, fails: "invalid subnet"},
	} {
		t.Run(test.name, func(t *testing.T) {
			w := newFixture(t)
			w.agents()
			w.local.first = &argonv1.Server{Roles: record.AllRoles()}
			record.SetCapability(w.local.first, record.CapNetworks, test.can)
			_, err := call(t, w.cluster.Init, &argonv1.InitRequest{ClusterName: "x", ServerName: "a", Subnets: test.subnets})
			if test.fails != "" {
				if err == nil || !strings.Contains(err.Error(), test.fails) {
					t.Fatalf("got %v, want an error with %q", err, test.fails)
				}
				return
			}
			w.must(err)
			_, err = w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB))
			w.must(err)
			for name, networks := range map[string][]string{"web": nil, "alone": {"user"}} {
				res, err := w.create(machineInNetworks(name, networks...))
				w.must(err)
				is := res.GetResource().GetMachine().GetSpec().GetNetworks()
				if in := is[0].GetNetworkId() != ""; len(is) != 1 || in != (name == "web" && test.want != "") {
					t.Errorf("machine %s has the interfaces %v", name, is)
				}
			}
			list, err := client.List[*argonv1.Network](w.t.Context(), w.client, "", nil)
			w.must(err)
			got := ""
			for _, n := range list {
				got += n.GetSpec().GetOverlay().GetSubnets()[0]
			}
			if got != test.want {
				t.Errorf("initial subnet = %q, want %q", got, test.want)
			}
		})
	}
}
