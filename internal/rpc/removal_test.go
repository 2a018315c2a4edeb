package rpc

import (
	"context"
	"errors"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
)

func wantLosses(t *testing.T, err error, want ...string) {
	t.Helper()
	if d := client.DetailOf(err); d.GetReason() != resource.ReasonWouldLoseData || !slices.Equal(d.GetLosses(), want) {
		t.Fatalf("got %v with losses %q, want a refusal with %q", err, d.GetLosses(), want)
	}
}

func TestRemoveVolumeNeedsConsent(t *testing.T) {
	w := withVolume(t, "db")
	remove := func(accepted ...string) error {
		_, err := w.remove(&argonv1.DeleteResourceRequest{Kind: "volume", Name: "db", AcceptedLosses: accepted})
		return err
	}
	w.must(w.snapshot("db", "monday"))
	wantLosses(t, remove(), "snapshot db/monday")
	w.must(w.snapshot("db", "tuesday")) // simulates a snapshot taken while the operator reads the confirmation prompt
	wantLosses(t, remove("snapshot db/monday"), "snapshot db/monday", "snapshot db/tuesday")
	w.must(remove("snapshot db/monday", "snapshot db/tuesday"))
}

func TestRemoveMachineNeedsConsent(t *testing.T) {
	w := withRunning(t)
	w.completeCheckpoints()
	made, err := call(t, w.machines.CheckpointMachine, &argonv1.CheckpointMachineRequest{Name: "web", Checkpoint: "then"})
	w.must(err)
	c := made.GetCheckpoint().GetCheckpoint()
	w.updateVolume("root", func(v *catalogv1.Volume) { v.OwnerMachineId = c.GetMachineId() })
	w.must(errors.Join(w.snapshot("root", "monday"), w.snapshot("data", "stays")))

	_, err = call(t, w.snaps.RemoveSnapshot, &argonv1.RemoveSnapshotRequest{Volume: "data", Name: "checkpoint-" + c.GetMeta().GetId()})
	wantLosses(t, err, "checkpoint then")
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "web", Force: true, KeepVolumes: true})
	wantLosses(t, err, "checkpoint then")
	_, err = call(t, w.machines.SuspendMachine, &argonv1.SuspendMachineRequest{Name: "web"})
	w.must(err)
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "web", Force: true})
	wantLosses(t, err, "checkpoint then", "snapshot root/monday", "the saved memory of the suspended machine")
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "web", Force: true, AcceptLoss: true})
	w.must(err)
}

func TestRemoveAppIsGuarded(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	var has bool
	var unknown error
	w.env.HasKeys = func(context.Context, string) (bool, error) { return has, unknown }
	_, err := w.create(&argonv1.App{Meta: &argonv1.Meta{Name: "app", DeletionProtection: true}, Spec: busSpec(nil)})
	w.must(err)
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "app", Name: "app"})
	if client.DetailOf(err).GetReason() != resource.ReasonProtected {
		t.Fatalf("removing a protected app: %v", err)
	}
	set, err := client.Set[*argonv1.App](t.Context(), w.client, &client.Change{Name: "app", DeletionProtection: proto.Bool(false)})
	w.must(err)
	if n := set.GetResource().GetApp().GetStatus().GetRevision(); n != 1 {
		t.Errorf("changing the protection made revision %d", n)
	}
	for _, has = range []bool{true, false} {
		if !has {
			unknown = context.DeadlineExceeded
		}
		_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "app", Name: "app", Force: true})
		wantLosses(t, err, "the keys and queues of app app")
	}
}

func TestDeletionProtection(t *testing.T) {
	w := newFixture(t)
	w.agents()
	wantProtected := func(kind string, err error) {
		t.Helper()
		if d := client.DetailOf(err); d.GetReason() != resource.ReasonProtected || d.GetKind() != kind {
			t.Fatalf("got %v, want a refusal for a protected %s", err, kind)
		}
	}
	_, err := w.create(&argonv1.Volume{
		Meta: &argonv1.Meta{Name: "root", DeletionProtection: true},
		Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB},
	})
	w.must(err)
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "volume", Name: "root", AcceptLoss: true})
	wantProtected("volume", err)

	made, err := w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "web", DeletionProtection: true},
		Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"root"}},
	})
	w.must(err)
	w.updateVolume("root", func(v *catalogv1.Volume) {
		v.OwnerMachineId, v.Storage = made.GetResource().GetMachine().GetMeta().GetId(), &argonv1.Storage{Class: "ssd"}
	})
	remove := func() error {
		_, err := w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "web", Force: true, AcceptLoss: true})
		return err
	}
	_, err = client.Set[*argonv1.Machine](t.Context(), w.client, &client.Change{Name: "web", Labels: map[string]string{"other": "change"}})
	w.must(err)
	wantProtected("machine", remove())
	_, err = client.Set[*argonv1.Machine](t.Context(), w.client, &client.Change{Name: "web", DeletionProtection: proto.Bool(false)})
	w.must(err)
	wantProtected("volume", remove())
	set, err := client.Set[*argonv1.Volume](t.Context(), w.client, &client.Change{Name: "root", DeletionProtection: proto.Bool(false)})
	w.must(err)
	if set.GetResource().GetVolume().GetSpec().GetStorage().GetClass() != "ssd" {
		t.Error("changing the protection cleared the volume's placement")
	}
	w.must(remove())
}
