package layout

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// TestOf checks that Of returns the networks of the machines that are on a server or migrating to
// it. Each returned network must list all of its machine interfaces.
func TestOf(t *testing.T) {
	st := catalog.NewState()
	for i, id := range []string{"a", "b", "c"} {
		st.Servers.Put(id, &argonv1.Server{Meta: &argonv1.Meta{Id: id, Name: id}, Roles: record.AllRoles(), Address: fmt.Sprintf("192.0.2.%d", i+1)})
	}
	for i, id := range []string{"shop", "lab", "far"} {
		st.Networks.Put(id, &catalogv1.Network{Meta: &argonv1.Meta{Id: id, Name: id}, Vni: uint32(i + 1), Spec: &argonv1.NetworkSpec{
			Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{fmt.Sprintf("10.%d.0.0/16", i)}, Isolated: id == "lab"}},
		}})
	}
	machine := func(id, network, on, to string) {
		m := &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: id, Name: id}, Assignment: &catalogv1.Assignment{ServerId: on},
			Spec: &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{{Mac: "x"}, {Mac: id, NetworkId: network, Addresses: []string{"10.0.0." + id}}}},
		}
		if to != "" {
			m.Assignment.Migration = &argonv1.Migration{ToServerId: to}
		}
		st.Machines.Put(id, m)
	}
	machine("2", "shop", "a", "")
	machine("3", "shop", "b", "")
	machine("4", "shop", "", "")
	machine("5", "lab", "c", "a")
	machine("6", "far", "b", "")

	var got []string
	for _, n := range Of(st, "a") {
		got = append(got, fmt.Sprintf("%s %v nat=%v isolated=%v:", n.Bridge(), n.Subnets, n.NAT, n.Isolated))
		if others := fmt.Sprint(n.Servers); others != "[192.0.2.2 192.0.2.3]" {
			t.Errorf("got other servers %s", others)
		}
		for _, m := range n.Members {
			got = append(got, fmt.Sprintf("%s %v at=%v here=%v tap=%v,", m.Machine, m.Addresses, m.Endpoint, m.Local, m.Tap != ""))
			if m.Tap != "" && (len(m.Tap) > 15 || !IsTap(m.Tap)) {
				t.Errorf("invalid tap name %s", m.Tap)
			}
		}
	}
	const want = "argonb1 [10.0.0.0/16] nat=true isolated=false: " +
		"2 [10.0.0.2] at=invalid IP here=true tap=true, 3 [10.0.0.3] at=192.0.2.2 here=false tap=false, 4 [10.0.0.4] at=invalid IP here=false tap=false, " +
		"argonb2 [10.1.0.0/16] nat=false isolated=true: 5 [10.0.0.5] at=192.0.2.3 here=false tap=true,"
	if text := strings.Join(got, " "); text != want {
		t.Errorf("got\n%s\nwant\n%s", text, want)
	}
	st.Networks.Put("office", &catalogv1.Network{Meta: &argonv1.Meta{Id: "office"}, Vni: 4, Spec: &argonv1.NetworkSpec{
		Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: "br0"}},
	}})
	machine("7", "office", "d", "")
	if lan := Of(st, "d")[0]; lan.LAN != "br0" || lan.NAT {
		t.Errorf("unexpected bridged network %+v", lan)
	}
	if n := Of(nil, "a"); n != nil {
		t.Errorf("without a catalog: %v", n)
	}
}

// TestWithoutIPv6 checks that a server without IPv6 keeps the IPv4 part of a network.
func TestWithoutIPv6(t *testing.T) {
	four, six := netip.MustParsePrefix("10.7.0.0/24"), netip.MustParsePrefix("fd07::/64")
	member := Member{Machine: "web", Addresses: []netip.Addr{netip.MustParseAddr("10.7.0.2"), netip.MustParseAddr("fd07::2")}}
	both := Network{Subnets: []netip.Prefix{four, six}, Members: []Member{member}}
	rest := both.WithoutIPv6()
	if rest.HasIPv6() || len(rest.Subnets) != 1 || len(rest.Members[0].Addresses) != 1 {
		t.Errorf("WithoutIPv6() = %+v", rest)
	}
	if !both.HasIPv6() || len(both.Members[0].Addresses) != 2 {
		t.Errorf("WithoutIPv6 modified its receiver: %+v", both)
	}
	if only := (Network{Subnets: []netip.Prefix{six}}).WithoutIPv6(); !only.HasIPv6() {
		t.Errorf("an IPv6-only network became %+v", only)
	}
}
