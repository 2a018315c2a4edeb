package rpc

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// office has server A lead to a network outside, and makes machines in a network of Argon's.
func (w *world) office(machines ...string) {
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
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*ops.MiB))
	w.must(err)
	for _, m := range machines {
		name, network, _ := strings.Cut(m, "@")
		_, err := call(w.t, w.machines.CreateMachine, joins(name, network))
		w.must(err)
	}
}

// follow makes an address, or says why it can't be.
func (w *world) follow(name, network, ip, machine string, ports ...uint32) error {
	to := &argonv1.FloatingIPTarget{MachineId: machine}
	for _, p := range ports {
		to.Ports = append(to.Ports, &argonv1.FloatingIPPort{Port: p})
	}
	_, err := call(w.t, w.follows.CreateFloatingIP, &argonv1.CreateFloatingIPRequest{Name: name, Spec: &argonv1.FloatingIPSpec{NetworkId: network, Ips: strings.Split(ip, ","), To: to}})
	return err
}

// An address leads to one machine, and is nobody else's.
func TestAddresses(t *testing.T) {
	w := newWorld(t)
	w.agents()
	w.office("web@shop", "db@shop", "wine@cellar", "desk@office", "old@")
	w.must(w.follow("site", "office", "192.0.2.50", "web", 443))
	w.must(w.follow("mail", "office", "192.0.2.51", "web", 25))
	for what, tc := range map[string]struct {
		err  error
		want argonv1.ErrorReason
		says string
	}{
		"its name is taken":         {w.follow("site", "office", "192.0.2.60", "db"), ops.ReasonExists, "site"},
		"the address is":            {w.follow("new", "office", "192.0.2.50", "db"), ops.ReasonInUse, "floating-ip site has 192.0.2.50"},
		"it is a server's":          {w.follow("new", "office", "127.0.0.1", "db"), ops.ReasonInvalid, "no IP address"},
		"it is a machine's":         {w.follow("new", "office", "10.1.0.9", "db"), ops.ReasonInUse, "network shop has"},
		"it holds on a link only":   {w.follow("new", "office", "fe80::1", "db"), ops.ReasonInvalid, "no IP address"},
		"two of a kind":             {w.follow("new", "office", "192.0.2.60,192.0.2.61", "db"), ops.ReasonInvalid, "one of IPv4 and one of IPv6"},
		"one of both is taken":      {w.follow("new", "office", "192.0.2.50,2001:db8::50", "db"), ops.ReasonInUse, "floating-ip site has 192.0.2.50"},
		"it is none":                {w.follow("new", "office", "site", "db"), ops.ReasonInvalid, "no IP address"},
		"the port leads elsewhere":  {w.follow("new", "office", "192.0.2.60", "web", 80, 443), ops.ReasonInUse, "floating-ip site"},
		"all ports, and some do":    {w.follow("new", "office", "192.0.2.60", "web"), ops.ReasonInUse, "already: name others"},
		"a port twice":              {w.follow("new", "office", "192.0.2.60", "db", 80, 80), ops.ReasonInvalid, "port 80"},
		"a port that is none":       {w.follow("new", "office", "192.0.2.60", "db", 70000), ops.ReasonInvalid, "port 70000"},
		"no such machine":           {w.follow("new", "office", "192.0.2.60", "none"), ops.ReasonNotFound, "machine"},
		"no such network":           {w.follow("new", "none", "192.0.2.60", "db"), ops.ReasonNotFound, "network"},
		"a network of Argon's":      {w.follow("new", "shop", "192.0.2.60", "db"), ops.ReasonInvalid, "--bridge"},
		"an isolated machine":       {w.follow("new", "office", "192.0.2.60", "wine"), ops.ReasonUnsuitable, "isolated"},
		"one in the LAN itself":     {w.follow("new", "office", "192.0.2.60", "desk"), ops.ReasonUnsuitable, "no address of its own"},
		"one behind its server":     {w.follow("new", "office", "192.0.2.60", "old"), ops.ReasonUnsuitable, "no address of its own"},
		"its network goes":          {w.remove("office"), ops.ReasonInUse, "machine desk is still attached"},
		"its machine goes":          {w.removeMachine("web"), ops.ReasonInUse, "mail, site"},
		"its machine leaves":        {w.enter("web", "cellar"), ops.ReasonInUse, "is the target of floating IP"},
		"a network with its subnet": {w.overlap("192.0.2.0/24"), ops.ReasonInUse, "floating-ip"},
	} {
		if whyNot(tc.err) != tc.want || !strings.Contains(tc.err.Error(), tc.says) {
			t.Errorf("%s: %v, want %v: %s", what, tc.err, tc.want, tc.says)
		}
	}

	shown, err := call(t, w.follows.GetFloatingIP, &argonv1.GetFloatingIPRequest{Name: "site"})
	if w.must(err); shown.GetFloatingIp().GetServer() != "" || !strings.Contains(shown.GetFloatingIp().GetProblem(), "web does not run") {
		t.Errorf("while its machine is stopped: %v", shown)
	}
	for _, tt := range []struct{ on, server, problem string }{{"A", "a", ""}, {"B", "", "server b, which machine web runs on, has no bridge br0"}} {
		w.goesOn("web", tt.on)
		shown, err = call(t, w.follows.GetFloatingIP, &argonv1.GetFloatingIPRequest{Name: "site"})
		if w.must(err); shown.GetFloatingIp().GetServer() != tt.server || shown.GetFloatingIp().GetProblem() != tt.problem {
			t.Errorf("on server %s: %v", tt.on, shown)
		}
	}

	old := shown.GetFloatingIp().GetFloatingIp().GetMeta().GetRevision()
	set, err := call(t, w.follows.SetFloatingIP, &argonv1.SetFloatingIPRequest{Name: "site", Revision: old, To: &argonv1.FloatingIPTarget{MachineId: "db"}})
	if w.must(err); set.GetFloatingIp().GetMachine() != "db" || len(set.GetFloatingIp().GetFloatingIp().GetSpec().GetTo().GetPorts()) > 0 {
		t.Errorf("it is to lead to db: %v", set)
	}
	if _, err := call(t, w.follows.SetFloatingIP, &argonv1.SetFloatingIPRequest{Name: "site", Revision: old, To: &argonv1.FloatingIPTarget{MachineId: "web"}}); err == nil {
		t.Error("it is changed by somebody who has not seen what it is")
	}
	for _, name := range []string{"site", "mail"} {
		_, err := call(t, w.follows.RemoveFloatingIP, &argonv1.RemoveFloatingIPRequest{Name: name})
		w.must(err)
	}
	list, err := call(t, w.follows.ListFloatingIPs, &argonv1.ListFloatingIPsRequest{})
	if w.must(err); len(list.GetFloatingIps()) > 0 {
		t.Errorf("after they were removed: %v", list)
	}
	w.must(w.removeMachine("web"))
	w.must(w.follow("site", "office", "192.0.2.50", "db"))
}

func (w *world) remove(network string) error {
	_, err := call(w.t, w.networks.RemoveNetwork, &argonv1.RemoveNetworkRequest{Name: network})
	return err
}

func (w *world) removeMachine(name string) error {
	_, err := call(w.t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: name, Force: true})
	return err
}

func (w *world) enter(machine, network string) error {
	_, err := call(w.t, w.machines.SetMachine, &argonv1.SetMachineRequest{Name: machine, Spec: joins(machine, network).GetSpec()})
	return err
}

func (w *world) overlap(subnet string) error {
	_, err := call(w.t, w.networks.CreateNetwork, &argonv1.CreateNetworkRequest{Name: "other", Spec: overlay(subnet)})
	return err
}

// goesOn has a machine that is there run on a server.
func (w *world) goesOn(name, serverID string) {
	w.t.Helper()
	m, ok := ops.ByName(&w.view.State().Machines, name)
	if !ok {
		w.t.Fatalf("there is no machine %s", name)
	}
	_, err := w.store.Machines.Update(w.t.Context(), m.GetMeta().GetId(), func(m *argonv1.Machine) error {
		m.Run.Desired, m.Assignment.ServerId = argonv1.DesiredState_DESIRED_STATE_RUNNING, serverID
		m.Status = &argonv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING}
		return nil
	})
	w.must(err)
}
