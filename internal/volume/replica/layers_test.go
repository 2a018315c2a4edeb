package replica_test

import (
	"bytes"
	"errors"
	"log/slog"
	"testing"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// region is the region size of new replicas.
const region = 1 << 20

func (d *disk) get(volumeID string) *replica.Replica {
	d.t.Helper()
	r, err := d.store.Get(volumeID, 1)
	d.must(err)
	return r
}

func (d *disk) openSession(volumeID string, epoch uint64) *replica.Session {
	d.t.Helper()
	s, _, err := d.get(volumeID).Seal(epoch, "s")
	d.must(err)
	return s
}

// holds reports whether the sector at off is filled with the byte b.
func (d *disk) holds(s *replica.Session, off int64, b byte) bool {
	d.t.Helper()
	p := make([]byte, 512)
	d.must(s.ReadAt(p, off))
	return bytes.Equal(p, bytes.Repeat([]byte{b}, 512))
}

func (d *disk) write(s *replica.Session, off int64, b byte, generation uint64) {
	d.t.Helper()
	d.must(s.WriteAt(bytes.Repeat([]byte{b}, 512), off, generation, false))
}

func (d *disk) untilDone(step func() (more bool, err error)) {
	d.t.Helper()
	for more := true; more; {
		var err error
		more, err = step()
		d.must(err)
	}
}

func TestSnapshots(t *testing.T) {
	d := newDisk(t)
	s := d.openSession("v", 1)
	d.write(s, 0, 'a', 1)
	d.must(s.Snapshot(1, 2))
	d.must(s.Snapshot(1, 2)) // idempotent
	if n := len(d.get("v").Snapshots()); n != 1 {
		t.Errorf("%d snapshots", n)
	}
	d.write(s, 0, 'b', 2)
	d.must(s.PrepareSnapshot())
	d.must(s.PrepareSnapshot())
	d.must(s.Snapshot(2, 3))
	d.write(s, 512, 'c', 3)
	d.must(s.Flush())
	d.powerCut()
	s = d.openSession("v", 2)

	p := make([]byte, 1024)
	for id, want := range map[uint32]string{1: "a\x00", 2: "b\x00"} {
		d.must(s.ReadSnapshot(id, p, 0))
		if p[0] != want[0] || p[512] != want[1] {
			t.Errorf("snapshot %d begins with %q and %q", id, p[0], p[512])
		}
	}
	if err := s.ReadSnapshot(3, p, 0); !errors.Is(err, volume.ErrNoSnapshot) {
		t.Errorf("nonexistent snapshot: %v", err)
	}
	bits := make([]byte, 1)
	d.must(s.ChangedSnapshot(1, 2, 0, region, region, bits))
	if bits[0] != 0 {
		t.Error("snapshot reports changes after its creation")
	}
	d.must(s.ChangedSnapshot(2, 2, 0, region, region, bits))
	if bits[0] != 1 {
		t.Error("write before the snapshot is not reported as a change")
	}

	// A resync takes the oldest snapshot again under the same ID. That snapshot then has the
	// volume's current content.
	d.must(s.Snapshot(1, 4))
	d.must(s.ReadSnapshot(1, p, 0))
	if p[0] != 'b' || p[512] != 'c' {
		t.Errorf("retaken snapshot begins with %q and %q", p[0], p[512])
	}
	if list := d.get("v").Snapshots(); len(list) != 2 || list[0].ID != 2 || list[1] != (replica.SnapshotInfo{ID: 1, Generation: 4, Size: region}) {
		t.Errorf("%+v", list)
	}

	d.must(s.Resize(3 * region))
	d.must(s.Resize(region))
	d.write(s, 2*region, 'd', 4)
	d.must(s.Revert(2, 0, 3*region, 5))
	if !d.holds(s, 0, 'b') || !d.holds(s, 512, 0) || !d.holds(s, 2*region, 0) {
		t.Error("reverted volume differs from the snapshot or has data beyond its end")
	}
	d.must(s.ReadSnapshot(2, p, region)) // the snapshot is shorter
	if !bytes.Equal(p, make([]byte, 1024)) {
		t.Error("snapshot has data beyond its end")
	}
}

// Taking a snapshot again under the same ID leaves an unused layer behind, which compaction must
// remove.
func TestRetakenSnapshotIsCompacted(t *testing.T) {
	d := newDisk(t)
	s, _ := d.seal(1)
	r := d.get("v")
	for generation := uint64(2); generation < 4; generation++ {
		d.must(s.Snapshot(1, generation))
		if is, want := r.Compactable(), generation > 2; is != want {
			t.Errorf("Compactable() after generation %d = %v", generation, is)
		}
		d.write(s, 0, byte(generation), generation)
	}
	d.untilDone(func() (bool, error) { return r.Compact(t.Context()) })
	if r.Compactable() {
		t.Error("still compactable after compaction")
	}
}

func TestTooManySnapshots(t *testing.T) {
	d := newDisk(t)
	s := d.openSession("v", 1)
	for id := range uint32(layer.MaxSnapshots) {
		d.must(s.Snapshot(id+1, 2))
	}
	if err := s.Snapshot(1000, 3); !errors.Is(err, volume.ErrTooManySnapshots) {
		t.Fatalf("got %v", err)
	}
	if err := s.PrepareSnapshot(); !errors.Is(err, volume.ErrNoSpace) {
		t.Errorf("preparing one more: %v", err)
	}
	d.must(d.get("v").Forget(50))
	d.must(s.PrepareSnapshot())
	d.must(s.Snapshot(1000, 3))
	d.restart()
	if n := len(d.get("v").Snapshots()); n != layer.MaxSnapshots {
		t.Errorf("%d snapshots", n)
	}
}

// A hostile primary replaces a snapshot, and a tenant deletes the previous one.
func TestSnapshotsWaitForCompaction(t *testing.T) {
	for name, forget := range map[string]bool{"replaced": false, "deleted": true} {
		t.Run(name, func(t *testing.T) {
			d := newDisk(t)
			s, r := d.openSession("v", 1), d.get("v")
			size := r.Info().Size
			var err error
			for round := uint32(0); err == nil; round++ {
				for off := int64(0); off < size; off += region {
					d.must(s.WriteAt(bytes.Repeat([]byte{byte(round + 1)}, region), off, 1, false))
				}
				if !forget {
					err = s.Snapshot(1, 2)
				} else if err = s.Snapshot(round+1, 2); err == nil {
					d.must(r.Forget(round))
				}
				if used, _, _ := r.Usage(); used > 5*uint64(size) {
					t.Fatalf("the replica takes %d times the volume's size", used/uint64(size))
				}
			}
			for _, err := range []error{err, s.PrepareSnapshot()} {
				if !errors.Is(err, volume.ErrNoSpace) {
					t.Errorf("got %v, want an error that the primary retries", err)
				}
			}
			for r.Compactable() {
				_, err := r.Compact(t.Context())
				d.must(err)
			}
			d.must(s.Snapshot(1, 2))
		})
	}
}

// The space of deleted snapshots is reclaimed and the remaining data is unchanged.
func TestSpaceIsReclaimed(t *testing.T) {
	d := newDisk(t)
	s, r := d.openSession("v", 1), d.get("v")
	fill := func(b byte, generation uint64) {
		d.must(s.WriteAt(bytes.Repeat([]byte{b}, region/2), 0, generation, false))
	}
	fill('a', 1)
	alone, of, err := r.Usage()
	d.must(err)
	if of != 0 || alone < region/2 {
		t.Errorf("without snapshots: %d bytes used, %d by snapshots", alone, of)
	}
	for id := range uint32(3) {
		d.must(s.Snapshot(id+1, uint64(id)+2))
		fill('b'+byte(id), uint64(id)+2)
	}
	used, of, err := r.Usage()
	d.must(err)
	if used < 4*region/2 || of != 3*region/2 {
		t.Errorf("with three snapshots: %d bytes used, %d by snapshots", used, of)
	}
	for _, id := range []uint32{2, 1, 3} {
		d.must(r.Forget(id))
		d.must(r.Forget(id))
		if _, err := r.OpenSnapshot(id); !errors.Is(err, volume.ErrNoSnapshot) {
			t.Errorf("open deleted snapshot: %v", err)
		}
		d.untilDone(func() (bool, error) { return r.Compact(t.Context()) })
	}
	used, of, err = r.Usage()
	d.must(err)
	if used > alone+64<<10 || of != 0 || !d.holds(s, 0, 'd') {
		t.Errorf("after deleting all snapshots: %d bytes used, %d by snapshots, %d initially", used, of, alone)
	}
}

// clone creates volume "w" from snapshot 1 of volume "v". The snapshot's data starts with the byte
// 'a', and "v" is overwritten after the snapshot is taken.
func clone(t *testing.T) *disk {
	d := newDisk(t)
	s := d.openSession("v", 1)
	d.write(s, 0, 'a', 1)
	d.must(s.Snapshot(1, 2))
	d.must(s.Flush())
	d.write(s, 0, 'b', 2)
	_, err := d.store.Create(replica.CreateSpec{VolumeID: "w", ReplicaID: 1, Size: 2 * region, Base: layer.BaseRef{Volume: "v", Snapshot: 1}})
	d.must(err)
	return d
}

func TestClone(t *testing.T) {
	d := clone(t)
	w := d.openSession("w", 1)
	d.write(w, 512, 'c', 1)
	check := func(when string) {
		t.Helper()
		w, v := d.openSession("w", 9), d.openSession("v", 9)
		if !d.holds(w, 0, 'a') || !d.holds(w, 512, 'c') || !d.holds(w, region, 0) || !d.holds(v, 0, 'b') || !d.holds(v, 512, 0) {
			t.Errorf("%s: the clone or its origin has the wrong content", when)
		}
	}
	check("initially")
	d.restart() // w may be opened before v
	check("after a restart")
	v := d.get("v")
	_, berr := d.openSession("v", 10).BeginSync(0, 20, 0)
	for what, err := range map[string]error{"forget": v.Forget(1), "remove": d.store.Remove("v", 1), "empty": berr} {
		if !errors.Is(err, replica.ErrInUse) {
			t.Errorf("%s, while a clone reads it: %v", what, err)
		}
	}
	d.untilDone(func() (bool, error) { return d.get("w").Flatten(t.Context()) })
	if d.get("w").Based() {
		t.Error("clone still has a base after flattening")
	}
	d.must(v.Forget(1))
	d.untilDone(func() (bool, error) { return v.Compact(t.Context()) })
	w, _, err := d.get("w").Seal(10, "s")
	d.must(err)
	d.must(w.Flush())
	d.powerCut()
	w = d.openSession("w", 11)
	if !d.holds(w, 0, 'a') || !d.holds(w, 512, 'c') {
		t.Error("flattened clone lost data")
	}
	d.must(d.store.Remove("v", 1))
}

// Reads fail if the base is missing, and a resync repairs the replica.
func TestBaseGone(t *testing.T) {
	d := newDisk(t)
	images := func(id string) string { return "/" + id }
	reopen := func() {
		var err error
		d.store, err = replica.Open(replica.Options{FS: d.fs, Dir: "/volumes", ClusterID: "c", BootID: d.boot, Images: images, Log: slog.New(slog.DiscardHandler)})
		d.must(err)
	}
	spec := replica.CreateSpec{VolumeID: "w", ReplicaID: 1, Size: region, Base: layer.BaseRef{Image: "image"}}
	reopen()
	if _, err := d.store.Create(spec); err == nil {
		t.Error("created a replica from a missing image")
	}
	f, err := d.fs.Open("/image", true)
	d.must(err)
	_, err = f.WriteAt(bytes.Repeat([]byte{'i'}, 1024), 0)
	d.must(err)
	_, err = d.store.Create(spec)
	d.must(err)
	if err := d.store.RemoveImage("image", func() error { return errors.New("removed") }); !errors.Is(err, replica.ErrInUse) {
		t.Errorf("remove an image that is in use: %v", err)
	}
	s := d.openSession("w", 1)
	if !d.holds(s, 512, 'i') || !d.holds(s, 1024, 0) {
		t.Error("replica does not start with the image's content")
	}
	d.must(d.fs.RemoveAll("/image"))
	reopen()
	s = d.openSession("w", 2)
	if err := s.ReadAt(make([]byte, 512), 0); !errors.Is(err, layer.ErrBase) {
		t.Errorf("read without the base: %v", err)
	}
	if err := s.WriteAt(sector, 0, 2, false); !errors.Is(err, layer.ErrBase) {
		t.Errorf("partial block write without the base: %v", err)
	}
	info, err := s.BeginSync(1, 3, 0)
	d.must(err)
	if !info.Emptied {
		t.Error("replica without its base was not emptied")
	}
	d.must(s.WriteAt(sector, 0, 3, false))
	d.must(s.EndSync())
	if d.get("w").Based() || !d.holds(s, 0, 's') {
		t.Error("replica is unusable after the resync")
	}
}

// If a layer's block table is damaged, all reads fail, because they could return stale data.
func TestDamagedTableOfALayer(t *testing.T) {
	d := newDisk(t)
	s := d.openSession("v", 1)
	d.write(s, 0, 'a', 1)
	d.must(s.Snapshot(1, 2))
	d.write(s, 0, 'b', 2)
	d.must(s.Close(true))
	f, err := d.fs.Open("/volumes/v/1/layer-00000001.table", false)
	d.must(err)
	_, err = f.WriteAt([]byte{1}, layer.BlockSize+17)
	d.must(err)
	d.restart()
	s, info := d.seal(2)
	if info.Health != wire.Failed {
		t.Errorf("health %v", info.Health)
	}
	if err := s.ReadAt(make([]byte, 512), 0); !errors.Is(err, replica.ErrFailed) {
		t.Errorf("read: %v", err)
	}
	if _, err := d.get("v").OpenSnapshot(1); !errors.Is(err, replica.ErrFailed) {
		t.Errorf("open snapshot: %v", err)
	}
	info, err = s.BeginSync(2, 3, 0)
	d.must(err)
	if !info.Emptied || len(d.get("v").Snapshots()) != 0 {
		t.Errorf("%+v", info)
	}
	d.write(s, 0, 'c', 3)
	d.must(s.EndSync())
	d.powerCut()
	if s, info = d.seal(3); info.Health != wire.Good || !d.holds(s, 0, 'c') {
		t.Errorf("after resync: %+v", info)
	}
}

// Suppose that a resync erased a replica, but the catalog never recorded the erasure. The next
// primary then asks for an incremental resync from the old starting generation. The replica must
// report again that it was erased, so that all data is copied.
func TestEmptiedReplicaRejectsOldResyncBase(t *testing.T) {
	d := newDisk(t)
	s := d.openSession("v", 1)
	d.write(s, 0, 'a', 5)
	d.must(s.Snapshot(1, 10))
	d.fs.FailSync = true
	if err := s.Flush(); !errors.Is(err, replica.ErrFailed) {
		t.Fatalf("flush with a failing sync: %v", err)
	}
	for epoch := range uint64(2) {
		s = d.openSession("v", epoch+2)
		if info, err := s.BeginSync(17, 9, 0); err != nil || !info.Emptied {
			t.Errorf("in epoch %d: %+v, %v", epoch+2, info, err)
		}
	}
	if info, err := s.BeginSync(18, 9, 0); err != nil || info.Emptied {
		t.Errorf("resumed resync: %+v, %v", info, err)
	}
}
