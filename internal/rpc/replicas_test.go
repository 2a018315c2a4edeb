package rpc

import (
	"slices"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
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
	set := func(req *client.Change) (*argonv1.UpdateResourceResponse, error) {
		return client.Set[*argonv1.Volume](t.Context(), w.client, req)
	}
	res, err := set(&client.Change{Name: "db", Spec: &argonv1.VolumeSpec{Replicas: 3}})
	w.must(err)
	if w.wantReplicas(3, "db"); len(res.GetWarnings()) != 1 {
		t.Errorf("three replicas on two servers: warnings %q", res.GetWarnings())
	}
	_, err = set(&client.Change{Name: "db", Spec: &argonv1.VolumeSpec{Replicas: 4}})
	wantError(t, err, connect.CodeInvalidArgument, "1, 2 or 3")

	w.server("A", func(s *argonv1.Server) { s.Meta.Labels = map[string]string{"room": "1"} })
	_, err = set(&client.Change{
		Name: "db", Fields: []string{"replicas", "storage"},
		Spec: &argonv1.VolumeSpec{Replicas: 1, Storage: onlyOn("room", "1")},
	})
	w.must(err)
	_, err = set(&client.Change{Name: "db", Spec: &argonv1.VolumeSpec{Replicas: 2}})
	wantError(t, err, connect.CodeResourceExhausted, "needs 2 servers")
	res, err = set(&client.Change{Name: "db", Spec: &argonv1.VolumeSpec{Replicas: 1}})
	w.must(err)
	if w.wantReplicas(1, "db"); len(res.GetResource().GetVolume().GetSpec().GetStorage().GetServerLabels()) != 1 {
		t.Error("setting the replica count removed the placement constraint")
	}

	_, err = w.create(&argonv1.Volume{
		Meta: &argonv1.Meta{Name: "scratch"},
		Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB, Store: argonv1.VolumeStore_VOLUME_STORE_LOCAL},
	})
	w.must(err)
	_, err = set(&client.Change{Name: "scratch", Spec: &argonv1.VolumeSpec{Replicas: 2}})
	wantError(t, err, connect.CodeFailedPrecondition, "is a local volume")
}

func TestSetMachineReplicas(t *testing.T) {
	w := withVolume(t, "separate")
	for _, name := range []string{"own", "memory"} {
		_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
		w.must(err)
	}
	made, err := w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "m"},
		Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"own", "separate"}},
	})
	w.must(err)
	id := made.GetResource().GetMachine().GetMeta().GetId()
	_, err = client.Set[*argonv1.Machine](t.Context(), w.client, &client.Change{Name: "m", Spec: &argonv1.MachineSpec{Replicas: 1}})
	wantError(t, err, connect.CodeFailedPrecondition, "[UPDATE volume replicas]")

	w.updateVolume("own", func(v *catalogv1.Volume) { v.OwnerMachineId = id })
	memory, err := w.store.Volumes.ByName(t.Context(), "memory")
	w.must(err)
	w.must(w.store.Checkpoints.Create(t.Context(), &catalogv1.Checkpoint{Meta: &argonv1.Meta{Id: "K", Name: "k"}, MachineId: id, MemoryVolumeId: memory.GetMeta().GetId()}))
	_, err = client.Set[*argonv1.Machine](t.Context(), w.client, &client.Change{Name: "m", Spec: &argonv1.MachineSpec{Replicas: 1}})
	w.must(err)
	w.wantReplicas(1, "own", "memory")
	w.wantReplicas(2, "separate")
}

func TestSetAppReplicas(t *testing.T) {
	w := withVolume(t, "bus-default")
	withKeys(w)
	w.updateVolume("bus-default", func(v *catalogv1.Volume) { v.SizeBytes = 10 << 30 })
	w.updateVolume("bus-default", tenancy.MarkMessages)
	made, err := w.create(&argonv1.App{Meta: &argonv1.Meta{Name: "default"}, Spec: busSpec(nil)})
	w.must(err)
	spec := made.GetResource().GetApp().GetSpec()
	spec.Volumes[0].Replicas = 1
	w.updateVolume("bus-default", func(v *catalogv1.Volume) { v.Move = &argonv1.VolumeMove{Store: "big"} })
	_, err = client.Set[*argonv1.App](t.Context(), w.client, &client.Change{Name: "default", Fields: client.WholeSpec(), Spec: spec})
	if err == nil {
		t.Error("the replica count has changed during a move")
	}
	w.updateVolume("bus-default", func(v *catalogv1.Volume) { v.Move = nil })
	res, err := client.Set[*argonv1.App](t.Context(), w.client, &client.Change{Name: "default", Fields: client.WholeSpec(), Spec: spec})
	w.must(err)
	if w.wantReplicas(1, "bus-default"); res.GetResource().GetApp().GetStatus().GetRevision() != 1 {
		t.Error("changing the replica count restarts the app")
	}

	// An unrelated update to the app keeps a replica count that was set directly on its volume.
	w.updateVolume("bus-default", func(v *catalogv1.Volume) { v.DesiredReplicas = 3 })
	spec.Template.MemoryBytes *= 2
	_, err = client.Set[*argonv1.App](t.Context(), w.client, &client.Change{Name: "default", Fields: client.WholeSpec(), Spec: spec})
	w.must(err)
	w.wantReplicas(3, "bus-default")
}

func TestSetImageReplicas(t *testing.T) {
	w := newFixture(t)
	w.must(w.store.Images.Create(t.Context(), &catalogv1.Image{
		Meta: &argonv1.Meta{Id: "I", Name: "debian"}, Copies: []*argonv1.ImageCopy{{ServerId: "A", Ready: true}, {ServerId: "B", Ready: true}},
	}))
	w.server("B", func(s *argonv1.Server) { s.Drain = &argonv1.Drain{} })
	_, err := client.Set[*argonv1.Image](t.Context(), w.client, &client.Change{Name: "debian", Fields: []string{"replicas"}})
	wantError(t, err, connect.CodeInvalidArgument, "replicas")
	res, err := client.Set[*argonv1.Image](t.Context(), w.client, &client.Change{Name: "debian", Spec: &argonv1.ImageSpec{Replicas: 1}})
	w.must(err)
	if i := res.GetResource().GetImage(); i.GetSpec().GetReplicas() != 1 || slices.IndexFunc(i.GetStatus().GetCopies(), (*argonv1.ImageCopy).GetMoving) != 1 {
		t.Errorf("got %v, want only the copy on the drained server to be removed", i)
	}
}
