package rpc

import (
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/standard"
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
		_, err := createResource[*argonv1.Network](w, name, spec)
		w.must(err)
	}
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB))
	w.must(err)
	for _, m := range machines {
		name, network, _ := strings.Cut(m, "@")
		_, err := w.create(machineInNetworks(name, network))
		w.must(err)
	}
}

// createFloatingIP creates a floating IP and returns any error.
func (w *fixture) createFloatingIP(name, network, ip, machine string, ports ...uint32) error {
	to := &argonv1.FloatingIPTarget{MachineId: machine}
	for _, p := range ports {
		to.Ports = append(to.Ports, &argonv1.FloatingIPPort{Port: p})
	}
	_, err := createResource[*argonv1.FloatingIP](w, name, &argonv1.FloatingIPSpec{NetworkId: network, Ips: strings.Split(ip, ","), To: to})
	return err
}

func TestOnlyARestoredFloatingIPMayLackATarget(t *testing.T) {
	w := newFixture(t)
	w.agents()
	w.createTestNetworks()
	saved := &catalogv1.FloatingIP{
		Meta: &argonv1.Meta{Name: "site"},
		Spec: &argonv1.FloatingIPSpec{NetworkId: "office", Ips: []string{"192.0.2.50"}, To: &argonv1.FloatingIPTarget{}},
	}
	ctx := resource.WithCaller(t.Context(), resource.Caller{Kind: resource.Admin})
	for _, restoring := range []bool{false, true} {
		err := w.env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
			write := standard.Write{Env: w.env, State: st, Txn: txn, Restoring: restoring}
			_, err := write.Create(ctx, networks.FloatingIPKind(), saved)
			return err
		})
		if (err == nil) != restoring {
			t.Errorf("restoring is %v: got error %v", restoring, err)
		}
	}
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
		"invalid port":                      {w.createFloatingIP("new", "office", "192.0.2.60", "db", 70000), resource.ReasonInvalid, "65535"},
		"no such machine":                   {w.createFloatingIP("new", "office", "192.0.2.60", "none"), resource.ReasonNotFound, "machine"},
		"no such network":                   {w.createFloatingIP("new", "none", "192.0.2.60", "db"), resource.ReasonNotFound, "network"},
		"overlay network":                   {w.createFloatingIP("new", "shop", "192.0.2.60", "db"), resource.ReasonInvalid, "--bridge"},
		"isolated machine":                  {w.createFloatingIP("new", "office", "192.0.2.60", "wine"), resource.ReasonUnsuitable, "isolated"},
		"machine in the bridged network":    {w.createFloatingIP("new", "office", "192.0.2.60", "desk"), resource.ReasonUnsuitable, "no known address"},
		"machine with user-mode networking": {w.createFloatingIP("new", "office", "192.0.2.60", "old"), resource.ReasonUnsuitable, "no known address"},
		"remove its network":                {w.removeNetwork("office"), resource.ReasonInUse, "used by floating IPs mail, site"},
		"remove its machine":                {w.removeMachine("web"), resource.ReasonInUse, "mail, site"},
		"machine leaves its network":        {w.moveToNetwork("web", "cellar"), resource.ReasonInUse, "is the target of floating IP"},
		"overlapping network":               {w.createOverlay("192.0.2.0/24"), resource.ReasonInUse, "floating-ip"},
	} {
		if reasonOf(tc.err) != tc.want || !strings.Contains(tc.err.Error(), tc.says) {
			t.Errorf("%s: %v, want %v: %s", what, tc.err, tc.want, tc.says)
		}
	}

	shown, err := client.Get[*argonv1.FloatingIP](w.t.Context(), w.client, "site")
	if w.must(err); shown.GetStatus().GetServer() != "" || !strings.Contains(shown.GetStatus().GetProblem(), "web is not running") {
		t.Errorf("floating IP of a stopped machine: %v", shown)
	}
	for _, tt := range []struct{ on, server, problem string }{{"A", "a", ""}, {"B", "", "server b, which machine web runs on, has no bridge br0"}} {
		w.markRunning("web", tt.on)
		shown, err = client.Get[*argonv1.FloatingIP](w.t.Context(), w.client, "site")
		if w.must(err); shown.GetStatus().GetServer() != tt.server || shown.GetStatus().GetProblem() != tt.problem {
			t.Errorf("on server %s: %v", tt.on, shown)
		}
	}

	old := shown.GetMeta().GetRevision()
	set, err := updateSpec[*argonv1.FloatingIP](w, "site", old, &argonv1.FloatingIPSpec{To: &argonv1.FloatingIPTarget{MachineId: "db"}}, "to")
	if w.must(err); set.GetSpec().GetTo().GetMachineId() != "db" || len(set.GetSpec().GetTo().GetPorts()) > 0 {
		t.Errorf("floating IP after retargeting to db: %v", set)
	}
	if _, err := updateSpec[*argonv1.FloatingIP](w, "site", old, &argonv1.FloatingIPSpec{To: &argonv1.FloatingIPTarget{MachineId: "web"}}, "to"); err == nil {
		t.Error("update with a stale revision succeeded")
	}
	for _, name := range []string{"site", "mail"} {
		err := client.Delete[*argonv1.FloatingIP](w.t.Context(), w.client, name)
		w.must(err)
	}
	w.must(w.view.Sync(t.Context()))
	for a := range w.view.State().FloatingIPsUnsettled() {
		if a.GetRemoving() { // The controller deletes the record after the release.
			w.must(w.store.FloatingIPs.Delete(t.Context(), a))
		}
	}
	list, err := client.List[*argonv1.FloatingIP](w.t.Context(), w.client, "", nil)
	if w.must(err); len(list) > 0 {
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
		return second(updateSpec[*argonv1.FloatingIP](w, "site", 0, &argonv1.FloatingIPSpec{To: &argonv1.FloatingIPTarget{MachineId: machine, Ports: ports}}, "to"))
	}
	want := func(when, servers, problem string) {
		t.Helper()
		res, err := client.Get[*argonv1.FloatingIP](w.t.Context(), w.client, "site")
		w.must(err)
		v, got := res, strings.Join(res.GetStatus().GetReleasingServers(), "")
		if got != servers || v.GetStatus().GetServer() != "" || !strings.Contains(v.GetStatus().GetProblem(), problem) {
			t.Errorf("%s: %v, want releases by %q and the problem %q", when, v, servers, problem)
		}
	}
	w.must(set("web", &argonv1.FloatingIPPort{Port: 80}))
	want("other ports", "", "has no bridge")
	w.must(set("db"))
	want("moved", "b", "waiting for server b to release")
	w.must(set("web"))
	w.must(set("db"))
	want("moved back and forth", "ba", "waiting for server b to release")
	w.loseServer("B")
	for range 2 {
		w.must(client.Delete[*argonv1.FloatingIP](w.t.Context(), w.client, "site"))
		want("removed", "ba", "server b is lost and may still answer")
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
	return client.Delete[*argonv1.Network](w.t.Context(), w.client, network)
}

func (w *fixture) removeMachine(name string) error {
	_, err := w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: name, Force: true})
	return err
}

func (w *fixture) moveToNetwork(machine, network string) error {
	_, err := client.Set[*argonv1.Machine](w.t.Context(), w.client, &client.Change{Name: machine, Spec: machineInNetworks(machine, network).GetSpec()})
	return err
}

func (w *fixture) createOverlay(subnet string) error {
	_, err := createResource[*argonv1.Network](w, "other", overlay(subnet))
	return err
}

// markRunning records an existing machine as running on a server.
func (w *fixture) markRunning(name, serverID string) {
	w.t.Helper()
	m, ok := resource.ByName(&w.view.State().Machines, name)
	if !ok {
		w.t.Fatalf("machine %s not found", name)
	}
	_, err := w.store.Machines.Update(w.t.Context(), m.GetMeta().GetId(), func(m *catalogv1.Machine) error {
		m.Run.Desired, m.Assignment.ServerId = argonv1.DesiredState_DESIRED_STATE_RUNNING, serverID
		m.Status = &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING}
		return nil
	})
	w.must(err)
}
