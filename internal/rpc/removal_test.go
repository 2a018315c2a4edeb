package rpc

import (
	"context"
	"errors"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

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
		_, err := call(t, w.volumes.RemoveVolume, &argonv1.RemoveVolumeRequest{Name: "db", AcceptedLosses: accepted})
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
	w.updateVolume("root", func(v *argonv1.Volume) { v.OwnerMachineId = c.GetMachineId() })
	w.must(errors.Join(w.snapshot("root", "monday"), w.snapshot("data", "stays")))

	_, err = call(t, w.snaps.RemoveSnapshot, &argonv1.RemoveSnapshotRequest{Volume: "data", Name: "checkpoint-" + c.GetMeta().GetId()})
	wantLosses(t, err, "checkpoint then")
	_, err = call(t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: "web", Force: true, KeepVolumes: true})
	wantLosses(t, err, "checkpoint then")
	_, err = call(t, w.machines.SuspendMachine, &argonv1.SuspendMachineRequest{Name: "web"})
	w.must(err)
	_, err = call(t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: "web", Force: true})
	wantLosses(t, err, "checkpoint then", "snapshot root/monday", "the saved memory of the suspended machine")
	_, err = call(t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: "web", Force: true, AcceptLoss: true})
	w.must(err)
}

func TestRemoveAppIsGuarded(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	var has bool
	var unknown error
	w.env.HasKeys = func(context.Context, string) (bool, error) { return has, unknown }
	_, err := call(t, w.apps.CreateApp, &argonv1.CreateAppRequest{Name: "app", Spec: busSpec(nil), DeletionProtection: true})
	w.must(err)
	_, err = call(t, w.apps.RemoveApp, &argonv1.RemoveAppRequest{Name: "app"})
	if client.DetailOf(err).GetReason() != resource.ReasonProtected {
		t.Fatalf("removing a protected app: %v", err)
	}
	set, err := call(t, w.apps.SetApp, &argonv1.SetAppRequest{Name: "app", DeletionProtection: proto.Bool(false)})
	w.must(err)
	if n := set.GetApp().GetApp().GetRevision(); n != 1 {
		t.Errorf("changing the protection made revision %d", n)
	}
	for _, has = range []bool{true, false} {
		if !has {
			unknown = context.DeadlineExceeded
		}
		_, err = call(t, w.apps.RemoveApp, &argonv1.RemoveAppRequest{Name: "app", Force: true})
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
	_, err := call(t, w.volumes.CreateVolume, &argonv1.CreateVolumeRequest{Name: "root", SizeBytes: resource.MiB, DeletionProtection: true})
	w.must(err)
	_, err = call(t, w.volumes.RemoveVolume, &argonv1.RemoveVolumeRequest{Name: "root", AcceptLoss: true})
	wantProtected("volume", err)

	made, err := call(t, w.machines.CreateMachine, &argonv1.CreateMachineRequest{
		Name: "web", Spec: &argonv1.MachineSpec{VolumeIds: []string{"root"}}, Stopped: true, DeletionProtection: true,
	})
	w.must(err)
	w.updateVolume("root", func(v *argonv1.Volume) {
		v.OwnerMachineId, v.Storage = made.GetMachine().GetMachine().GetMeta().GetId(), &argonv1.Storage{Class: "ssd"}
	})
	remove := func() error {
		_, err := call(t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: "web", Force: true, AcceptLoss: true})
		return err
	}
	_, err = call(t, w.machines.SetMachine, &argonv1.SetMachineRequest{Name: "web", Labels: map[string]string{"other": "change"}})
	w.must(err)
	wantProtected("machine", remove())
	_, err = call(t, w.machines.SetMachine, &argonv1.SetMachineRequest{Name: "web", DeletionProtection: proto.Bool(false)})
	w.must(err)
	wantProtected("volume", remove())
	set, err := call(t, w.volumes.SetVolume, &argonv1.SetVolumeRequest{Name: "root", DeletionProtection: proto.Bool(false)})
	w.must(err)
	if set.GetVolume().GetVolume().GetStorage().GetClass() != "ssd" {
		t.Error("changing the protection cleared the volume's placement")
	}
	w.must(remove())
}
