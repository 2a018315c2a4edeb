package rpc

import (
	"maps"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/errcode"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
)

func onlyOn(key, value string) *argonv1.Storage {
	return &argonv1.Storage{ServerLabels: map[string]string{key: value}}
}

// A clone contains data from its parent volume, so the clone must obey the parent's placement
// constraints. If the constraints change, the clone must not keep the parent's data in a location
// that is no longer allowed.
func TestParentStorageConstraints(t *testing.T) {
	w := withVolume(t, "db")
	for _, id := range []string{"A", "B"} {
		_, err := w.store.Servers.Update(t.Context(), id, func(s *argonv1.Server) error {
			s.Meta.Labels, s.Disks = map[string]string{"room": "1", "country": "ch"}, []*argonv1.Disk{{}, {Name: "d1", Class: "nvme"}}
			return nil
		})
		w.must(err)
	}
	for _, c := range [][2]string{{"db", "copy"}, {"copy", "second"}} {
		w.must(w.snapshot(c[0], "monday"))
		_, err := w.create(&argonv1.Volume{
			Meta: &argonv1.Meta{Name: c[1]},
			Spec: &argonv1.VolumeSpec{SnapshotVolume: c[0], Snapshot: "monday"},
		})
		w.must(err)
	}
	get := func(name string) *catalogv1.Volume {
		v, err := w.store.Volumes.ByName(t.Context(), name)
		w.must(err)
		return v
	}
	_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "memory"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	w.must(w.store.Checkpoints.Create(t.Context(), &catalogv1.Checkpoint{
		Meta: &argonv1.Meta{Id: "K", Name: "then"}, MemoryVolumeId: get("memory").GetMeta().GetId(), Snapshots: map[string]uint32{get("db").GetMeta().GetId(): 1},
	}))
	set := func(name string, want *argonv1.Storage) error {
		_, err := client.Set[*argonv1.Volume](t.Context(), w.client, &client.Change{
			Name: name, Fields: []string{"storage"}, Spec: &argonv1.VolumeSpec{Storage: want},
		})
		return err
	}
	bound := func(want *argonv1.Storage, names ...string) {
		t.Helper()
		for _, name := range names {
			if got := get(name).GetStorage(); !maps.Equal(got.GetServerLabels(), want.GetServerLabels()) {
				t.Errorf("storage constraint of %s = %v, want %v", name, got, want)
			}
		}
	}

	w.updateVolume("second", func(v *catalogv1.Volume) { v.Storage = onlyOn("room", "2") })
	wantError(t, set("db", onlyOn("room", "1")), connect.CodeFailedPrecondition, "volume second shares its data and is constrained to room=2")
	w.updateVolume("second", func(v *catalogv1.Volume) { v.Storage, v.DesiredReplicas = nil, 3 })
	wantCode(t, set("db", onlyOn("room", "1")), errcode.FromReason(resource.ReasonNoCapacity), "volume second needs 3 servers")
	bound(nil, "db", "copy")
	w.updateVolume("second", func(v *catalogv1.Volume) { v.DesiredReplicas = 2 })
	for _, name := range []string{"db", "copy"} { // An inherited constraint changes with the parent's.
		w.updateVolume(name, func(v *catalogv1.Volume) { v.Storage = onlyOn("room", "2") })
	}
	w.must(set("db", onlyOn("room", "1")))
	bound(onlyOn("room", "1"), "db", "copy", "second", "memory")
	w.must(set("db", nil))
	bound(onlyOn("room", "1"), "copy")

	nvme := &argonv1.Storage{Class: "nvme"}
	wantError(t, set("db", nvme), connect.CodeFailedPrecondition, "volume copy is based on it there")
	w.updateVolume("copy", func(v *catalogv1.Volume) { v.Base.Flattening = true })
	w.must(set("db", nvme))
	wantError(t, set("copy", nvme), connect.CodeFailedPrecondition, "volume second is based on it there")
	w.must(set("second", nvme))
	w.must(set("copy", nvme))
}
