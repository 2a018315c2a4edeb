package controller

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file tests that every action of the leader respects the placement constraints.

func (b *balanceCluster) on(machine string) string {
	return b.Machines.Get(machine).GetAssignment().GetServerId()
}

func (b *balanceCluster) set(server string, change func(*argonv1.Server)) {
	s := proto.CloneOf(b.Servers.Get(server))
	change(s)
	b.Servers.Put(server, s)
	b.changes = catalog.Changes{All: true}
}

// Affinity rules must hold both at initial placement and after a server is lost. Each case is set
// up so that the rule makes a difference. Without the anti-affinity rule, the two machines would
// share the one large server. Without the affinity rule, they would be placed on different servers.
func TestAffinityAndAntiAffinity(t *testing.T) {
	for name, tt := range map[string]struct {
		spec     *argonv1.MachineSpec
		large    string
		together bool
	}{
		"apart":    {spec: &argonv1.MachineSpec{AntiAffinity: "x"}, large: "d"},
		"together": {spec: &argonv1.MachineSpec{Affinity: "x"}, together: true},
	} {
		b := newBalanceCluster(t, argonv1.Balance_BALANCE_OFF)
		b.grow("d", "e", "f", "g")
		if tt.large != "" {
			b.set(tt.large, func(s *argonv1.Server) { s.Capacity.Cpus, s.Capacity.MemoryBytes = 1000, 1000*gib })
		}
		for _, id := range []string{"x", "y"} {
			proto.Merge(b.machine(id, "", wantsRun, argonv1.MachineState_MACHINE_STATE_PENDING).GetSpec(), tt.spec)
		}
		for _, when := range []string{"initially", "after a loss"} {
			b.settle()
			if x, y := b.on("x"), b.on("y"); !b.Leases.Has(x) || !b.Leases.Has(y) || x == y != tt.together {
				t.Errorf("%s, %s: machines run on %q and %q", name, when, x, y)
			}
			b.dead(b.on("y"))
			b.changes = catalog.Changes{All: true}
		}
	}
}

// If a volume requires certain server labels, its replicas move only to servers that have those
// labels. This holds for rebalancing and for drains.
func TestReplicaServerLabels(t *testing.T) {
	b := newBalanceCluster(t, argonv1.Balance_BALANCE_UNSPECIFIED)
	b.grow("d", "e")
	room := map[string]string{"room": "1"}
	for _, id := range []string{"a", "b", "c", "e"} {
		b.set(id, func(s *argonv1.Server) { s.Meta.Labels = room })
	}
	for v := range b.Volumes.Values() {
		v.Storage = &argonv1.Storage{ServerLabels: room}
	}
	check := func(when string, empty string) {
		b.settle()
		for v := range b.Volumes.Values() {
			if id := v.GetMeta().GetId(); b.moved[id+"d"] > 0 || slices.Contains(record.ReplicaServers(v), empty) {
				t.Errorf("%s: %s has %v, after %v", when, id, show(v), b.moved)
			}
		}
	}
	if check("rebalance", "d"); len(slices.Collect(b.VolumesOn("e"))) == 0 {
		t.Error("no replica moved to the new server with the label")
	}
	b.set("a", func(s *argonv1.Server) { s.Drain = &argonv1.Drain{Evacuate: true} })
	check("drain", "a")
}

// When a server loses the compute role, its machines are live-migrated to other servers. Its
// replicas stay in place.
func TestRemovingComputeRoleMovesMachines(t *testing.T) {
	b := newBalanceCluster(t, argonv1.Balance_BALANCE_OFF)
	b.grow("d")
	b.set("a", func(s *argonv1.Server) {
		record.SetRoles(s, []argonv1.Role{argonv1.Role_ROLE_STORE, argonv1.Role_ROLE_VOTE})
	})
	b.settle()
	if left := slices.Collect(b.MachinesOn("a")); len(left) > 0 || len(b.moved) != 4 || len(slices.Collect(b.VolumesOn("a"))) != 8 {
		t.Errorf("%d machines remain; moved %v", len(left), b.moved)
	}
}
