package layout

import (
	"fmt"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// A server holds the floating IPs of the machines that it runs. This excludes machines that are
// still migrating to the server, and machines in an isolated network.
func TestFloatingIPs(t *testing.T) {
	st := catalog.NewState()
	network := func(id string, number uint32, spec *argonv1.NetworkSpec) {
		st.Networks.Put(id, &catalogv1.Network{Meta: &argonv1.Meta{Id: id, Name: id}, Vni: number, Spec: spec})
	}
	overlay := func(subnet string, isolated bool) *argonv1.NetworkSpec {
		return &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{subnet}, Isolated: isolated}}}
	}
	network("office", 1, &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: "br0"}}})
	network("shop", 2, overlay("10.1.0.0/24", false))
	network("cellar", 3, overlay("10.2.0.0/24", true))
	machine := func(id, network, own, on, to string) {
		m := &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: id, Name: id}, Assignment: &catalogv1.Assignment{ServerId: on},
			Spec: &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{{Mac: "of " + id, NetworkId: network, Addresses: []string{own}}}},
		}
		if to != "" {
			m.Assignment.Migration = &argonv1.Migration{Id: "its way", ToServerId: to}
		}
		st.Machines.Put(id, m)
	}
	address := func(id, ip, to string, ports ...*argonv1.FloatingIPPort) {
		st.FloatingIPs.Put(id, &catalogv1.FloatingIP{Meta: &argonv1.Meta{Id: id, Name: id}, Spec: &argonv1.FloatingIPSpec{
			NetworkId: "office", Ips: []string{ip}, To: &argonv1.FloatingIPTarget{MachineId: to, Ports: ports},
		}})
	}
	machine("web", "shop", "10.1.0.2", "a", "")
	machine("moves", "shop", "10.1.0.3", "a", "b")
	machine("wine", "cellar", "10.2.0.2", "a", "")
	machine("far", "shop", "10.1.0.4", "c", "")
	machine("new", "shop", "fd00::2", "d", "")
	address("site6", "2001:db8::50", "new")
	address("site", "192.0.2.51", "web", &argonv1.FloatingIPPort{Port: 443}, &argonv1.FloatingIPPort{Port: 53, Udp: true})
	address("mail", "192.0.2.50", "moves")
	address("wines", "192.0.2.52", "wine")
	address("there", "192.0.2.54", "far")
	address("nowhere", "192.0.2.53", "gone")
	// Only another server's pending release withholds an address.
	address("early", "192.0.2.55", "far")
	st.FloatingIPs.Get("early").PendingReleases = []*catalogv1.FloatingIPRelease{{ServerId: "c"}, {ServerId: "a"}}
	st.FloatingIPs.Get("there").PendingReleases = []*catalogv1.FloatingIPRelease{{ServerId: "c"}}
	for server, want := range map[string]string{
		"a": "[192.0.2.50 by br0 to 10.1.0.3 [] leaves by its way 192.0.2.51 by br0 to 10.1.0.2 [{false 443} {true 53}] leaves by ]",
		"b": "[192.0.2.50 by br0 to 10.1.0.3 [] comes]",
		"d": "[2001:db8::50 by br0 to fd00::2 [] leaves by ]",
		"c": "[192.0.2.54 by br0 to 10.1.0.4 [] leaves by ]",
	} {
		got := []string{}
		for _, a := range FloatingIPs(Of(st, server)) {
			way := "leaves by " + a.OutgoingMigration
			if a.Incoming {
				way = "comes"
			}
			got = append(got, fmt.Sprintf("%s by %s to %s %v %s", a.IP, a.Bridge, a.To, a.Ports, way))
			if a.Tap != TapName(a.Machine, "of "+a.Machine) {
				t.Errorf("%s has the wrong device %s", a.IP, a.Tap)
			}
		}
		if text := fmt.Sprint(got); text != want {
			t.Errorf("server %s has floating IPs\n%s\nwant\n%s", server, text, want)
		}
		if server == "b" && len(ActiveFloatingIPs(Of(st, server))) > 0 {
			t.Error("server b answers for a machine that is still migrating to it")
		}
	}
}

// A server has BGP sessions with the routers of all external networks that it is connected to,
// regardless of which machines it runs.
func TestRouters(t *testing.T) {
	st := catalog.NewState()
	for bridge, peer := range map[string]*argonv1.BgpPeer{"br0": {Address: "192.0.2.1", As: 64513, OwnAs: 64512, Password: "secret"}, "br1": nil, "br2": {Address: "198.51.100.1", As: 1, OwnAs: 1}} {
		st.Networks.Put(bridge, &catalogv1.Network{Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: bridge, BgpPeer: peer}}}})
	}
	st.Networks.Put("shop", &catalogv1.Network{})
	st.Servers.Put("a", &argonv1.Server{Bridges: []string{"br0", "br1"}, Roles: record.AllRoles()})
	if got := fmt.Sprint(Routers(st, "a"), Routers(st, "b")); got != "[{192.0.2.1 64513 64512 secret 0}] []" {
		t.Error(got)
	}
}
