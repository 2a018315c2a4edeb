package rpc

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
)

// withVolume returns a test cluster with simulated agents and one volume.
func withVolume(t *testing.T, name string) *fixture {
	t.Helper()
	w := newFixture(t)
	w.agents()
	_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.VolumeSpec{SizeBytes: 8 * resource.MiB}})
	w.must(err)
	return w
}

func (w *fixture) snapshot(volume, name string) error {
	_, err := call(w.t, w.snaps.CreateSnapshot, &argonv1.CreateSnapshotRequest{Volume: volume, Name: name})
	return err
}

// updateVolume changes a volume's record directly, bypassing the API.
func (w *fixture) updateVolume(name string, change func(*catalogv1.Volume)) {
	w.t.Helper()
	v, err := w.store.Volumes.ByName(w.t.Context(), name)
	w.must(err)
	_, err = w.store.Volumes.Update(w.t.Context(), v.GetMeta().GetId(), func(v *catalogv1.Volume) error {
		change(v)
		return nil
	})
	w.must(err)
}

func TestSnapshots(t *testing.T) {
	w := withVolume(t, "db")
	w.must(w.snapshot("db", "monday"))
	res, err := call(t, w.snaps.CreateSnapshot, &argonv1.CreateSnapshotRequest{Volume: "db", Name: "tuesday", Labels: map[string]string{"by": "cron"}})
	w.must(err)
	s := res.GetSnapshots()[0]
	if s.GetVolume() != "db" || s.GetSnapshot().GetId() != 2 || s.GetSnapshot().GetState() != argonv1.SnapshotState_SNAPSHOT_STATE_READY || len(s.GetServers()) != 2 || s.GetSnapshot().GetLabels()["by"] != "cron" {
		t.Errorf("got %v", s)
	}
	wantError(t, w.snapshot("db", "monday"), connect.CodeAlreadyExists, "monday")
	wantError(t, w.snapshot("none", "x"), connect.CodeNotFound, "none")
	wantError(t, w.snapshot("db", "Bad/Name"), connect.CodeInvalidArgument, "snapshot name")
	_, err = call(t, w.snaps.CreateSnapshot, &argonv1.CreateSnapshotRequest{Name: "x"})
	wantError(t, err, connect.CodeInvalidArgument, "either a volume or a machine")

	list, err := call(t, w.snaps.ListSnapshots, &argonv1.ListSnapshotsRequest{})
	if err != nil || len(list.GetSnapshots()) != 2 {
		t.Errorf("list: %v, %v", list, err)
	}
	_, err = call(t, w.snaps.ListSnapshots, &argonv1.ListSnapshotsRequest{Volume: "none"})
	wantError(t, err, connect.CodeNotFound, "none")
	_, err = call(t, w.snaps.GetSnapshot, &argonv1.GetSnapshotRequest{Volume: "db", Name: "friday"})
	wantError(t, err, connect.CodeNotFound, "[LIST_SNAPSHOTS volume db]")

	_, err = call(t, w.snaps.RemoveSnapshot, &argonv1.RemoveSnapshotRequest{Volume: "db", Name: "tuesday"})
	w.must(err)
	w.must(w.snapshot("db", "tuesday"))
	again, err := call(t, w.snaps.GetSnapshot, &argonv1.GetSnapshotRequest{Volume: "db", Name: "tuesday"})
	if err != nil || again.GetSnapshot().GetSnapshot().GetId() != 3 {
		t.Errorf("reused name: %v, %v; want ID 3", again, err)
	}
}

func TestClones(t *testing.T) {
	w := withVolume(t, "db")
	w.must(w.snapshot("db", "monday"))
	create := func(change func(*argonv1.Volume)) (*argonv1.CreateResourceResponse, error) {
		req := &argonv1.Volume{Meta: &argonv1.Meta{Name: "copy"}, Spec: &argonv1.VolumeSpec{SnapshotVolume: "db", Snapshot: "monday"}}
		change(req)
		return w.create(req)
	}
	res, err := create(func(*argonv1.Volume) {})
	w.must(err)
	if v := res.GetResource().GetVolume(); v.GetStatus().GetSizeBytes() != 8*resource.MiB || v.GetStatus().GetBase() != "snapshot db/monday" || len(v.GetStatus().GetReplicas()) != 2 {
		t.Errorf("got %v", v)
	}
	for substr, c := range map[string]struct {
		code   connect.Code
		change func(*argonv1.Volume)
	}{
		"VOLUME/SNAPSHOT":        {connect.CodeInvalidArgument, func(r *argonv1.Volume) { r.Meta.Name, r.Spec.SnapshotVolume = "x", "" }},
		"an image or a snapshot": {connect.CodeInvalidArgument, func(r *argonv1.Volume) { r.Meta.Name, r.Spec.Image = "x", "debian" }},
		`no snapshot "friday"`:   {connect.CodeNotFound, func(r *argonv1.Volume) { r.Meta.Name, r.Spec.Snapshot = "x", "friday" }},
		"too small for snapshot": {connect.CodeInvalidArgument, func(r *argonv1.Volume) { r.Meta.Name, r.Spec.SizeBytes = "x", resource.MiB }},
	} {
		_, err := create(c.change)
		wantError(t, err, c.code, substr)
	}

	_, err = call(t, w.snaps.RemoveSnapshot, &argonv1.RemoveSnapshotRequest{Volume: "db", Name: "monday"})
	wantError(t, err, connect.CodeFailedPrecondition, "volume copy is based on snapshot db/monday")
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "volume", Name: "db"})
	wantError(t, err, connect.CodeFailedPrecondition, "volume copy is based on snapshots of volume db")
	gone, err := call(t, w.snaps.RemoveSnapshot, &argonv1.RemoveSnapshotRequest{Volume: "db", Name: "monday", Flatten: true})
	w.must(err)
	if !slices.Equal(gone.GetWaitsFor(), []string{"copy"}) {
		t.Errorf("WaitsFor = %v", gone.GetWaitsFor())
	}
	_, err = create(func(r *argonv1.Volume) { r.Meta.Name = "late" })
	wantError(t, err, connect.CodeFailedPrecondition, "being removed")
	view, err := client.Get[*argonv1.Volume](t.Context(), w.client, "db")
	w.must(err)
	if a := view.GetStatus().GetActivity(); len(a) != 1 || !strings.Contains(a[0], "once volume copy is flattened") {
		t.Errorf("activity %q", a)
	}
}

// A clone's replicas are placed on the servers that have the snapshot.
func TestClonesStayNearTheirParent(t *testing.T) {
	w := withVolume(t, "db")
	w.must(w.snapshot("db", "monday"))
	w.updateVolume("db", func(v *catalogv1.Volume) { v.Snapshots[0].ReplicaIds = v.Snapshots[0].ReplicaIds[:1] })
	parent, err := client.Get[*argonv1.Volume](t.Context(), w.client, "db")
	w.must(err)
	res, err := w.create(&argonv1.Volume{
		Meta: &argonv1.Meta{Name: "copy"},
		Spec: &argonv1.VolumeSpec{SnapshotVolume: "db", Snapshot: "monday"},
	})
	w.must(err)
	at := res.GetResource().GetVolume().GetStatus().GetReplicas()
	if len(at) != 1 || at[0].GetServerId() != parent.GetStatus().GetReplicas()[0].GetServerId() || len(res.GetWarnings()) != 1 {
		t.Errorf("replicas %v, warnings %q", at, res.GetWarnings())
	}
}

func TestMachineSnapshot(t *testing.T) {
	w := withVolume(t, "root")
	_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	_, err = w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "web"},
		Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"root", "data"}},
	})
	w.must(err)
	w.must(w.snapshot("data", "taken-alone"))
	res, err := call(t, w.snaps.CreateSnapshot, &argonv1.CreateSnapshotRequest{Machine: "web", Name: "monday"})
	w.must(err)
	if s := res.GetSnapshots(); len(s) != 2 || s[0].GetSnapshot().GetGroup() == "" || s[0].GetSnapshot().GetGroup() != s[1].GetSnapshot().GetGroup() || s[1].GetSnapshot().GetGroupSize() != 2 {
		t.Fatalf("got %v", s)
	}
	_, err = call(t, w.snaps.CreateSnapshot, &argonv1.CreateSnapshotRequest{Machine: "web", Name: "taken-alone"})
	wantError(t, err, connect.CodeAlreadyExists, "data already has a snapshot named taken-alone")
	_, err = call(t, w.snaps.RollBack, &argonv1.RollBackRequest{Machine: "web", Name: "taken-alone"})
	wantError(t, err, connect.CodeNotFound, "root has no snapshot")
	back, err := call(t, w.snaps.RollBack, &argonv1.RollBackRequest{Machine: "web", Name: "monday"})
	w.must(err)
	if v := back.GetVolumes(); len(v) != 2 || v[0].GetStatus().GetRollbackTo() == 0 || v[1].GetStatus().GetRollbackTo() == 0 {
		t.Errorf("rolled back %v", v)
	}
	_, err = call(t, w.snaps.RemoveSnapshot, &argonv1.RemoveSnapshotRequest{Machine: "web", Name: "monday"})
	wantError(t, err, connect.CodeFailedPrecondition, "target of a rollback in progress")
	for _, name := range []string{"root", "data"} {
		w.updateVolume(name, func(v *catalogv1.Volume) { v.RollbackTo = 0 })
	}
	_, err = call(t, w.snaps.RemoveSnapshot, &argonv1.RemoveSnapshotRequest{Machine: "web", Name: "monday"})
	w.must(err)
	list, err := call(t, w.snaps.ListSnapshots, &argonv1.ListSnapshotsRequest{Machine: "web"})
	if err != nil || len(list.GetSnapshots()) != 1 {
		t.Errorf("remaining snapshots: %v, %v", list, err)
	}
}

func TestRollbackIsRefused(t *testing.T) {
	w := withVolume(t, "db")
	w.must(w.snapshot("db", "monday"))
	roll := func() error {
		_, err := call(t, w.snaps.RollBack, &argonv1.RollBackRequest{Volume: "db", Name: "monday"})
		return err
	}
	w.updateVolume("db", func(v *catalogv1.Volume) { v.Attachment = &argonv1.Attachment{ServerId: "B", Connected: true} })
	wantError(t, roll(), connect.CodeFailedPrecondition, "in use by a connected client")
	_, err := w.remove(&argonv1.DeleteResourceRequest{Kind: "volume", Name: "db", AcceptLoss: true})
	wantError(t, err, connect.CodeFailedPrecondition, "in use by a connected client")
	w.updateVolume("db", func(v *catalogv1.Volume) { v.Attachment = nil })
	_, err = w.create(&argonv1.Machine{Meta: &argonv1.Meta{Name: "web"}, Spec: &argonv1.MachineSpec{VolumeIds: []string{"db"}}})
	w.must(err)
	wantError(t, roll(), connect.CodeFailedPrecondition, "machine web uses volume db and is running")
	_, err = call(t, w.machines.StopMachine, &argonv1.StopMachineRequest{Name: "web"})
	w.must(err)
	w.must(roll())
	wantError(t, roll(), connect.CodeFailedPrecondition, "is already being rolled back to snapshot monday")
	wantError(t, w.snapshot("db", "tuesday"), connect.CodeFailedPrecondition, "being rolled back")
}

func TestResize(t *testing.T) {
	w := withVolume(t, "db")
	resize := func(size uint64) (*argonv1.UpdateResourceResponse, error) {
		return client.Set[*argonv1.Volume](t.Context(), w.client, &client.Change{Name: "db", Spec: &argonv1.VolumeSpec{SizeBytes: size}})
	}
	for _, size := range []uint64{16 * resource.MiB, 16 * resource.MiB} { // Resizing to the current size succeeds.
		res, err := resize(size)
		if err != nil || res.GetResource().GetVolume().GetStatus().GetSizeBytes() != size {
			t.Errorf("got %v, %v", res, err)
		}
	}
	_, err := resize(8 * resource.MiB)
	wantError(t, err, connect.CodeInvalidArgument, "cannot shrink")
	_, err = resize(17*resource.MiB + 1)
	wantError(t, err, connect.CodeInvalidArgument, "multiple of 1 MiB")
	_, err = client.Set[*argonv1.Volume](t.Context(), w.client, &client.Change{Name: "none", Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	wantError(t, err, connect.CodeNotFound, "none")
}

func TestScrubRequestIsIdempotent(t *testing.T) {
	w := withVolume(t, "db")
	scrub := func() uint64 {
		res, err := call(t, w.volumes.ScrubVolume, &argonv1.ScrubVolumeRequest{Name: "db"})
		w.must(err)
		return res.GetNumber()
	}
	if a, b := scrub(), scrub(); a != 1 || b != 1 {
		t.Errorf("repeated request returned scrub numbers %d and %d, want 1 and 1", a, b)
	}
	w.updateVolume("db", func(v *catalogv1.Volume) { v.Scrub.Finished = 1 })
	if n := scrub(); n != 2 {
		t.Errorf("next scrub number = %d, want 2", n)
	}
}

func TestFlatten(t *testing.T) {
	w := withVolume(t, "db")
	_, err := call(t, w.volumes.FlattenVolume, &argonv1.FlattenVolumeRequest{Name: "db"})
	wantError(t, err, connect.CodeFailedPrecondition, "has no base")
	w.must(w.snapshot("db", "monday"))
	_, err = w.create(&argonv1.Volume{
		Meta: &argonv1.Meta{Name: "copy"},
		Spec: &argonv1.VolumeSpec{SnapshotVolume: "db", Snapshot: "monday"},
	})
	w.must(err)
	res, err := call(t, w.volumes.FlattenVolume, &argonv1.FlattenVolumeRequest{Name: "copy"})
	if err != nil || !res.GetVolume().GetStatus().GetFlattening() {
		t.Errorf("got %v, %v", res, err)
	}
}

// If a clone races with the removal of its snapshot, exactly one succeeds and the other gets an
// error.
func TestCloneRacesWithSnapshotRemoval(t *testing.T) {
	w := withVolume(t, "db")
	for i := range 5 {
		snapshot, clone := fmt.Sprintf("s%d", i), fmt.Sprintf("c%d", i)
		w.must(w.snapshot("db", snapshot))
		var made, removed error
		var both sync.WaitGroup
		both.Go(func() {
			_, made = w.create(&argonv1.Volume{
				Meta: &argonv1.Meta{Name: clone},
				Spec: &argonv1.VolumeSpec{SnapshotVolume: "db", Snapshot: snapshot},
			})
		})
		both.Go(func() {
			_, removed = call(t, w.snaps.RemoveSnapshot, &argonv1.RemoveSnapshotRequest{Volume: "db", Name: snapshot})
		})
		both.Wait()
		if (made == nil) == (removed == nil) {
			t.Errorf("clone: %v, removal: %v", made, removed)
		}
	}
}
