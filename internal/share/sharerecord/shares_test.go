package sharerecord

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// testState returns a catalog with the share "home" in network n, and several workloads.
func testState(t *testing.T) *catalog.State {
	st := catalog.NewState()
	for name, text := range map[string]string{
		"home": `instance_of {app: "home"} assignment {server_id: "a"} spec {networks {network_id: "n" addresses: ["fd00::2", "10.0.0.2"]}
			container {export {allow {cidr: "10.0.0.0/8"} allow {cidr: "10.1.0.0/16" read_only: true} allow {cidr: "10.0.0.4"}}}}`,
		"dev": `assignment {server_id: "b"} spec {shares {name: "home" path: "/a" read_only: true} shares {name: "home"}
			networks {network_id: "n" addresses: "10.0.0.3"} networks {network_id: "other" addresses: "10.9.0.3"}}`,
		"web-1":    `instance_of {app: "web" app_id: "web"} spec {shares {name: "home" path: "/www" read_only: true} networks {network_id: "n" addresses: "10.0.0.4"}}`,
		"stranger": `spec {shares {name: "gone" path: "/x"} networks {network_id: "n" addresses: "10.0.0.5"}}`,
	} {
		m := &catalogv1.Machine{}
		if err := prototext.Unmarshal(fmt.Appendf(nil, `meta {id: %q name: %[1]q} %s`, name, text), m); err != nil {
			t.Fatal(err)
		}
		st.Machines.Put(name, m)
	}
	st.Apps.Put("web", &catalogv1.App{Meta: &argonv1.Meta{Id: "web", Name: "web"}})
	return st.Relink()
}

func TestExport(t *testing.T) {
	st := testState(t)
	var got []string
	for _, c := range Export(st, st.Machines.Get("home")).Clients {
		got = append(got, fmt.Sprintf("%s ro=%t on=%s", c.Prefix, c.ReadOnly, c.ServerID))
	}
	want := []string{"10.0.0.3/32 ro=false on=b", "10.0.0.4/32 ro=true on=", "10.1.0.0/16 ro=true on=", "10.0.0.0/8 ro=false on="}
	if !slices.Equal(got, want) {
		t.Errorf("clients = %q, want %q", got, want)
	}
	if got, want := Users(st, "home"), []string{"app web", "machine dev"}; !slices.Equal(got, want) {
		t.Errorf("users = %q, want %q", got, want)
	}
}

// NAT gives every workload its server's address, so a CIDR must not admit the servers.
func TestExportDeniesServers(t *testing.T) {
	st := testState(t)
	st.Servers.Put("a", &argonv1.Server{Address: "10.2.0.1", HostAddresses: []string{"10.3.0.1/16", "192.0.2.1/24"}})
	st.FloatingIPs.Put("f", &catalogv1.FloatingIP{
		Spec: &argonv1.FloatingIPSpec{Ips: []string{"10.4.0.1"}, To: &argonv1.FloatingIPTarget{MachineId: "home"}},
	})
	e := Export(st.Relink(), st.Machines.Get("home"))
	for address, want := range map[string]bool{"10.2.0.1": false, "10.3.0.1": false, "10.4.0.1": false, "10.2.0.2": true} {
		if _, got := e.Match(netip.MustParseAddr(address)); got != want {
			t.Errorf("access of %s = %t, want %t", address, got, want)
		}
	}
}

func TestExportNeverDeniesTheUnspecifiedAddress(t *testing.T) {
	st := testState(t)
	st.Servers.Put("a", &argonv1.Server{Address: "10.2.0.1", DataAddress: "::", HostAddresses: []string{"0.0.0.0/8"}})
	if list := natAddresses(st, nil); slices.ContainsFunc(list, netip.Addr.IsUnspecified) {
		t.Errorf("got %v", list)
	}
}

func TestMounts(t *testing.T) {
	st := testState(t)
	if got, err := Mounts(st, st.Machines.Get("dev")); err != nil || fmt.Sprint(got) != "[{home 10.0.0.2 /a true false <nil> <nil>}]" {
		t.Errorf("mounts of dev = %v, %v", got, err)
	}
	if got, err := Mounts(st, st.Machines.Get("stranger")); err == nil {
		t.Errorf("mounts of a missing share = %v, want an error", got)
	}
}

func TestParseCIDR(t *testing.T) {
	for text, want := range map[string]string{
		"192.0.2.7": "192.0.2.7/32", "2001:DB8::/32": "2001:db8::/32", "0.0.0.0/0": "0.0.0.0/0",
		"192.0.2.7/24": "", "fe80::1%eth0": "", "::ffff:192.0.2.7": "", "*; }": "", "": "",
	} {
		if got, err := ParseCIDR(text); (err != nil) != (want == "") || err == nil && got.String() != want {
			t.Errorf("ParseCIDR(%q) = %v, %v, want %q", text, got, err, want)
		}
	}
}
