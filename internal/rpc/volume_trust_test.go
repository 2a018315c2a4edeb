package rpc

import (
	"context"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

func (w *fixture) wantTrusted(name string, want bool) {
	w.t.Helper()
	v, err := w.store.Volumes.ByName(w.t.Context(), name)
	w.must(err)
	if got := record.Trusted(v); got != want {
		w.t.Errorf("volume %s: trusted is %t, want %t", name, got, want)
	}
}

func (w *fixture) trust(name string) error {
	return second(call(w.t, w.volumes.TrustVolume, &argonv1.TrustVolumeRequest{Name: name}))
}

func TestWritersEndTrust(t *testing.T) {
	w, fake, monday, _ := withSnapshotData(t)
	create := func(req *argonv1.Volume) { w.must(second(w.create(req))) }

	stream, err := w.export(&argonv1.ExportVolumeRequest{Volume: "db", Snapshot: "monday", Format: "stream"})
	w.must(err)
	create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "early-clone"}, Spec: &argonv1.VolumeSpec{SnapshotVolume: "db", Snapshot: "monday"}})

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	connection, err := w.volumes.ConnectVolume(ctx, &argonv1.ConnectVolumeRequest{Name: "db"})
	w.must(err)
	if !connection.Receive() {
		t.Fatal(connection.Err())
	}
	create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "late-clone"}, Spec: &argonv1.VolumeSpec{SnapshotVolume: "db", Snapshot: "monday"}})
	create(&argonv1.Volume{
		Meta: &argonv1.Meta{Name: "accepted-clone"},
		Spec: &argonv1.VolumeSpec{SnapshotVolume: "db", Snapshot: "monday", Trust: true},
	})

	w.diskFor(fake, "imported", make([]byte, len(monday)))
	w.must(second(w.importVolume("imported", stream)))

	w.must(w.store.Images.Create(t.Context(), &catalogv1.Image{Meta: &argonv1.Meta{Id: "D", Name: "disk"}, SourceFormat: "raw", SizeBytes: resource.MiB}))
	create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "from-image"}, Spec: &argonv1.VolumeSpec{Image: "disk"}})

	for _, name := range []string{"empty", "root", "attached"} {
		create(&argonv1.Volume{Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	}
	w.must(second(w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "vm"},
		Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"root"}},
	})))
	w.must(second(client.Set[*argonv1.Machine](t.Context(), w.client, &client.Change{Name: "vm", Devices: &client.Devices{Attach: []string{"attached"}}})))

	for name, want := range map[string]bool{
		"empty": true, "early-clone": true, "accepted-clone": true,
		"db": false, "late-clone": false, "imported": false, "from-image": false, "root": false, "attached": false,
	} {
		w.wantTrusted(name, want)
	}
	wantError(t, w.trust("attached"), connect.CodeFailedPrecondition, "machine vm can write to it")
	w.updateVolume("db", func(v *catalogv1.Volume) { v.Attachment = &argonv1.Attachment{ServerId: "A", Connected: true} })
	wantError(t, w.trust("db"), connect.CodeFailedPrecondition, "a client is connected")
}

func TestResumeFromCheckpointEndsTrust(t *testing.T) {
	w := checkpointed(t)
	w.must(second(client.Set[*argonv1.Machine](t.Context(), w.client, &client.Change{Name: "web", Spec: &argonv1.MachineSpec{Detach: []string{"data"}}})))
	w.must(w.trust("data"))
	w.must(w.resumeFrom("then", ""))
	w.wantTrusted("data", false)
}

func TestAppNeedsTrustedVolumes(t *testing.T) {
	w := withVolume(t, "data-2")
	withKeys(w)
	w.updateVolume("data-2", func(v *catalogv1.Volume) { v.Trust = argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED })
	req := &argonv1.App{Meta: &argonv1.Meta{Name: "app"}, Spec: specWithSecrets()}
	req.Spec.Instances, req.Spec.Volumes = new(uint32(2)), []*argonv1.AppVolume{{Name: "data-{instance}", Path: "/data"}}
	wantError(t, second(w.create(req)), connect.CodeFailedPrecondition, "[TRUST volume data-2]")
	w.must(w.trust("data-2"))
	w.must(second(w.create(req)))
}
