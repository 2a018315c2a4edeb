package rpc

import (
	"slices"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

// wantReplicas checks the replica count that is recorded for some volumes.
func (w *fixture) wantReplicas(want uint32, names ...string) {
	w.t.Helper()
	for _, name := range names {
		v, err := w.store.Volumes.ByName(w.t.Context(), name)
		w.must(err)
		if v.GetDesiredReplicas() != want {
			w.t.Errorf("volume %s has a replica count of %d, want %d", name, v.GetDesiredReplicas(), want)
		}
	}
}

func TestSetVolumeReplicas(t *testing.T) {
	w := withVolume(t, "db")
	set := func(req *argonv1.SetVolumeRequest) (*argonv1.SetVolumeResponse, error) {
		return call(t, w.volumes.SetVolume, req)
	}
	res, err := set(&argonv1.SetVolumeRequest{Name: "db", Replicas: 3})
	w.must(err)
	if w.wantReplicas(3, "db"); len(res.GetWarnings()) != 1 {
		t.Errorf("three replicas on two servers: warnings %q", res.GetWarnings())
	}
	_, err = set(&argonv1.SetVolumeRequest{Name: "db", Replicas: 4})
	wantError(t, err, connect.CodeInvalidArgument, "1, 2 or 3")

	w.server("A", func(s *argonv1.Server) { s.Meta.Labels = map[string]string{"room": "1"} })
	_, err = set(&argonv1.SetVolumeRequest{Name: "db", Replicas: 1, Storage: onlyOn("room", "1")})
	w.must(err)
	_, err = set(&argonv1.SetVolumeRequest{Name: "db", Replicas: 2})
	wantError(t, err, connect.CodeResourceExhausted, "needs 2 servers")
	res, err = set(&argonv1.SetVolumeRequest{Name: "db", Replicas: 1})
	w.must(err)
	if w.wantReplicas(1, "db"); len(res.GetVolume().GetVolume().GetStorage().GetServerLabels()) != 1 {
		t.Error("setting the replica count removed the placement constraint")
	}

	_, err = call(t, w.volumes.CreateVolume, &argonv1.CreateVolumeRequest{Name: "scratch", SizeBytes: resource.MiB, Store: argonv1.VolumeStore_VOLUME_STORE_LOCAL})
	w.must(err)
	_, err = set(&argonv1.SetVolumeRequest{Name: "scratch", Replicas: 2})
	wantError(t, err, connect.CodeFailedPrecondition, "is a local volume")
}

func TestSetMachineReplicas(t *testing.T) {
	w := withVolume(t, "separate")
	for _, name := range []string{"own", "memory"} {
		_, err := call(t, w.volumes.CreateVolume, &argonv1.CreateVolumeRequest{Name: name, SizeBytes: resource.MiB})
		w.must(err)
	}
	made, err := call(t, w.machines.CreateMachine, &argonv1.CreateMachineRequest{Name: "m", Stopped: true, Spec: &argonv1.MachineSpec{VolumeIds: []string{"own", "separate"}}})
	w.must(err)
	id := made.GetMachine().GetMachine().GetMeta().GetId()
	_, err = call(t, w.machines.SetMachine, &argonv1.SetMachineRequest{Name: "m", Replicas: 1})
	wantError(t, err, connect.CodeFailedPrecondition, "[UPDATE volume replicas]")

	w.updateVolume("own", func(v *argonv1.Volume) { v.OwnerMachineId = id })
	memory, err := w.store.Volumes.ByName(t.Context(), "memory")
	w.must(err)
	w.must(w.store.Checkpoints.Create(t.Context(), &argonv1.Checkpoint{Meta: &argonv1.Meta{Id: "K", Name: "k"}, MachineId: id, MemoryVolumeId: memory.GetMeta().GetId()}))
	_, err = call(t, w.machines.SetMachine, &argonv1.SetMachineRequest{Name: "m", Replicas: 1})
	w.must(err)
	w.wantReplicas(1, "own", "memory")
	w.wantReplicas(2, "separate")
}

func TestSetAppReplicas(t *testing.T) {
	w := withVolume(t, "bus-default")
	withKeys(w)
	w.updateVolume("bus-default", func(v *argonv1.Volume) { v.SizeBytes = 10 << 30 })
	made, err := call(t, w.apps.CreateApp, &argonv1.CreateAppRequest{Name: "default", Spec: busSpec(nil)})
	w.must(err)
	spec := made.GetApp().GetApp().GetSpec()
	spec.Volumes[0].Replicas = 1
	res, err := call(t, w.apps.SetApp, &argonv1.SetAppRequest{Name: "default", Spec: spec})
	w.must(err)
	if w.wantReplicas(1, "bus-default"); res.GetApp().GetApp().GetRevision() != 1 {
		t.Error("changing the replica count restarts the app")
	}

	// An unrelated update to the app keeps a replica count that was set directly on its volume.
	w.updateVolume("bus-default", func(v *argonv1.Volume) { v.DesiredReplicas = 3 })
	spec.Template.MemoryBytes *= 2
	_, err = call(t, w.apps.SetApp, &argonv1.SetAppRequest{Name: "default", Spec: spec})
	w.must(err)
	w.wantReplicas(3, "bus-default")
}

func TestSetImageReplicas(t *testing.T) {
	w := newFixture(t)
	w.must(w.store.Images.Create(t.Context(), &argonv1.Image{
		Meta: &argonv1.Meta{Id: "I", Name: "debian"}, Copies: []*argonv1.ImageCopy{{ServerId: "A", Ready: true}, {ServerId: "B", Ready: true}},
	}))
	w.server("B", func(s *argonv1.Server) { s.Drain = &argonv1.Drain{} })
	_, err := call(t, w.images.SetImage, &argonv1.SetImageRequest{Name: "debian"})
	wantError(t, err, connect.CodeInvalidArgument, "replica count")
	res, err := call(t, w.images.SetImage, &argonv1.SetImageRequest{Name: "debian", Replicas: 1})
	w.must(err)
	if i := res.GetImage(); i.GetDesiredReplicas() != 1 || slices.IndexFunc(i.GetCopies(), (*argonv1.ImageCopy).GetMoving) != 1 {
		t.Errorf("got %v, want only the copy on the drained server to be removed", i)
	}
}
