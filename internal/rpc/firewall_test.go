package rpc

import (
	"fmt"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
)

const (
	allows = argonv1.FirewallAction_FIREWALL_ACTION_ALLOW
	denies = argonv1.FirewallAction_FIREWALL_ACTION_DENY
)

func machinePeer(machine string) *argonv1.FirewallPeer {
	return &argonv1.FirewallPeer{Kind: &argonv1.FirewallPeer_MachineId{MachineId: machine}}
}

func labelPeer(label string) *argonv1.FirewallPeer {
	return &argonv1.FirewallPeer{Kind: &argonv1.FirewallPeer_Label{Label: label}}
}

func subnetPeer(subnet string) *argonv1.FirewallPeer {
	return &argonv1.FirewallPeer{Kind: &argonv1.FirewallPeer_Subnet{Subnet: subnet}}
}

type peerList = []*argonv1.FirewallPeer

// newFirewallFixture returns a fixture with four machines: "web" and "db" in the overlay network
// "shop", "desk" in the bridged network "office", and "alone" in no network.
func newFirewallFixture(t *testing.T) *fixture {
	w := newFixture(t)
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB))
	w.must(err)
	_, err = w.store.Servers.Update(t.Context(), "A", func(s *argonv1.Server) error {
		s.Bridges = []string{"br0"}
		return nil
	})
	w.must(err)
	for name, spec := range map[string]*argonv1.NetworkSpec{"shop": overlay("10.7.0.0/24"), "office": {Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: "br0"}}}} {
		_, err := createResource[*argonv1.Network](w, name, spec)
		w.must(err)
	}
	for name, network := range map[string]string{"web": "shop", "db": "shop", "desk": "office", "alone": ""} {
		_, err := w.create(machineInNetworks(name, network))
		w.must(err)
	}
	return w
}

func (w *fixture) createRule(name string, s *argonv1.FirewallRuleSpec) (*argonv1.FirewallRule, error) {
	return createResource[*argonv1.FirewallRule](w, name, s)
}

// order lists the rules of a network with their priorities.
func (w *fixture) order(network string) string {
	w.t.Helper()
	res, err := client.List[*argonv1.FirewallRule](w.t.Context(), w.client, "", nil)
	w.must(err)
	var list []string
	for _, v := range res {
		if v.GetSpec().GetNetworkId() == network {
			list = append(list, fmt.Sprint(v.GetMeta().GetName(), v.GetSpec().GetPriority()))
		}
	}
	return strings.Join(list, " ")
}

func TestFirewallRules(t *testing.T) {
	w := newFirewallFixture(t)
	_, err := w.createRule("last", &argonv1.FirewallRuleSpec{NetworkId: "shop", Action: denies, To: peerList{machinePeer("db")}})
	w.must(err)
	app, err := w.createRule("app", &argonv1.FirewallRuleSpec{NetworkId: "shop", Action: allows, To: peerList{machinePeer("db")}, From: peerList{labelPeer("role=app"), subnetPeer("192.0.2.7")}})
	w.must(err)
	if got := fmt.Sprint(app.GetSpec().GetNetworkId(), app.GetStatus().GetFrom(), app.GetStatus().GetTo(), app.GetStatus().GetMachines()); got != "shop[label:role=app 192.0.2.7/32] [db] [db]" {
		t.Errorf("rule view = %s", got)
	}
	if idle := app.GetStatus().GetInactiveReasons(); len(idle) != 1 || !strings.Contains(idle[0], "rule last") {
		t.Errorf("inactive reasons for a shadowed rule = %q", idle)
	}
	set := func(name string, spec *argonv1.FirewallRuleSpec, paths ...string) (*argonv1.FirewallRule, error) {
		return updateSpec[*argonv1.FirewallRule](w, name, 0, spec, paths...)
	}
	if _, err := set("app", &argonv1.FirewallRuleSpec{Priority: 10}, "priority"); reasonOf(err) != resource.ReasonInUse {
		t.Errorf("duplicate priority: %v", err)
	}
	if _, err := set("app", &argonv1.FirewallRuleSpec{NetworkId: "office"}, "network_id"); reasonOf(err) != resource.ReasonInvalid {
		t.Errorf("changing the network: %v", err)
	}
	app, err = set("app", &argonv1.FirewallRuleSpec{Priority: 5, From: peerList{labelPeer("role=app")}}, "priority", "from")
	w.must(err)
	if idle := app.GetStatus().GetInactiveReasons(); w.order("shop") != "app5 last10" || w.order("office") != "" || len(idle) != 1 || !strings.Contains(idle[0], "label:role=app") {
		t.Errorf("rule order %s; inactive reasons for an unused label: %q", w.order("shop"), idle)
	}
	_, err = client.Set[*argonv1.Machine](t.Context(), w.client, &client.Change{Name: "web", Labels: map[string]string{"role": "app"}})
	w.must(err)
	shown, err := client.Get[*argonv1.FirewallRule](w.t.Context(), w.client, "app")
	if w.must(err); len(shown.GetStatus().GetInactiveReasons()) > 0 {
		t.Errorf("inactive reasons for a label that web has: %q", shown.GetStatus().GetInactiveReasons())
	}
	if _, err := updateSpec[*argonv1.FirewallRule](w, "app", 1, &argonv1.FirewallRuleSpec{}); reasonOf(err) != resource.ReasonConflict {
		t.Errorf("update with a stale revision: %v", err)
	}

	w.deleteMachine("db")
	app, err = set("app", &argonv1.FirewallRuleSpec{Ports: []*argonv1.PortRange{{First: 80}}}, "ports")
	if w.must(err); len(app.GetStatus().GetMachines()) > 0 || len(app.GetStatus().GetInactiveReasons()) == 0 {
		t.Errorf("rule for a removed machine matches %v; inactive reasons: %q", app.GetStatus().GetMachines(), app.GetStatus().GetInactiveReasons())
	}
	w.deleteMachine("web")
	err = client.Delete[*argonv1.Network](w.t.Context(), w.client, "shop")
	if reasonOf(err) != resource.ReasonInUse || !strings.Contains(err.Error(), "firewall rules app, last") {
		t.Errorf("removing a network with rules: %v", err)
	}
	for _, name := range []string{"app", "last"} {
		err := client.Delete[*argonv1.FirewallRule](w.t.Context(), w.client, name)
		w.must(err)
	}
	if _, err = client.Get[*argonv1.FirewallRule](w.t.Context(), w.client, "app"); reasonOf(err) != resource.ReasonNotFound {
		t.Errorf("getting a removed rule: %v", err)
	}
	err = client.Delete[*argonv1.Network](w.t.Context(), w.client, "shop")
	w.must(err)
}

func (w *fixture) deleteMachine(name string) {
	w.t.Helper()
	m, err := w.store.Machines.ByName(w.t.Context(), name)
	w.must(err)
	w.must(w.store.Machines.Delete(w.t.Context(), m))
}

func TestInvalidFirewallRules(t *testing.T) {
	w := newFirewallFixture(t)
	_, err := w.createRule("first", &argonv1.FirewallRuleSpec{NetworkId: "shop", Action: denies, Priority: 7})
	w.must(err)
	for what, tt := range map[string]struct {
		spec *argonv1.FirewallRuleSpec
		want argonv1.ErrorReason
	}{
		"no network":                           {&argonv1.FirewallRuleSpec{Action: denies}, resource.ReasonInvalid},
		"unknown network":                      {&argonv1.FirewallRuleSpec{Action: denies, NetworkId: "none"}, resource.ReasonNotFound},
		"neither allow nor deny":               {&argonv1.FirewallRuleSpec{NetworkId: "shop"}, resource.ReasonInvalid},
		"duplicate priority":                   {&argonv1.FirewallRuleSpec{Action: denies, NetworkId: "shop", Priority: 7}, resource.ReasonInUse},
		"unknown machine":                      {&argonv1.FirewallRuleSpec{Action: denies, NetworkId: "shop", To: peerList{machinePeer("none")}}, resource.ReasonNotFound},
		"machine in no network":                {&argonv1.FirewallRuleSpec{Action: denies, NetworkId: "shop", From: peerList{machinePeer("alone")}}, resource.ReasonUnsuitable},
		"machine in another network":           {&argonv1.FirewallRuleSpec{Action: denies, NetworkId: "shop", To: peerList{machinePeer("desk")}}, resource.ReasonUnsuitable},
		"a label without a value":              {&argonv1.FirewallRuleSpec{Action: denies, NetworkId: "shop", To: peerList{labelPeer("role")}}, resource.ReasonInvalid},
		"subnet as ingress destination":        {&argonv1.FirewallRuleSpec{Action: denies, NetworkId: "shop", To: peerList{subnetPeer("10.7.0.2")}}, resource.ReasonInvalid},
		"subnet as egress source":              {&argonv1.FirewallRuleSpec{Action: denies, NetworkId: "shop", Egress: true, From: peerList{subnetPeer("10.7.0.2")}}, resource.ReasonInvalid},
		"invalid subnet":                       {&argonv1.FirewallRuleSpec{Action: denies, NetworkId: "shop", From: peerList{subnetPeer("10.7.0.2/24")}}, resource.ReasonInvalid},
		"nobody":                               {&argonv1.FirewallRuleSpec{Action: denies, NetworkId: "shop", From: peerList{{}}}, resource.ReasonInvalid},
		"ports with ICMP":                      {&argonv1.FirewallRuleSpec{Action: denies, NetworkId: "shop", Protocol: argonv1.FirewallProtocol_FIREWALL_PROTOCOL_ICMP, Ports: []*argonv1.PortRange{{First: 1}}}, resource.ReasonInvalid},
		"reversed port range":                  {&argonv1.FirewallRuleSpec{Action: denies, NetworkId: "shop", Ports: []*argonv1.PortRange{{First: 2, Last: 1}}}, resource.ReasonInvalid},
		"label as source in a bridged network": {&argonv1.FirewallRuleSpec{Action: denies, NetworkId: "office", To: peerList{machinePeer("desk")}, From: peerList{labelPeer("role=app")}}, resource.ReasonInvalid},
	} {
		if _, err := w.createRule("bad", tt.spec); reasonOf(err) != tt.want {
			t.Errorf("%s: %v, want %v", what, err, tt.want)
		}
	}
	_, err = w.createRule("office", &argonv1.FirewallRuleSpec{Action: denies, NetworkId: "office", To: peerList{machinePeer("desk")}, From: peerList{subnetPeer("192.0.2.0/24")}})
	w.must(err)
	if _, err := w.createRule("first", &argonv1.FirewallRuleSpec{NetworkId: "shop", Action: denies}); reasonOf(err) != resource.ReasonExists {
		t.Errorf("duplicate name: %v", err)
	}
}

// A firewall rule is reported as inactive if no traffic from its source addresses can reach the
// machines.
func TestRulesWithUnreachableSources(t *testing.T) {
	w := newFirewallFixture(t)
	for name, spec := range map[string]*argonv1.NetworkSpec{
		"lab": overlay("10.8.0.0/24"), "cellar": {Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{"10.9.0.0/24"}, Isolated: true}}},
	} {
		_, err := createResource[*argonv1.Network](w, name, spec)
		w.must(err)
	}
	_, err := w.create(machineInNetworks("wine", "cellar"))
	w.must(err)
	for from, want := range map[string]string{
		"shop 10.8.0.7":                "10.8.0.7/32 is in network lab",
		"shop 10.8.0.7 192.0.2.7":      "", // The second address is reachable.
		"shop 10.7.0.99":               "",
		"shop 10.0.0.0/8":              "",
		"cellar 192.0.2.7 10.8.0.0/24": "isolated",
		"office 10.8.0.7":              "",
	} {
		list := strings.Fields(from)
		spec := &argonv1.FirewallRuleSpec{NetworkId: list[0], Action: allows}
		for _, a := range list[1:] {
			spec.From = append(spec.From, subnetPeer(a))
		}
		v, err := w.createRule("rule", spec)
		w.must(err)
		if got := strings.Join(v.GetStatus().GetInactiveReasons(), "; "); (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("from %s: inactive reasons %q, want %q", from, got, want)
		}
		err = client.Delete[*argonv1.FirewallRule](w.t.Context(), w.client, "rule")
		w.must(err)
	}

	// Traffic through a floating IP can have any source address.
	web, err := w.store.Machines.ByName(t.Context(), "web")
	w.must(err)
	office, err := w.store.Networks.ByName(t.Context(), "office")
	w.must(err)
	w.must(w.store.FloatingIPs.Create(t.Context(), &catalogv1.FloatingIP{
		Meta: &argonv1.Meta{Name: "site"},
		Spec: &argonv1.FloatingIPSpec{NetworkId: office.GetMeta().GetId(), Ips: []string{"192.0.2.50"}, To: &argonv1.FloatingIPTarget{MachineId: web.GetMeta().GetId()}},
	}))
	v, err := w.createRule("rule", &argonv1.FirewallRuleSpec{NetworkId: "shop", Action: allows, From: peerList{subnetPeer("10.8.0.7")}})
	if w.must(err); len(v.GetStatus().GetInactiveReasons()) > 0 {
		t.Errorf("with a floating IP: inactive reasons %q, want none", v.GetStatus().GetInactiveReasons())
	}
}
