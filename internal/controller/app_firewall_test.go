package controller

import (
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestRuleAppliesToARecreatedInstance(t *testing.T) {
	for _, network := range []string{"default", "left"} {
		t.Run(network, func(t *testing.T) { testRecreatedInstance(t, network) })
	}
}

func testRecreatedInstance(t *testing.T, ruleNetwork string) {
	app := webApp()
	app.Spec.Template.Networks = []*argonv1.NetworkInterface{{NetworkId: "default"}}
	r := newAppCluster(t, app, "a")
	r.advance(time.Minute)
	oldID := catalog.Named(&r.Machines, "web-3").GetMeta().GetId()
	spec := &argonv1.FirewallRuleSpec{NetworkId: ruleNetwork, To: []*argonv1.FirewallPeer{record.MachinePeer(oldID)}}
	r.Firewall.Put("deny", &catalogv1.FirewallRule{Meta: meta("deny"), Spec: spec})
	for _, count := range []uint32{2, 3} {
		r.set(func(app *catalogv1.App) { app.Spec.Instances = new(count) })
		r.advance(time.Minute)
	}
	m, targets := catalog.Named(&r.Machines, "web-3"), r.Firewall.Get("deny").GetSpec().GetTo()
	if m.GetMeta().GetId() == oldID || !record.MatchesPeers(targets, m) {
		t.Errorf("the rule names %v, want the successor %v of instance %s", targets, m.GetMeta(), oldID)
	}
}

func TestRuleFollowsAnAppThatBecomesASingletonAndBack(t *testing.T) {
	r := newAppCluster(t, webApp(), "a")
	r.advance(time.Minute)
	to := []*argonv1.FirewallPeer{record.MachinePeer(catalog.Named(&r.Machines, "web-1").GetMeta().GetId())}
	r.Firewall.Put("deny", &catalogv1.FirewallRule{Meta: meta("deny"), Spec: &argonv1.FirewallRuleSpec{To: to}})
	for _, name := range []string{"web", "web-1"} {
		r.set(func(app *catalogv1.App) { app.Spec.Instances, app.Spec.Singleton = new(uint32(0)), false })
		r.advance(time.Minute)
		r.set(func(app *catalogv1.App) { app.Spec.Instances, app.Spec.Singleton = new(uint32(1)), name == "web" })
		r.advance(time.Minute)
		if to = r.Firewall.Get("deny").GetSpec().GetTo(); !record.MatchesPeers(to, catalog.Named(&r.Machines, name)) {
			t.Errorf("the rule names %v, want instance %s", to, name)
		}
	}
}

func TestRuleAppliesToAFormerSingleton(t *testing.T) {
	r := newAppCluster(t, webApp(), "a")
	to := []*argonv1.FirewallPeer{record.MachinePeer(record.PendingInstance("g", "web"))}
	r.Firewall.Put("deny", &catalogv1.FirewallRule{Meta: meta("deny"), Spec: &argonv1.FirewallRuleSpec{To: to}})
	r.settle()
	if to = r.Firewall.Get("deny").GetSpec().GetTo(); !record.MatchesPeers(to, catalog.Named(&r.Machines, "web-1")) {
		t.Errorf("the rule names %v, want the first instance", to)
	}
}

func TestUpdateStartsNoInstanceThatEscapesARule(t *testing.T) {
	subnet := func(text string) *argonv1.FirewallPeer {
		return &argonv1.FirewallPeer{Kind: &argonv1.FirewallPeer_Subnet{Subnet: text}}
	}
	for name, wantHealthy := range map[string]int{"name": 1, "address": 1, "whole network": 2} {
		t.Run(name, func(t *testing.T) {
			app := webApp()
			app.Spec.Instances, app.Spec.Template.Networks = new(uint32(1)), []*argonv1.NetworkInterface{{NetworkId: "default"}}
			r := newAppCluster(t, app, "a")
			r.Servers.Get("a").Capabilities = append(r.Servers.Get("a").Capabilities, record.CapNetworks)
			r.settle()
			m := catalog.Named(&r.Machines, "web-1")
			peer := map[string]*argonv1.FirewallPeer{
				"name":          record.MachinePeer(m.GetMeta().GetId()),
				"address":       subnet(m.GetSpec().GetNetworks()[0].GetAddresses()[0] + "/32"),
				"whole network": subnet("10.7.0.0/16"),
			}[name]
			spec := &argonv1.FirewallRuleSpec{NetworkId: "default", From: []*argonv1.FirewallPeer{peer}}
			r.Firewall.Put("deny", &catalogv1.FirewallRule{Meta: meta("deny"), Spec: spec})
			r.Apps.Put("g", updated(r.Apps.Get("g"), "new"))
			r.Relink()
			r.advance(time.Minute)
			r.expectRunning("new", 1)
			if r.maxHealthy != wantHealthy {
				t.Errorf("%d instances ran at once, want %d", r.maxHealthy, wantHealthy)
			}
		})
	}
}
