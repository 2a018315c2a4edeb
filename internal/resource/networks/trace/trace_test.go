package trace

import (
	"net/netip"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

const (
	running = argonv1.MachineState_MACHINE_STATE_RUNNING
	paused  = argonv1.MachineState_MACHINE_STATE_PAUSED
)

func named(name string) *argonv1.Meta { return &argonv1.Meta{Id: name, Name: name} }

// cluster returns a catalog with servers s1 to s3, of which s3 is lost.
//
//	shop    NAT        web .2 (s1), db .3 (s2), mail .4 (s1, paused), old .5 (s3), off .6
//	lab     isolated   probe .2 (s1)
//	routed  no NAT     host .2 (s2)
//	office  bridged    desk (s1), till (s2), and db
//	none               alone (s1)
//
// Port 8080 is published for alone and 8081 for db, both to port 80. In office, the floating IPs
// 192.0.2.50 and 192.0.2.51 (port 80 only) are assigned to db, .52 to off, and .53 to web.
func cluster() *catalog.State {
	st := catalog.NewState()
	for ip, to := range map[string]*argonv1.FloatingIPTarget{
		"192.0.2.50": {MachineId: "db"}, "192.0.2.51": {MachineId: "db", Ports: []*argonv1.FloatingIPPort{{Port: 80}}}, "192.0.2.52": {MachineId: "off"},
		"192.0.2.53": {MachineId: "web", Ports: []*argonv1.FloatingIPPort{{Port: 80}}},
	} {
		st.FloatingIPs.Put(ip, &catalogv1.FloatingIP{Meta: named("at" + ip[8:]), Spec: &argonv1.FloatingIPSpec{NetworkId: "office", Ips: []string{ip}, To: to}})
	}
	for name, address := range map[string]string{"s1": "192.0.2.1", "s2": "192.0.2.2", "s3": "192.0.2.3"} {
		st.Servers.Put(name, &argonv1.Server{Meta: named(name), Roles: record.AllRoles(), Address: address})
		if name != "s3" {
			st.Leases.Put(name, &argonv1.Lease{ServerId: name})
		}
	}
	for i, n := range []*catalogv1.Network{
		{Meta: named("shop"), Spec: overlay(&argonv1.Overlay{Subnets: []string{"10.1.0.0/24"}})},
		{Meta: named("lab"), Spec: overlay(&argonv1.Overlay{Subnets: []string{"10.2.0.0/24"}, Isolated: true})},
		{Meta: named("routed"), Spec: overlay(&argonv1.Overlay{Subnets: []string{"10.3.0.0/24"}, NoNat: true})},
		{Meta: named("office"), Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: "br0"}}}},
	} {
		n.Vni = uint32(i + 1)
		st.Networks.Put(n.GetMeta().GetName(), n)
	}
	for name, where := range map[string]string{
		"web": "s1 shop=10.1.0.2", "db": "s2 shop=10.1.0.3 office", "mail": "s1 shop=10.1.0.4", "old": "s3 shop=10.1.0.5", "off": "- shop=10.1.0.6",
		"probe": "s1 lab=10.2.0.2", "host": "s2 routed=10.3.0.2", "desk": "s1 office", "till": "s2 office", "alone": "s1",
	} {
		on, networks, _ := strings.Cut(where, " ")
		m := &catalogv1.Machine{Meta: named(name), Spec: &argonv1.MachineSpec{}, Assignment: &catalogv1.Assignment{}, Status: &catalogv1.MachineStatus{State: running}}
		if on != "-" {
			m.Assignment.ServerId = on
		}
		for _, n := range strings.Fields(networks) {
			network, address, _ := strings.Cut(n, "=")
			i := &argonv1.NetworkInterface{NetworkId: network, Mac: "mac-of-" + name}
			if address != "" {
				i.Addresses = []string{address}
			}
			m.Spec.Networks = append(m.Spec.Networks, i)
		}
		switch name {
		case "mail":
			m.Status.State = paused
		case "alone":
			m.Spec.Ports = []*argonv1.PublishedPort{{ClusterPort: 8080, GuestPort: 80}}
		case "db":
			m.Spec.Ports = []*argonv1.PublishedPort{{ClusterPort: 8081, GuestPort: 80}}
		}
		st.Machines.Put(name, m)
	}
	return st
}

func overlay(o *argonv1.Overlay) *argonv1.NetworkSpec {
	return &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: o}}
}

// rules adds ingress rules for db and an egress rule for web.
func rules(st *catalog.State) {
	one := func(machine string) []*argonv1.FirewallPeer {
		return []*argonv1.FirewallPeer{{Kind: &argonv1.FirewallPeer_MachineId{MachineId: machine}}}
	}
	const allow, deny = argonv1.FirewallAction_FIREWALL_ACTION_ALLOW, argonv1.FirewallAction_FIREWALL_ACTION_DENY
	for i, r := range []*catalogv1.FirewallRule{
		{Meta: named("web-db"), Spec: &argonv1.FirewallRuleSpec{NetworkId: "shop", Action: allow, From: one("web"), To: one("db"), Ports: []*argonv1.PortRange{{First: 5432}}}},
		{Meta: named("no-db"), Spec: &argonv1.FirewallRuleSpec{NetworkId: "shop", Action: deny, To: one("db")}},
		{Meta: named("no-smtp"), Spec: &argonv1.FirewallRuleSpec{NetworkId: "shop", Action: deny, Egress: true, From: one("web"), Ports: []*argonv1.PortRange{{First: 25}}}},
	} {
		r.Spec.Priority = uint32(i + 1)
		st.Firewall.Put(r.GetMeta().GetName(), r)
	}
}

func TestTrace(t *testing.T) {
	const (
		web = "web (10.1.0.2, mac-of-web) on s1; bridge of network shop on s1; "
		db  = "db (10.1.0.3, mac-of-db) on s2; bridge of network shop on s2; "
	)
	for _, tt := range []struct {
		from, to string
		port     uint16
		want     string
	}{
		{"web", "db", 80, web + "tunnel to s2; db (10.1.0.3, mac-of-db) on s2"},
		{"web", "db.shop.argon", 0, web + "tunnel to s2; db (10.1.0.3, mac-of-db) on s2"},
		{"web", "10.1.0.3", 80, web + "tunnel to s2; db (10.1.0.3, mac-of-db) on s2"},
		{"web", "web", 80, "web (loopback, no network involved)"},
		{"web", "10.1.0.2", 80, "web (loopback, no network involved)"},
		{"web", "mail", 80, web + "STOPPED machine mail is not running: it is paused"},
		{"web", "old", 80, web + "STOPPED machine old is on server s3, which is lost"},
		{"web", "off", 80, web + "STOPPED machine off is not running"},
		{"off", "web", 80, "STOPPED machine off is not running"},
		{"web", "10.1.0.77", 80, web + "STOPPED no machine in network shop has the address 10.1.0.77 [SHOW network shop]"},
		{"web", "10.1.0.1", 53, web + "gateway of network shop, on s1"},
		{"web", "10.1.0.1", 22, web + "STOPPED the gateway of network shop answers only DHCP, DNS and ping"},
		// External destinations.
		{"web", "198.51.100.7", 443, web + "egress from s1 with source 203.0.113.1; 198.51.100.7 (external, not traced further)"},
		{"web", "example.org", 443, web + "egress from s1 with a server address as source; example.org (external, not traced further)"},
		{"host", "198.51.100.7", 0, "host (10.3.0.2, mac-of-host) on s2; bridge of network routed on s2; egress from s2 with source 10.3.0.2 (no NAT, requires a return route); 198.51.100.7 (external, not traced further)"},
		{"desk", "198.51.100.7", 0, "desk (mac-of-desk) on s1; bridge br0 on s1 for network office; external network; 198.51.100.7 (external, not traced further)"},
		{"alone", "198.51.100.7", 0, "alone on s1 (no network); egress from s1 with source 203.0.113.1; 198.51.100.7 (external, not traced further)"},
		{"probe", "198.51.100.7", 0, "STOPPED network lab is isolated and has no outbound access"},
		// Other networks.
		{"web", "probe", 80, "STOPPED web and probe share no network [JOIN_NETWORK machine web lab]"},
		{"web", "alone", 80, "STOPPED web and alone share no network: use published port 8080 on any server"},
		{"web", "alone", 81, "STOPPED web and alone share no network [PUBLISH_PORT machine alone]"},
		{"web", "10.2.0.2", 80, "STOPPED 10.2.0.2 is in network lab, but web is not: there is no routing between networks"},
		{"desk", "till", 80, "desk (mac-of-desk) on s1; bridge br0 on s1 for network office; the external network, to bridge br0 of s2; till (mac-of-till) on s2"},
		// Floating IPs.
		{"web", "192.0.2.50", 80, web + "egress from s1 with source 192.0.2.1; floating IP at50, assigned to db; db (10.1.0.3, mac-of-db) on s2"},
		{"desk", "192.0.2.51", 80, "desk (mac-of-desk) on s1; bridge br0 on s1 for network office; external network; floating IP at51, assigned to db; db (10.1.0.3, mac-of-db) on s2"},
		{"web", "192.0.2.51", 0, web + "egress from s1 with source 192.0.2.1; floating IP at51, assigned to db; server s2, which answers the ping"},
		{"web", "192.0.2.51", 22, web + "egress from s1 with source 192.0.2.1; floating IP at51, assigned to db; STOPPED floating IP at51 does not forward TCP 22 [UPDATE floating-ip at51 ports]"},
		{"web", "192.0.2.52", 80, web + "egress from s1 with source 192.0.2.1; floating IP at52, assigned to off; STOPPED machine off is not running"},
		{"db", "192.0.2.77", 80, db + "egress from s2 with floating IP 192.0.2.50 as source; 192.0.2.77 (external, not traced further)"},
		{"db", "198.51.100.7", 80, db + "egress from s2 with source 203.0.113.1; 198.51.100.7 (external, not traced further)"},
		{"web", "192.0.2.53", 80, web + "floating IP at53, assigned to web; web (10.1.0.2, mac-of-web) on s1"},
		{"web", "198.51.100.99", 80, web + "STOPPED server s1 has no route to 198.51.100.99: see `ip route` there"},
		{"host", "198.51.100.99", 80, "host (10.3.0.2, mac-of-host) on s2; bridge of network routed on s2; STOPPED server s2 has no route to 198.51.100.99: see `ip route` there"},
		// Servers and published ports.
		{"web", "203.0.113.1", 22, web + "STOPPED a machine can reach its own server only by ping and for the gateway's DHCP and DNS, or on a published port"},
		{"web", "192.0.2.1", 0, web + "server s1"},
		{"web", "192.0.2.1", 8080, web + "server s1; published port 8080, forwarded to port 80 of alone; alone on s1"},
		{"web", "192.0.2.2", 7440, web + "egress from s1 with source 192.0.2.1; STOPPED TCP 7440 is a cluster port: machines and containers cannot connect to it"},
		{"web", "192.0.2.2", 22, web + "egress from s1 with source 192.0.2.1; server s2"},
		{"web", "192.0.2.2", 8080, web + "egress from s1 with source 192.0.2.1; server s2; published port 8080, forwarded to port 80 of alone; alone on s1"},
		{"web", "192.0.2.3", 8080, web + "egress from s1 with source 192.0.2.1; STOPPED server s3 is lost"},
	} {
		if got := traced(t, cluster(), tt.from, tt.to, tt.port); got != tt.want {
			t.Errorf("%s to %s:%d:\n%s\nwant\n%s", tt.from, tt.to, tt.port, got, tt.want)
		}
	}
}

func TestTraceFirewall(t *testing.T) {
	const web, bridge = "web (10.1.0.2, mac-of-web) on s1; ", "bridge of network shop on s1; "
	for _, tt := range []struct {
		from, to string
		port     uint16
		want     string
	}{
		{"web", "db", 5432, web + "firewall: no rule denies TCP 5432 out; " + bridge + "tunnel to s2; firewall: rule web-db allows TCP 5432 in; db (10.1.0.3, mac-of-db) on s2"},
		{"web", "db", 0, web + "firewall: no rule denies ping out; " + bridge + "tunnel to s2; STOPPED firewall: rule no-db denies ping in"},
		{"web", "198.51.100.7", 25, web + "STOPPED firewall: rule no-smtp denies TCP 25 out"},
		{"alone", "192.0.2.50", 80, "alone on s1 (no network); egress from s1 with source 192.0.2.1; floating IP at50, assigned to db; STOPPED firewall: rule no-db denies TCP 80 in"},
		// Traffic to a published port has the gateway as its source, so the rules for db do not
		// deny it.
		{"alone", "192.0.2.2", 8081, "alone on s1 (no network); egress from s1 with source 192.0.2.1; server s2; published port 8081, forwarded to port 80 of db; db on s2"},
	} {
		st := cluster()
		rules(st)
		if got := traced(t, st, tt.from, tt.to, tt.port); got != tt.want {
			t.Errorf("%s to %s:%d:\n%s\nwant\n%s", tt.from, tt.to, tt.port, got, tt.want)
		}
	}
}

func traced(t *testing.T, st *catalog.State, from, to string, port uint16) string {
	t.Helper()
	target, ok := Find(st, to)
	if !ok {
		t.Fatalf("target %s not found", to)
	}
	way := Of(st, Query{From: st.Machines.Get(from), To: target, Port: port, Route: twoLinks})
	if way.Stopped != "" {
		way.Hops = append(way.Hops, "STOPPED "+describeStop(way))
	}
	return strings.Join(way.Hops, "; ")
}

// twoLinks is the Query.Route function for all test servers. Each server has one link to the
// bridged network "office" and one for the default route.
func twoLinks(to netip.Addr) Route {
	switch to.String() {
	case "198.51.100.99":
		return Route{}
	case "203.0.113.1", "192.0.2.53": // local addresses
		return Route{to, "lo", false}
	}
	if to.As4()[0] == 192 {
		return Route{netip.MustParseAddr("192.0.2.1"), "br0", false}
	}
	return Route{netip.MustParseAddr("203.0.113.1"), "eth0", false}
}

func TestFind(t *testing.T) {
	st := cluster()
	for text, want := range map[string]string{
		"db": "db", "DB.shop.argon.": "db 10.1.0.3", "db.office.argon": "db", "::ffff:10.1.0.3": "10.1.0.3", "fd00::7": "fd00::7",
		"example.org": "example.org", "nobody": "", "db.lab.argon": "", "nobody.shop.argon": "",
	} {
		target, ok := Find(st, text)
		got := target.Machine.GetMeta().GetName()
		if target.Address.IsValid() {
			got = strings.TrimSpace(got + " " + target.Address.String())
		}
		if got == "" && ok {
			got = target.String()
		}
		if ok != (want != "") || got != want {
			t.Errorf("%s: %q, %v, want %q", text, got, ok, want)
		}
	}
}

// describeStop returns the reason why the packet was dropped, followed by the suggested fix.
func describeStop(way Path) string {
	if way.Remedy == nil {
		return way.Stopped
	}
	return resourcetest.DescribeHint(record.Hint(way.Stopped, way.Remedy))
}
