package rbd

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephtest"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/storetest"
	"github.com/argon-cluster/argon/internal/volume/stream"
)

const mib = 1 << 20

var storeConf = flag.String("store-conf", "", "run TestRBD in the empty deployed store that this client configuration `file` refers to")

// fixture is a real Ceph cluster. The subtests share it, because it takes long to start.
type fixture struct {
	ceph   *cephcli.Client
	images string // the directory of Argon images
	full   atomic.Bool
}

func TestRBD(t *testing.T) {
	if !Available() {
		t.Skip("needs the packages ceph-common and qemu-block-extra")
	}
	f := &fixture{ceph: &cephcli.Client{Conf: *storeConf, User: deploy.User, Pool: deploy.Pool}, images: t.TempDir()}
	if *storeConf == "" {
		f.ceph = cephtest.Start(t)
	}
	t.Run("clones and snapshots", f.clonesAndSnapshots)
	t.Run("fencing", func(t *testing.T) { f.fencing(t, false) })
	t.Run("fencing after a catalog restore", func(t *testing.T) { f.fencing(t, true) })
	t.Run("record after a catalog restore", f.restoredRecord)
	t.Run("gateway crash", f.gatewayCrash)
	t.Run("conformance", func(t *testing.T) {
		storetest.RunExternal(t, storetest.External{
			Open:    func(t *testing.T, records *storetest.Records) volume.Attacher { return f.open(t, records) },
			Create:  f.create,
			SetFull: f.setFull,
		})
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (f *fixture) open(t *testing.T, records *storetest.Records) *Store {
	return &Store{
		ServerID: storetest.ServerID, Dir: filepath.Dir(f.ceph.Conf), Catalog: records, View: records,
		Client:    func(context.Context, string) (*cephcli.Client, error) { return f.ceph, nil },
		Health:    func(string) *catalogv1.StoreStatus { return &catalogv1.StoreStatus{Full: f.full.Load()} },
		ImagePath: func(_ context.Context, id string) (string, error) { return filepath.Join(f.images, id), nil },
		Log:       slog.New(slog.NewTextHandler(t.Output(), nil)),
	}
}

func (f *fixture) create(t *testing.T, records *storetest.Records, v *catalogv1.Volume) {
	v.Store, v.StoreName = driver.Engine("big")
	v.NextReplicaId = rand.Uint32() // The subtests reuse volume IDs.
	must(t, driver.For(v).Place(v, nil, time.Now()))
	records.Put(v)
	f.maintain(t, records, v.GetMeta().GetId(), TaskCreate)
}

// maintain runs the next task twice, as after a crash before its result was recorded.
func (f *fixture) maintain(t *testing.T, records *storetest.Records, id string, want Task) {
	t.Helper()
	v := records.Volume(id)
	if got := NextTask(v, v.GetRbdImages()[0]); got != want {
		t.Fatalf("next task = %q, want %q", got, want)
	}
	for range 2 {
		must(t, f.open(t, records).Maintain(t.Context(), v, v.GetRbdImages()[0]))
	}
}

// setFull sets a quota that the pool exceeds, or removes it, and waits until Ceph has noticed.
func (f *fixture) setFull(t *testing.T, full bool) {
	_, err := f.ceph.Run(t.Context(), "ceph", "osd", "pool", "set-quota", f.ceph.Pool, "max_objects", map[bool]string{true: "1", false: "0"}[full])
	must(t, err)
	for f.full.Load() != full {
		time.Sleep(time.Second)
		out, err := f.ceph.Run(t.Context(), "ceph", "osd", "pool", "ls", "detail")
		must(t, err)
		f.full.Store(bytes.Contains(out, []byte("full_quota")))
	}
}

func attach(t *testing.T, s *Store, id string) *attachment {
	t.Helper()
	a, err := s.Attach(t.Context(), volume.AttachRequest{VolumeID: id, Epoch: s.View.Volume(id).GetEpoch()})
	must(t, err)
	t.Cleanup(a.Abandon)
	<-a.Ready()
	return a.(*attachment)
}

func newVolume(id string, size uint64, base *argonv1.Base) *catalogv1.Volume {
	return &catalogv1.Volume{Meta: &argonv1.Meta{Id: id, Name: id}, SizeBytes: size, Base: base}
}

func fill(off, n int64, b byte) *volume.Request {
	return volume.SparseWrite(off, bytes.Repeat([]byte{b}, int(n)))
}

func checkContent(t *testing.T, when string, d volume.Device, want []byte) {
	t.Helper()
	if !bytes.Equal(storetest.Content(t, d), want) {
		t.Errorf("wrong content %s", when)
	}
}

// fencing checks that Ceph rejects a primary that never learns of its successor. The old gateway has
// not written yet, so it holds no exclusive lock that librbd could break.
func (f *fixture) fencing(t *testing.T, restored bool) {
	records := storetest.NewRecords()
	f.create(t, records, newVolume("v", mib, nil))
	isolated := f.open(t, records)
	isolated.View = storetest.NewRecords()
	old := attach(t, isolated, "v")
	stale := old.session
	if restored {
		records.Change("v", func(v *catalogv1.Volume) { record.RBDImage(v).Client = driver.UnknownClient })
	}

	successor := attach(t, f.open(t, records), "v")
	must(t, storetest.Do(successor, fill(0, mib, 'b')))
	if err := storetest.Do(old, fill(0, mib, 'x')); err == nil || !errors.Is(old.Err(), volume.ErrDeposed) {
		t.Errorf("write by the old primary: %v; its attachment ended with %v", err, old.Err())
	}
	checkContent(t, "after the old primary's write", successor, fill(0, mib, 'b').Data)

	f.checkBlocklisted(t, stale)
	must(t, successor.Detach(t.Context()))
	if client := record.RBDImage(records.Volume("v")).GetClient(); client != "" {
		t.Errorf("client %s is still recorded after a clean detach", client)
	}
}

func (f *fixture) checkBlocklisted(t *testing.T, stale *session) {
	t.Helper()
	var osdMap struct{ Blocklist map[string]string }
	must(t, f.ceph.JSON(t.Context(), &osdMap, "ceph", "osd", "dump"))
	if until := osdMap.Blocklist[stale.address]; until < time.Now().AddDate(5, 0, 0).Format(time.DateOnly) {
		t.Errorf("client %s is blocklisted until %q, want years", stale.address, until)
	}
}

// gatewayCrash kills a gateway that holds the exclusive lock.
func (f *fixture) gatewayCrash(t *testing.T) {
	records := storetest.NewRecords()
	f.create(t, records, newVolume("v", mib, nil))
	a := attach(t, f.open(t, records), "v")
	must(t, storetest.Do(a, fill(0, mib, 'a')))
	stale := a.session
	stale.gateway.kill()
	<-stale.gateway.exited
	must(t, storetest.Do(a, fill(0, mib, 'b')))
	checkContent(t, "after the crash", a, fill(0, mib, 'b').Data)
	f.checkBlocklisted(t, stale)
}

func takeSnapshot(t *testing.T, records *storetest.Records, id uint32) *argonv1.Snapshot {
	t.Helper()
	records.Change("v", func(v *catalogv1.Volume) {
		v.Snapshots = append(v.Snapshots, &argonv1.Snapshot{Id: id, State: argonv1.SnapshotState_SNAPSHOT_STATE_CREATING})
	})
	return record.Snapshot(records.Await(t, "v", func(v *catalogv1.Volume) bool { return record.Taken(record.Snapshot(v, id)) }), id)
}

// restoredRecord brings back a record from before a resize, a new snapshot and the deletion of another.
func (f *fixture) restoredRecord(t *testing.T) {
	records := storetest.NewRecords()
	s := f.open(t, records)
	f.create(t, records, newVolume("v", mib, nil))
	a := attach(t, s, "v")
	takeSnapshot(t, records, 1)
	takeSnapshot(t, records, 2)
	saved := proto.CloneOf(records.Volume("v"))
	records.Change("v", func(v *catalogv1.Volume) { v.Snapshots, v.DesiredSizeBytes = v.Snapshots[1:], 2*mib })
	f.maintain(t, records, "v", TaskPrune)
	records.Await(t, "v", func(v *catalogv1.Volume) bool { return !record.Growing(v) })
	must(t, storetest.Do(a, fill(0, 2*mib, 'a')))
	takeSnapshot(t, records, 3)
	must(t, storetest.Do(a, fill(0, 2*mib, 'b')))
	must(t, a.Detach(t.Context()))

	restore := func(v *catalogv1.Volume) {
		v.Snapshots, v.SizeBytes, v.Generation, v.NextSnapshotId = saved.Snapshots, saved.SizeBytes, saved.Generation, 3
		v.RbdImages[0].SnapshotGenerations = saved.RbdImages[0].SnapshotGenerations
		mirror.BeginRecovery(v)
		mirror.StartHistory(v, time.Now())
	}
	records.Change("v", restore)
	if _, err := s.Attach(t.Context(), volume.AttachRequest{VolumeID: "v", Epoch: saved.GetEpoch()}); err == nil {
		t.Fatal("the volume was attached with its outdated record")
	}
	f.maintain(t, records, "v", TaskInspect)
	if got := records.Volume("v").GetSnapshots(); len(got) != 2 || got[0].GetId() != 2 || got[1].GetName() != "recovered-3" {
		t.Fatalf("snapshots = %v, want 2 and recovered-3", got)
	}
	a = attach(t, s, "v")
	checkContent(t, "after the restore", a, fill(0, 2*mib, 'b').Data)
	records.Change("v", func(v *catalogv1.Volume) { v.RollbackTo = 3 })
	records.Await(t, "v", func(v *catalogv1.Volume) bool { return v.GetRollbackTo() == 0 })
	checkContent(t, "in the recovered snapshot", a, fill(0, 2*mib, 'a').Data)

	must(t, a.Detach(t.Context()))
	records.Change("v", restore)
	records.Change("v", func(v *catalogv1.Volume) { v.RbdImages[0].Name += "-removed" })
	v := records.Volume("v")
	if err := s.Maintain(t.Context(), v, v.GetRbdImages()[0]); err == nil || records.Volume("v").GetRecovery() == nil {
		t.Errorf("the record of a removed image was rebuilt: %v", err)
	}
}

// memorySink applies an export to a byte slice.
type memorySink []byte

func (m memorySink) Data(off int64, p []byte) error { copy(m[off:], p); return nil }
func (m memorySink) Zeros(off, n int64) error       { clear(m[off : off+n]); return nil }

// clonesAndSnapshots follows a clone of an image from its creation to an empty pool. It must run first.
func (f *fixture) clonesAndSnapshots(t *testing.T) {
	records := storetest.NewRecords()
	s := f.open(t, records)
	must(t, os.WriteFile(filepath.Join(f.images, "i"), fill(0, 16*mib+512, 'i').Data, 0o600))
	f.create(t, records, newVolume("v", 24*mib, &argonv1.Base{ImageId: "i"}))
	a := attach(t, s, "v")
	first := make([]byte, 28*mib)
	copy(first, fill(0, 16*mib+512, 'i').Data)
	checkContent(t, "in a new clone", a, first[:24*mib])
	one := takeSnapshot(t, records, 1)

	records.Change("v", func(v *catalogv1.Volume) { v.DesiredSizeBytes = 28 * mib })
	records.Await(t, "v", func(v *catalogv1.Volume) bool { return !record.Growing(v) })
	// RBD zeroes a whole object, the end of an object and its middle in different ways.
	for _, r := range []*volume.Request{fill(512, 512, 'a'), fill(4*mib, 4*mib, 0), fill(10*mib, 2*mib, 0), fill(13*mib, mib, 0), fill(26*mib, mib, 'b')} {
		must(t, storetest.Do(a, r))
	}
	second, two := storetest.Content(t, a), takeSnapshot(t, records, 2)

	exported := make(memorySink, 28*mib)
	export := func(snapshot, base *argonv1.Snapshot, want []byte) {
		view, err := s.OpenSnapshot(t.Context(), records.Volume("v"), snapshot, base)
		must(t, err)
		defer view.Close()
		must(t, stream.Walk(t.Context(), view, int64(snapshot.GetSizeBytes()), base.GetGeneration(), exported, func(int64) {}))
		if !bytes.Equal(exported, want) {
			t.Errorf("wrong export of snapshot %d since snapshot %d", snapshot.GetId(), base.GetId())
		}
	}
	export(one, nil, first)
	export(two, one, second)
	clear(exported)
	export(two, nil, second)

	records.Change("v", func(v *catalogv1.Volume) { v.RollbackTo = 1 })
	records.Await(t, "v", func(v *catalogv1.Volume) bool { return v.GetRollbackTo() == 0 })
	checkContent(t, "after the rollback", a, first)

	f.create(t, records, newVolume("c", 28*mib, &argonv1.Base{VolumeId: "v", SnapshotId: 2, Flattening: true}))
	clone := attach(t, s, "c")
	f.maintain(t, records, "c", TaskFlatten)
	records.Change("v", func(v *catalogv1.Volume) { v.Snapshots = v.Snapshots[:1] })
	f.maintain(t, records, "v", TaskPrune)
	remove := func(a *attachment) {
		a.Abandon()
		records.Change(a.id, func(v *catalogv1.Volume) { v.RbdImages[0].State = record.RBDRemoving })
		f.maintain(t, records, a.id, TaskRemove)
	}
	remove(a)
	checkContent(t, "in a flattened clone", clone, second)
	remove(clone)
	if left, err := f.ceph.Run(t.Context(), "rbd", "ls", f.ceph.Pool); err != nil || len(left) > 0 {
		t.Errorf("images left in the pool: %q, %v", left, err)
	}
}
