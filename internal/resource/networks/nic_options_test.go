package networks

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func fromText[M proto.Message](t *testing.T, m M, text string) M {
	t.Helper()
	if err := prototext.Unmarshal([]byte(text), m); err != nil {
		t.Fatal(err)
	}
	return m
}

func TestNICOptions(t *testing.T) {
	st := resourcetest.NewState("a")
	for name, spec := range map[string]string{"shop": `overlay {subnets: "10.7.0.0/24"}`, "lan": `bridged {bridge: "br0"}`} {
		st.Networks.Put(name, &catalogv1.Network{Meta: &argonv1.Meta{Id: name, Name: name}, Spec: fromText(t, &argonv1.NetworkSpec{}, spec)})
	}
	st.Machines.Put("M", fromText(t, &catalogv1.Machine{}, `meta {id: "M" name: "db"}
		spec {networks {network_id: "shop" mac: "52:54:00:00:00:0a" addresses: "10.7.0.3" allowed_ips: "10.7.0.100"}}`))
	st = st.Relink()
	const ok, grant = "accepted", "needs a grant"
	for _, tc := range []struct{ network, nic, want string }{
		{"shop", `aliases: "My_db.example" allowed_ips: "10.7.0.100" allowed_macs: "00:00:5e:00:01:07"`, ok},
		{"shop", `allowed_ips: "0.0.0.0/0"`, grant},
		{"shop", `allowed_ips: "192.0.2.99"`, grant},
		{"shop", `no_anti_spoofing: true`, grant},
		{"lan", `allowed_macs: "00:00:5e:00:01:07"`, grant},
		{"lan", `trunk_vlans: 10`, grant},
		{"shop", `aliases: "a..b"`, "invalid alias"},
		{"shop", `aliases: "db.other.ARGON"`, "reserved"},
		{"lan", `aliases: "db"`, "require an overlay"},
		{"user", `no_anti_spoofing: true`, "require an overlay or bridged"},
		{"shop", `dns_ipv6: true`, "only to apps"},
		{"shop", `allowed_ips: "10.7.0.9/24"`, "invalid allowed IP"},
		{"shop", `allowed_ips: "10.7.0.1"`, "gateway"},
		{"shop", `allowed_ips: "10.7.0.3"`, "belongs to machine db"},
		{"shop", `addresses: "10.7.0.100"`, "machine db has the address"},
		{"shop", `allowed_macs: "52:54:00:00:00:0A"`, "belongs to machine db"},
		{"shop", `trunk_vlans: 10`, "requires a bridged network"},
		{"lan", `trunk_vlans: 4095`, "invalid trunk VLAN"},
	} {
		m := fromText(t, &catalogv1.Machine{}, fmt.Sprintf(`meta {id: "W" name: "web"} spec {networks {network_id: %q %s}}`, tc.network, tc.nic))
		got := ok
		if err := cmp.Or(CheckNetworks("web", m.GetSpec().GetNetworks()), JoinNetworks(st, m)); err != nil {
			got = err.Error()
		} else if slices.ContainsFunc(tenancy.NeedsOf(st, m), func(n tenancy.Need) bool { return n.Feature == argonv1.HostAccess_HOST_ACCESS_SPOOFING }) {
			got = grant
		}
		if !strings.Contains(got, tc.want) {
			t.Errorf("%s in network %s: got %q, want %q", tc.nic, tc.network, got, tc.want)
		}
	}
}

func TestFreeSubnetAvoidsRoutes(t *testing.T) {
	for routes, want := range map[string]string{
		"10.128.0.0/15":                          "10.130.0.0/16",
		"10.0.0.0/8":                             "172.24.0.0/16",
		"10.0.0.0/8 172.16.0.0/12 10.128.0.0/16": "10.129.0.0/16",
	} {
		st := catalog.NewState()
		st.Servers.Put("a", &argonv1.Server{HostRoutes: strings.Fields(routes), Roles: record.AllRoles()})
		if got, err := freeSubnet(st, nil); err != nil || got.String() != want {
			t.Errorf("routes %s: got %s, %v; want %s", routes, got, err, want)
		}
		st.Servers.Put("confined", &argonv1.Server{HostRoutes: []string{"10.128.0.0/10", "10.192.0.0/10", "172.24.0.0/13"}})
		if _, err := freeSubnet(st, nil); err != nil {
			t.Errorf("a confined server's routes leave no subnet: %v", err)
		}
	}
}
