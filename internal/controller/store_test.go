package controller

import (
	"errors"
	"slices"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/driver/drivertest"
)

// planWith runs the planner at noon with every volume in the given store.
func (f fixture) planWith(store driver.Driver) []Action {
	p := NewPlanner()
	p.driverOf = func(*catalogv1.Volume) driver.Driver { return store }
	return p.Plan(f.Relink(), catalog.Changes{All: true}, noon, f.watched(noon).Observe(f.State, noon))
}

func TestStoreWithoutReplicasKeepsItsSnapshots(t *testing.T) {
	f := newFixture("a", "b")
	f.volume("v", 0).Snapshots = []*argonv1.Snapshot{{Id: 1, Name: "s", State: argonv1.SnapshotState_SNAPSHOT_STATE_READY}}
	if actions := f.planWith(drivertest.External{}); len(actions) != 0 {
		t.Errorf("got %v, want no action", actions)
	}
}

func TestStoreWithoutReplicasDecidesWhenRemovalIsComplete(t *testing.T) {
	f := newFixture("a", "b")
	f.volume("v", 0).Removing = true
	if actions := f.planWith(drivertest.External{}); len(actions) != 0 {
		t.Errorf("before the data is deleted: got %v, want no action", actions)
	}
	if got := reasons(f.planWith(drivertest.External{Deleted: true})); !slices.Equal(got, []string{"volume-removed"}) {
		t.Errorf("after the data is deleted: got events %v, want volume-removed", got)
	}
}

func TestStoreWithoutReplicasDecidesWhenAMachineStarts(t *testing.T) {
	f := newFixture("a", "b")
	f.volume("v", 0)
	f.machine("m", "", argonv1.DesiredState_DESIRED_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_PENDING).Spec.VolumeIds = []string{"v"}
	for _, outage := range []string{"", "the pool is offline"} {
		actions := f.planWith(drivertest.External{Outage: outage})
		if len(actions) != 1 {
			t.Fatalf("outage %q: got %v, want one action", outage, actions)
		}
		m := actions[0].Put[0].(*catalogv1.Machine)
		if placed := m.GetAssignment().GetServerId() != ""; placed != (outage == "") || !strings.Contains(m.GetStatus().GetReason(), outage) {
			t.Errorf("outage %q: placed = %t with reason %q", outage, placed, m.GetStatus().GetReason())
		}
	}
}

func TestAppVolumeConflictsWithRemovalOfItsStore(t *testing.T) {
	ctx := t.Context()
	records, err := catalog.Create(ctx, catalogtest.Start(t), &argonv1.Cluster{Id: "c"})
	if err != nil {
		t.Fatal(err)
	}
	store := &catalogv1.Store{Meta: &argonv1.Meta{Id: "big", Name: "big"}}
	if err := records.Stores.Create(ctx, store); err != nil {
		t.Fatal(err)
	}
	app := webApp()
	app.Spec.Volumes = []*argonv1.AppVolume{{Name: "v-{instance}", Path: "/v", Storage: &argonv1.Storage{Store: "big"}}}
	f := newAppCluster(t, app, "a")
	f.Stores.Put("big", store)
	creations := slices.DeleteFunc(f.plan(0), func(a Action) bool { return len(a.Create) == 0 })
	if err := (Options{Store: records}).commit(ctx, creations...); err != nil || len(creations) != 3 {
		t.Fatalf("commit %d instances: %v, want 3 in one transaction", len(creations), err)
	}
	store.Removing = true
	if err := records.Stores.Put(ctx, store); !errors.Is(err, catalog.ErrConflict) {
		t.Errorf("a removal that saw no volumes returned %v, want a conflict", err)
	}
}

// Two automatic rollbacks could otherwise take the same port.
func TestSerializedActionsAreNotBatched(t *testing.T) {
	if got := rounds([]Action{{serialize: true}, {}, {serialize: true}}); len(got) != 2 {
		t.Errorf("got %d rounds, want 2", len(got))
	}
}
