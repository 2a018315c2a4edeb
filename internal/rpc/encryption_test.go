package rpc

import (
	"cmp"
	"errors"
	"slices"
	"testing"

	"connectrpc.com/connect"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/errcode"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/luks"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/diskkeys"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Server B lists the disk of server A as its own.
func TestServerGetsOnlyItsDiskKeys(t *testing.T) {
	w, volumes := confinedFixture(t), map[string]luks.Volume{"A": luks.NewVolume(), "B": luks.NewVolume()}
	ctx := resource.WithCaller(t.Context(), resource.Caller{Kind: resource.Admin})
	for id, v := range volumes {
		w.must(w.env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
			return diskkeys.Put(ctx, w.env, st, txn, id, v, luks.Key("key-"+id))
		}))
	}
	w.changeServer("B", func(s *argonv1.Server) { s.Disks = []*argonv1.Disk{{Name: "d1", KeyId: string(volumes["A"])}} })
	b := w.as(serverB)
	for id, want := range map[string]string{"A": "", "B": "key-B"} {
		res, _ := call(t, b.peer.FetchDiskKey, &peerv1.FetchDiskKeyRequest{KeyId: string(volumes[id])})
		_, err := call(t, b.peer.DestroyDiskKey, &peerv1.DestroyDiskKeyRequest{KeyId: string(volumes[id])})
		w.must(cmp.Or(err, w.view.Sync(ctx)))
		if kept := diskkeys.Owner(w.view.State(), volumes[id]) != ""; res.GetKey() != want || kept != (id == "A") {
			t.Errorf("the disk of %s: got the key %q, kept: %v", id, res.GetKey(), kept)
		}
	}
	_, err := call(t, w.servers.RotateDiskKey, &argonv1.RotateDiskKeyRequest{Name: "b", Disk: "d1"})
	wantError(t, err, connect.CodeNotFound, "whose key the cluster holds")
}

func TestRequiredEncryption(t *testing.T) {
	w, encrypted := withVolume(t, "old"), &argonv1.Storage{Encrypted: true}
	w.changeServer("B", func(s *argonv1.Server) { s.Disks = []*argonv1.Disk{{}, {Name: "d1", Encrypted: true}} })
	create := func(name string, spec *argonv1.VolumeSpec) error {
		spec.SizeBytes = 64 * resource.MiB
		_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: name}, Spec: spec})
		return err
	}
	require := func() error {
		change := &client.Change{Name: "default", Spec: &argonv1.ProjectSpec{RequireEncryption: true}}
		_, err := client.Set[*argonv1.Project](t.Context(), w.client, change)
		return err
	}
	noCapacity := errcode.FromReason(resource.ReasonNoCapacity)
	wantCode(t, create("two", &argonv1.VolumeSpec{Storage: encrypted}), noCapacity, "needs 2 servers with a suitable encrypted disk")
	w.must(w.snapshot("old", "s"))
	wantCode(t, create("clone", &argonv1.VolumeSpec{Storage: encrypted, SnapshotVolume: "old", Snapshot: "s"}),
		connect.CodeInvalidArgument, "must require encryption first")
	wantCode(t, require(), connect.CodeFailedPrecondition, "volume old")

	_, err := client.Set[*argonv1.Volume](t.Context(), w.client,
		&client.Change{Name: "old", Spec: &argonv1.VolumeSpec{Storage: encrypted, Replicas: 1}})
	w.must(cmp.Or(err, require()))
	if !w.hasWarning("volume old is misplaced") {
		t.Error("no warning about the replicas that have not moved yet")
	}
	wantCode(t, create("clone", &argonv1.VolumeSpec{SnapshotVolume: "old", Snapshot: "s"}),
		errcode.FromReason(resource.ReasonBusy), "still moving to encrypted disks")
	wantCode(t, create("local", &argonv1.VolumeSpec{Store: driver.DefaultLocal}), noCapacity, "encrypted data directory")
	w.must(create("new", &argonv1.VolumeSpec{Replicas: 1}))
	_, err = client.Set[*argonv1.Volume](t.Context(), w.client,
		&client.Change{Name: "new", Fields: []string{"storage"}, Spec: &argonv1.VolumeSpec{}})
	w.must(err)
	v, err := w.store.Volumes.ByName(t.Context(), "new")
	if w.must(err); !v.GetStorage().GetEncrypted() || !slices.Equal(record.ReplicaServers(v), []string{"B"}) {
		t.Errorf("volume = %v, want it on the encrypted disk of B", v)
	}
}

// A project starts to require encryption while a plain volume is created. The later commit must fail.
func TestRequiredEncryptionIsAtomic(t *testing.T) {
	w := withVolume(t, "old")
	w.must(w.view.Sync(t.Context()))
	before := w.view.State()
	check := func(want error) {
		t.Helper()
		for _, txn := range []*catalog.Txn{w.store.Txn().RequireNoNew(before, catalog.KindVolume), w.store.Txn().RequireProject(before)} {
			if err := txn.Commit(t.Context()); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
	}
	check(nil)
	_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "new"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	change := &client.Change{Name: "default", Spec: &argonv1.ProjectSpec{Quota: &argonv1.Quota{Cpus: new(uint64(9))}}}
	_, err = client.Set[*argonv1.Project](t.Context(), w.client, change)
	w.must(err)
	check(catalog.ErrConflict)
}
