package network

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// The most frequent catalog changes do not affect the network layout.
func TestRelevantChanges(t *testing.T) {
	of := func(kind string) catalog.Changes {
		return catalog.Changes{Refs: map[catalog.Ref]struct{}{{Kind: kind, ID: "x"}: {}}}
	}
	now := catalog.NewState()
	now.Machines.Put("x", &catalogv1.Machine{
		Spec: &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{{NetworkId: "shop"}}}, Assignment: &catalogv1.Assignment{ServerId: "a"},
	})
	now.Servers.Put("x", &argonv1.Server{Address: "192.0.2.1", Roles: record.AllRoles()})
	for _, tt := range []struct {
		changes catalog.Changes
		want    bool
	}{
		{catalog.Changes{}, false},
		{catalog.Changes{All: true}, true},
		{of(catalog.KindVolume), false},
		{of(catalog.KindVolumeStatus), false},
		{of(catalog.KindUsage), false},
		{of(catalog.KindLease), false},
		{of(catalog.KindMachine), true},
		{of(catalog.KindNetwork), true},
		{of(catalog.KindFirewallRule), true},
		{of(catalog.KindServer), true},
		{of(catalog.KindFloatingIP), true},
	} {
		n := &Reconciler{serverID: "a", state: catalog.NewState()}
		if _, got := n.applyChanges(now, tt.changes); got != tt.want {
			t.Errorf("%v: %v", tt.changes, got)
		}
	}
	n := &Reconciler{serverID: "a", state: now.Clone()}
	n.state.Servers.Put("x", &argonv1.Server{Address: "192.0.2.1", Used: &argonv1.Resources{DiskBytes: 1}, Roles: record.AllRoles()})
	if _, concerned := n.applyChanges(now, of(catalog.KindServer)); concerned {
		t.Error("another server's disk usage affected the network layout")
	}
}
