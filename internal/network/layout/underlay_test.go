package layout

import (
	"fmt"
	"net/netip"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestUnderlay(t *testing.T) {
	b := &argonv1.Server{Address: "192.0.2.2", DataAddress: "2001:db8::2", ApiPort: 8443, DataPort: 7441, Roles: record.AllRoles()}
	st := &catalog.State{}
	st.Servers.Put("a", &argonv1.Server{Address: "192.0.2.1", Roles: record.AllRoles()})
	st.Servers.Put("b", b)
	const want = "{192.0.2.1 invalid IP false [] [192.0.2.1 192.0.2.2 2001:db8::2] [7440 7441 7442 7443 7444 7445 7446 7447 8443] [] []}"
	for _, n := range complete(st, "a", make([]Network, 2)) {
		if got := fmt.Sprint(n.Underlay); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	for _, change := range []*argonv1.Server{{DataAddress: "2001:db8::3", Roles: record.AllRoles()}, {EtcdPort: 9000, Roles: record.AllRoles()}} {
		changed := proto.CloneOf(b)
		proto.Merge(changed, change)
		if !ChangedByServer(b, changed) {
			t.Errorf("%v does not update the rules", change)
		}
	}
}

func TestUnderlayIncludesDeployedCeph(t *testing.T) {
	st := catalog.NewState()
	st.Servers.Put("a", &argonv1.Server{Address: "192.0.2.1"})
	st.Stores.Put("big", &catalogv1.Store{Deployment: &argonv1.CephDeployment{}})
	for to, want := range map[string]bool{"192.0.2.1:3300": true, "192.0.2.1:7300": true, "192.0.2.1:7301": false, "192.0.2.9:3300": false} {
		if got := UnderlayOf(st, "a").IsClusterPort(netip.MustParseAddrPort(to)); got != want {
			t.Errorf("IsClusterPort(%s) = %t, want %t", to, got, want)
		}
	}
}

func TestUnderlayIncludesTheClientsOfExternalCeph(t *testing.T) {
	st, voter := catalog.NewState(), &argonv1.Server{HostAddresses: []string{"10.9.0.1/24"}, Roles: record.AllRoles()}
	st.Servers.Put("a", voter)
	st.Servers.Put("b", &argonv1.Server{HostAddresses: []string{"10.9.0.2/24"}, Roles: []argonv1.Role{record.RoleCompute}})
	st.Stores.Put("big", &catalogv1.Store{Status: &catalogv1.StoreStatus{DaemonAddresses: []string{"10.9.0.7"}}})
	if got := UnderlayOf(st, "b").StorageClients; fmt.Sprint(got) != "[10.9.0.1]" {
		t.Errorf("got %v, want the voter's address", got)
	}
	if !ChangedByServer(voter, &argonv1.Server{Roles: record.AllRoles()}) {
		t.Error("a change of the voter's addresses does not update the rules")
	}
}

func TestUnderlayIncludesConsoleIP(t *testing.T) {
	st := &catalog.State{Cluster: &argonv1.Cluster{Settings: &argonv1.Settings{ConsoleIp: "192.0.2.100"}}}
	if !UnderlayOf(st, "a").IsClusterPort(netip.MustParseAddrPort("192.0.2.100:7440")) {
		t.Error("workloads can reach the API on the console IP")
	}
}

func TestTunnelsAvoidAFailedMainNetwork(t *testing.T) {
	server := func(main, data string, down bool) *argonv1.Server {
		return &argonv1.Server{Address: main, DataAddress: data, MainNetworkDown: down}
	}
	for name, tc := range map[string]struct {
		from, to *argonv1.Server
		want     string
	}{
		"healthy":         {server("192.0.2.1", "10.0.0.1", false), server("192.0.2.2", "10.0.0.2", false), "192.0.2.2"},
		"own link":        {server("192.0.2.1", "10.0.0.1", true), server("192.0.2.2", "10.0.0.2", false), "10.0.0.2"},
		"the other link":  {server("192.0.2.1", "10.0.0.1", false), server("192.0.2.2", "10.0.0.2", true), "10.0.0.2"},
		"no data network": {server("192.0.2.1", "", false), server("192.0.2.2", "10.0.0.2", true), "192.0.2.2"},
		"another family":  {server("192.0.2.1", "fd00::1", true), server("192.0.2.2", "fd00::2", true), "192.0.2.2"},
	} {
		if got := remoteAddress(tc.from, tc.to).String(); got != tc.want {
			t.Errorf("%s: got %s, want %s", name, got, tc.want)
		}
	}
}
