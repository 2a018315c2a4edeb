package rpc

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

// createTestNetworks creates the overlay networks "shop" and "cellar" (isolated), and the bridged
// network "office", whose bridge only server A has. It also creates the given machines, each
// written as NAME@NETWORK.
func (w *fixture) createTestNetworks(machines ...string) {
	w.t.Helper()
	for _, id := range []string{"A", "B"} {
		_, err := w.store.Servers.Update(w.t.Context(), id, func(s *argonv1.Server) error {
			if id == "A" {
				s.Bridges = []string{"br0"}
			}
			return nil
		})
		w.must(err)
	}
	for name, spec := range map[string]*argonv1.NetworkSpec{
		"office": {Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: "br0"}}},
		"shop":   overlay("10.1.0.0/24"),
		"cellar": {Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{"10.2.0.0/24"}, Isolated: true}}},
	} {
		_, err := call(w.t, w.networks.CreateNetwork, &argonv1.CreateNetworkRequest{Name: name, Spec: spec})
		w.must(err)
	}
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB))
	w.must(err)
	for _, m := range machines {
		name, network, _ := strings.Cut(m, "@")
		_, err := call(w.t, w.machines.CreateMachine, machineInNetworks(name, network))
		w.must(err)
	}
}

// createFloatingIP creates a floating IP and returns any error.
func (w *fixture) createFloatingIP(name, network, ip, machine string, ports ...uint32) error {
	to := &argonv1.FloatingIPTarget{MachineId: machine}
	for _, p := range ports {
		to.Ports = append(to.Ports, &argonv1.FloatingIPPort{Port: p})
	}
	_, err := call(w.t, w.floatingIPs.CreateFloatingIP, &argonv1.CreateFloatingIPRequest{Name: name, Spec: &argonv1.FloatingIPSpec{NetworkId: network, Ips: strings.Split(ip, ","), To: to}})
	return err
}

// A floating IP targets one machine and conflicts with every other use of its address.
func TestFloatingIPs(t *testing.T) {
	w := newFixture(t)
	w.agents()
	w.createTestNetworks("web@shop", "db@shop", "wine@cellar", "desk@office", "old@")
	w.must(w.createFloatingIP("site", "office", "192.0.2.50", "web", 443))
	w.must(w.createFloatingIP("mail", "office", "192.0.2.51", "web", 25))
	for what, tc := range map[string]struct {
		err  error
		want argonv1.ErrorReason
		says string
	}{
		"duplicate name":                    {w.createFloatingIP("site", "office", "192.0.2.60", "db"), resource.ReasonExists, "site"},
		"duplicate address":                 {w.createFloatingIP("new", "office", "192.0.2.50", "db"), resource.ReasonInUse, "floating-ip site has 192.0.2.50"},
		"server address":                    {w.createFloatingIP("new", "office", "127.0.0.1", "db"), resource.ReasonInvalid, "not a valid host IP address"},
		"address in a machine network":      {w.createFloatingIP("new", "office", "10.1.0.9", "db"), resource.ReasonInUse, "network shop has"},
		"link-local address":                {w.createFloatingIP("new", "office", "fe80::1", "db"), resource.ReasonInvalid, "not a valid host IP address"},
		"two addresses of one family":       {w.createFloatingIP("new", "office", "192.0.2.60,192.0.2.61", "db"), resource.ReasonInvalid, "one IPv4 and one IPv6"},
		"one of two addresses is taken":     {w.createFloatingIP("new", "office", "192.0.2.50,2001:db8::50", "db"), resource.ReasonInUse, "floating-ip site has 192.0.2.50"},
		"not an address":                    {w.createFloatingIP("new", "office", "site", "db"), resource.ReasonInvalid, "not a valid host IP address"},
		"port already forwarded":            {w.createFloatingIP("new", "office", "192.0.2.60", "web", 80, 443), resource.ReasonInUse, "floating-ip site"},
		"all ports, some already forwarded": {w.createFloatingIP("new", "office", "192.0.2.60", "web"), resource.ReasonInUse, "choose other ports"},
		"duplicate port":                    {w.createFloatingIP("new", "office", "192.0.2.60", "db", 80, 80), resource.ReasonInvalid, "port 80"},
		"invalid port":                      {w.createFloatingIP("new", "office", "192.0.2.60", "db", 70000), resource.ReasonInvalid, "port 70000"},
		"no such machine":                   {w.createFloatingIP("new", "office", "192.0.2.60", "none"), resource.ReasonNotFound, "machine"},
		"no such network":                   {w.createFloatingIP("new", "none", "192.0.2.60", "db"), resource.ReasonNotFound, "network"},
		"overlay network":                   {w.createFloatingIP("new", "shop", "192.0.2.60", "db"), resource.ReasonInvalid, "--bridge"},
		"isolated machine":                  {w.createFloatingIP("new", "office", "192.0.2.60", "wine"), resource.ReasonUnsuitable, "isolated"},
		"machine in the bridged network":    {w.createFloatingIP("new", "office", "192.0.2.60", "desk"), resource.ReasonUnsuitable, "no known address"},
		"machine with user-mode networking": {w.createFloatingIP("new", "office", "192.0.2.60", "old"), resource.ReasonUnsuitable, "no known address"},
		"remove its network":                {w.removeNetwork("office"), resource.ReasonInUse, "machine desk is still attached"},
		"remove its machine":                {w.removeMachine("web"), resource.ReasonInUse, "mail, site"},
		"machine leaves its network":        {w.moveToNetwork("web", "cellar"), resource.ReasonInUse, "is the target of floating IP"},
		"overlapping network":               {w.createOverlay("192.0.2.0/24"), resource.ReasonInUse, "floating-ip"},
	} {
		if reasonOf(tc.err) != tc.want || !strings.Contains(tc.err.Error(), tc.says) {
			t.Errorf("%s: %v, want %v: %s", what, tc.err, tc.want, tc.says)
		}
	}

	shown, err := call(t, w.floatingIPs.GetFloatingIP, &argonv1.GetFloatingIPRequest{Name: "site"})
	if w.must(err); shown.GetFloatingIp().GetServer() != "" || !strings.Contains(shown.GetFloatingIp().GetProblem(), "web is not running") {
		t.Errorf("floating IP of a stopped machine: %v", shown)
	}
	for _, tt := range []struct{ on, server, problem string }{{"A", "a", ""}, {"B", "", "server b, which machine web runs on, has no bridge br0"}} {
		w.markRunning("web", tt.on)
		shown, err = call(t, w.floatingIPs.GetFloatingIP, &argonv1.GetFloatingIPRequest{Name: "site"})
		if w.must(err); shown.GetFloatingIp().GetServer() != tt.server || shown.GetFloatingIp().GetProblem() != tt.problem {
			t.Errorf("on server %s: %v", tt.on, shown)
		}
	}

	old := shown.GetFloatingIp().GetFloatingIp().GetMeta().GetRevision()
	set, err := call(t, w.floatingIPs.SetFloatingIP, &argonv1.SetFloatingIPRequest{Name: "site", Revision: old, To: &argonv1.FloatingIPTarget{MachineId: "db"}})
	if w.must(err); set.GetFloatingIp().GetMachine() != "db" || len(set.GetFloatingIp().GetFloatingIp().GetSpec().GetTo().GetPorts()) > 0 {
		t.Errorf("floating IP after retargeting to db: %v", set)
	}
	if _, err := call(t, w.floatingIPs.SetFloatingIP, &argonv1.SetFloatingIPRequest{Name: "site", Revision: old, To: &argonv1.FloatingIPTarget{MachineId: "web"}}); err == nil {
		t.Error("update with a stale revision succeeded")
	}
	for _, name := range []string{"site", "mail"} {
		_, err := call(t, w.floatingIPs.RemoveFloatingIP, &argonv1.RemoveFloatingIPRequest{Name: name})
		w.must(err)
	}
	w.must(w.view.Sync(t.Context()))
	for a := range w.view.State().FloatingIPsUnsettled() {
		if a.GetRemoving() { // The controller deletes the record after the release.
			w.must(w.store.FloatingIPs.Delete(t.Context(), a))
		}
	}
	list, err := call(t, w.floatingIPs.ListFloatingIPs, &argonv1.ListFloatingIPsRequest{})
	if w.must(err); len(list.GetFloatingIps()) > 0 {
		t.Errorf("list after removal: %v", list)
	}
	w.must(w.removeMachine("web"))
	w.must(w.createFloatingIP("site", "office", "192.0.2.50", "db"))
}

// A floating IP's address stays reserved until the server that answered for it has released it.
func TestFloatingIPWaitsForRelease(t *testing.T) {
	w := newFixture(t)
	w.agents()
	w.createTestNetworks("web@shop", "db@shop")
	w.must(w.createFloatingIP("site", "office", "192.0.2.50", "web"))
	w.markRunning("web", "B")
	w.markRunning("db", "A")
	set := func(machine string, ports ...*argonv1.FloatingIPPort) error {
		return second(call(t, w.floatingIPs.SetFloatingIP, &argonv1.SetFloatingIPRequest{Name: "site", To: &argonv1.FloatingIPTarget{MachineId: machine, Ports: ports}}))
	}
	want := func(when, servers, problem string) {
		t.Helper()
		res, err := call(t, w.floatingIPs.GetFloatingIP, &argonv1.GetFloatingIPRequest{Name: "site"})
		w.must(err)
		v, got := res.GetFloatingIp(), ""
		for _, r := range v.GetFloatingIp().GetPendingReleases() {
			got += r.GetServerId()
		}
		if got != servers || v.GetServer() != "" || !strings.Contains(v.GetProblem(), problem) {
			t.Errorf("%s: %v, want releases by %q and the problem %q", when, v, servers, problem)
		}
	}
	w.must(set("web", &argonv1.FloatingIPPort{Port: 80}))
	want("other ports", "", "has no bridge")
	w.must(set("db"))
	want("moved", "B", "waiting for server b to release")
	w.must(set("web"))
	w.must(set("db"))
	want("moved back and forth", "BA", "waiting for server b to release")
	w.loseServer("B")
	for range 2 {
		w.must(second(call(t, w.floatingIPs.RemoveFloatingIP, &argonv1.RemoveFloatingIPRequest{Name: "site"})))
		want("removed", "BA", "server b is lost and may still answer")
	}
	for what, tt := range map[string]struct {
		err  error
		want argonv1.ErrorReason
	}{
		"move":         {set("db"), resource.ReasonBeingRemoved},
		"same name":    {w.createFloatingIP("site", "office", "192.0.2.51", "db"), resource.ReasonBeingRemoved},
		"same address": {w.createFloatingIP("new", "office", "192.0.2.50", "db"), resource.ReasonInUse},
	} {
		if reasonOf(tt.err) != tt.want {
			t.Errorf("%s after the removal: %v, want %v", what, tt.err, tt.want)
		}
	}
	w.must(w.removeMachine("db"))
}

func (w *fixture) removeNetwork(network string) error {
	_, err := call(w.t, w.networks.RemoveNetwork, &argonv1.RemoveNetworkRequest{Name: network})
	return err
}

func (w *fixture) removeMachine(name string) error {
	_, err := call(w.t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: name, Force: true})
	return err
}

func (w *fixture) moveToNetwork(machine, network string) error {
	_, err := call(w.t, w.machines.SetMachine, &argonv1.SetMachineRequest{Name: machine, Spec: machineInNetworks(machine, network).GetSpec()})
	return err
}

func (w *fixture) createOverlay(subnet string) error {
	_, err := call(w.t, w.networks.CreateNetwork, &argonv1.CreateNetworkRequest{Name: "other", Spec: overlay(subnet)})
	return err
}

// markRunning records an existing machine as running on a server.
func (w *fixture) markRunning(name, serverID string) {
	w.t.Helper()
	m, ok := resource.ByName(&w.view.State().Machines, name)
	if !ok {
		w.t.Fatalf("machine %s not found", name)
	}
	_, err := w.store.Machines.Update(w.t.Context(), m.GetMeta().GetId(), func(m *argonv1.Machine) error {
		m.Run.Desired, m.Assignment.ServerId = argonv1.DesiredState_DESIRED_STATE_RUNNING, serverID
		m.Status = &argonv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING}
		return nil
	})
	w.must(err)
}
