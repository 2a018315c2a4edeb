package replica_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

const isNew, same, differs = wire.SumNew, wire.SumSame, wire.SumDiffers

// snapshotStates returns the checksum states of a snapshot's first two regions.
func (d *disk) snapshotStates(s *replica.Session, id uint32) [2]uint8 {
	d.t.Helper()
	var out [2]wire.Sum
	d.must(s.Sums(id, 0, 2*region, out[:]))
	return [2]uint8{out[0].State, out[1].State}
}

// rot corrupts one byte of a layer.
func (d *disk) rot(layerNumber string, off int64) {
	d.t.Helper()
	d.must(d.fs.Rot("/volumes/v/1/layer-"+layerNumber+".data", off))
}

// A snapshot's checksums survive writes to the volume, the deletion of other snapshots, and a
// restart. Damaged data is not returned, and is repaired in place.
func TestSnapshotSums(t *testing.T) {
	d := newDisk(t)
	s := d.openSession("v", 1)
	d.must(s.Resize(2 * region))
	whole := make([]byte, 2*region)
	d.write(s, 0, 'a', 1)
	d.write(s, region, 'b', 1)
	d.must(s.Snapshot(1, 2))
	d.write(s, 0, 'c', 2)
	d.must(s.Snapshot(2, 3))
	d.must(s.Flush())

	if got := d.snapshotStates(s, 1); got != [2]uint8{same, same} {
		t.Errorf("new snapshot: %v", got)
	}
	// The newer snapshot inherits the volume's checksums for the blocks that they share.
	var sums [2]wire.Sum
	d.must(s.Sums(0, 0, 2*region, sums[:]))
	d.write(s, 0, 'd', 4)
	d.write(s, region, 'e', 4)
	if got := d.snapshotStates(s, 2); got != [2]uint8{same, same} {
		t.Errorf("snapshot did not inherit the volume's checksums: %v", got)
	}
	d.restart()
	s = d.openSession("v", 2)
	d.must(d.get("v").Forget(2))
	d.untilDone(func() (bool, error) { return d.get("v").Compact(t.Context()) })
	if got := d.snapshotStates(s, 1); got != [2]uint8{same, same} {
		t.Errorf("after deleting the newer snapshot: %v", got)
	}
	if names, err := d.fs.ReadDir("/volumes/v/1"); err != nil || len(names) != 8 {
		t.Errorf("%v, %v", names, err)
	}

	d.must(s.ReadSnapshot(1, whole, 0))
	d.rot("00000000", 100)
	if got := d.snapshotStates(s, 1); got != [2]uint8{differs, same} {
		t.Errorf("after corruption: %v", got)
	}
	if err := s.ReadSnapshot(1, make([]byte, region), 0); !errors.Is(err, volume.ErrDamaged) {
		t.Errorf("read of a damaged region: %v", err)
	}
	d.must(s.ReadSnapshot(1, make([]byte, region), region))
	d.must(s.ReadSnapshot(1, make([]byte, 512), 4096))
	d.must(s.Repair(1, whole, 0, false))
	d.powerCut()
	s = d.openSession("v", 3)
	d.must(s.ReadSnapshot(1, whole, 0))
	if whole[100] != 'a' || !d.holds(s, 0, 'd') {
		t.Error("repair did not restore the snapshot, or changed the volume")
	}
	for _, err := range []error{
		s.ReadSnapshot(9, whole, 0), s.Repair(9, whole, 0, false), s.Sums(9, 0, 2*region, sums[:]),
	} {
		if !errors.Is(err, volume.ErrNoSnapshot) {
			t.Errorf("nonexistent snapshot: %v", err)
		}
	}
}

// A snapshot retaken with the same ID does not inherit the checksums of the old one.
func TestRetakenSnapshotSums(t *testing.T) {
	d := newDisk(t)
	s := d.openSession("v", 1)
	d.must(s.Resize(2 * region))
	d.write(s, 0, 'a', 1)
	d.must(s.Snapshot(1, 2))
	d.snapshotStates(s, 1)
	d.write(s, 0, 'b', 2)
	d.must(s.Snapshot(1, 3))
	if got := d.snapshotStates(s, 1); got != [2]uint8{same, same} {
		t.Errorf("%v", got)
	}
	_, err := s.BeginSync(0, 4, 0)
	d.must(err)
	d.must(s.Snapshot(1, 3))
	if got := d.snapshotStates(s, 1); got != [2]uint8{same, same} {
		t.Errorf("after it was emptied: %v", got)
	}
}

// A snapshot of a clone may read damaged data from the clone's base. That damage must be repaired
// through the volume that owns the base. Repairing the clone must not modify the base.
func TestRepairLeavesTheBaseAlone(t *testing.T) {
	d := newDisk(t)
	parent := d.openSession("v", 1)
	d.must(parent.Resize(2 * region))
	d.write(parent, 0, 'a', 1)
	d.must(parent.Snapshot(1, 2))
	d.must(parent.Flush())
	_, err := d.store.Create(replica.CreateSpec{VolumeID: "clone", ReplicaID: 1, Size: 2 * region, Base: layer.BaseRef{Volume: "v", Snapshot: 1}})
	d.must(err)
	clone := d.openSession("clone", 1)
	d.must(clone.Snapshot(1, 2))
	whole := make([]byte, 2*region)
	d.must(clone.ReadSnapshot(1, whole, 0))
	d.snapshotStates(parent, 1)
	if got := d.snapshotStates(clone, 1); got != [2]uint8{same, same} {
		t.Errorf("the clone's snapshot: %v", got)
	}
	d.rot("00000000", 100)
	if got := d.snapshotStates(clone, 1); got != [2]uint8{differs, same} {
		t.Errorf("the clone's snapshot with a damaged base: %v", got)
	}
	if _, err := d.get("clone").Flatten(t.Context()); !errors.Is(err, volume.ErrDamaged) {
		t.Errorf("flattening with a damaged base: %v", err)
	}
	if _, baseDamaged := d.get("clone").Flattened(); !baseDamaged {
		t.Error("the clone does not report why flattening has stopped")
	}
	if err := clone.Repair(1, whole, 0, false); !errors.Is(err, volume.ErrDamaged) || !d.get("v").NeedsScrub() {
		t.Errorf("repairing the base through the clone: %v", err)
	}
	d.must(parent.Repair(1, whole, 0, false))
	d.must(clone.ReadSnapshot(1, whole, 0))
}

// unreadable returns the ranges of the volume that fail with volume.ErrDamaged.
func (d *disk) unreadable(s *replica.Session) []volume.Range {
	d.t.Helper()
	p := make([]byte, d.get("v").Info().Size)
	d.must(s.Salvage(0, p, 0))
	lost := wire.NewMarker("v").Find(p, 0)
	if err := s.ReadAt(p, 0); errors.Is(err, volume.ErrDamaged) != (len(lost) > 0) {
		d.t.Errorf("read: %v, with the lost ranges %v", err, lost)
	}
	return lost
}

func (d *disk) wantUnreadable(s *replica.Session, when string, want ...volume.Range) {
	d.t.Helper()
	if got := d.unreadable(s); !slices.Equal(got, want) {
		d.t.Errorf("%s: unreadable ranges = %v, want %v", when, got, want)
	}
}

func (d *disk) checkpoint(s *replica.Session) {
	d.t.Helper()
	_, err := s.Do(&wire.Message{Verb: wire.Flush, FUA: true})
	d.must(err)
}

func (d *disk) file(name string) layer.File {
	d.t.Helper()
	f, err := d.fs.Open("/volumes/v/1/"+name, false)
	d.must(err)
	return f
}

func TestDamageStaysUntilOverwritten(t *testing.T) {
	for _, reflinks := range []bool{false, true} {
		d := newDisk(t)
		d.fs.Reflinks = reflinks
		s := d.openSession("v", 1)
		d.must(s.Resize(region + 1024))
		d.write(s, region, 'z', 1)
		d.must(s.Resize(2 * region)) // The last page grows.
		d.write(s, 0, 'a', 1)
		d.rot("00000000", 100)
		d.restart()
		s = d.openSession("v", 2)
		d.wantUnreadable(s, "after a restart", volume.Range{End: 4096})
		d.must(s.Snapshot(1, 2))
		d.write(s, 8192, 'b', 2)
		d.wantUnreadable(s, "after a copy-up", volume.Range{End: 4096})
		if d.must(s.WriteAt(sector, 0, 2, true)); !d.get("v").NeedsScrub() {
			t.Error("no scrub would repair the lost sectors")
		}
		d.powerCut()
		s = d.openSession("v", 3)
		d.must(d.get("v").Forget(1))
		d.untilDone(func() (bool, error) { return d.get("v").Compact(t.Context()) })
		d.wantUnreadable(s, "after a partial write and a compaction", volume.Range{Start: 512, End: 4096})
		d.must(s.Zero(512, 4096-512, 3, false))
		d.wantUnreadable(s, "after overwriting")
	}
}

func TestPowerFailureKeepsOlderChecksums(t *testing.T) {
	d := newDisk(t)
	s := d.openSession("v", 1)
	d.must(s.Resize(2 * region))
	d.write(s, 0, 'a', 1)
	d.checkpoint(s)
	d.must(s.WriteAt(bytes.Repeat([]byte("b"), region), region, 2, false))
	d.rot("00000000", 100)
	d.powerCut()
	s = d.openSession("v", 2)
	d.wantUnreadable(s, "after the power failure", volume.Range{End: 4096})
	d.untilDone(d.get("v").Recompute)
	d.rot("00000000", region)
	d.wantUnreadable(s, "with new checksums", volume.Range{End: 4096}, volume.Range{Start: region, End: region + 4096})
}

func TestReplicaGainsChecksums(t *testing.T) {
	d := newDisk(t)
	s := d.openSession("v", 1)
	d.must(s.Resize(2 * region))
	d.write(s, 0, 'a', 1)
	d.must(s.Snapshot(1, 2))
	d.must(s.Close(true))
	for _, name := range []string{"layer-00000000.xxh3", "layer-00000001.xxh3", "sentinel.xxh3"} {
		d.must(d.fs.RemoveAll("/volumes/v/1/" + name))
		if _, err := layer.Open(d.fs, "/volumes/v/1", "", nil); (err == nil) != (name == "sentinel.xxh3") {
			t.Fatalf("open after the removal of %s: %v", name, err)
		}
	}
	d.restart()
	d.restart()
	s = d.openSession("v", 2)
	d.write(s, 8192, 'b', 2)
	if got := d.snapshotStates(s, 1); got != [2]uint8{isNew, isNew} || !d.holds(s, 0, 'a') {
		t.Errorf("states before the conversion = %v", got)
	}
	d.untilDone(d.get("v").Recompute)
	d.rot("00000000", region)
	d.powerCut()
	d.wantUnreadable(d.openSession("v", 3), "after the conversion", volume.Range{Start: region, End: region + 4096})
}

// Backups and resyncs skip holes.
func TestLostDataIsNotAHole(t *testing.T) {
	d := newDisk(t)
	s := d.openSession("v", 1)
	d.write(s, 8192, 'a', 1)
	d.must(d.file("layer-00000000.data").Punch(0, region))
	bits := []byte{0}
	if d.must(s.Changed(0, 0, 8*4096, 4096, bits)); bits[0] != 0b100 {
		t.Errorf("pages with data = %b, want only the lost one", bits[0])
	}
}

func TestWipedTableIsDetected(t *testing.T) {
	d := newDisk(t)
	s := d.openSession("v", 1)
	d.must(s.Snapshot(1, 2))
	d.write(s, 0, 'a', 2)
	d.must(s.Snapshot(2, 3))
	d.checkpoint(s)
	d.must(d.file("layer-00000001.table").Punch(0, 8192))
	if err := s.ReadSnapshot(2, make([]byte, 512), 0); err == nil {
		t.Error("the snapshot has returned the data of an older layer")
	}
	d.restart()
	if _, info := d.seal(2); info.Health != wire.Failed {
		t.Errorf("health after a restart = %v", info.Health)
	}
}

// A power failure tears the write of a table page, and a second one discards the provisional page that follows.
func TestTornTablePageKeepsFlushedWrites(t *testing.T) {
	d := newDisk(t)
	s := d.openSession("v", 1)
	d.must(s.Snapshot(1, 2))
	d.write(s, 0, 'a', 2)
	d.must(s.Flush())
	table, pair := d.file("layer-00000001.table"), make([]byte, 8192)
	_, err := table.ReadAt(pair, 0)
	d.must(err)
	d.write(s, 128<<10, 'b', 2)
	d.must(s.Flush())
	// The second flush has reached only the later sectors of copy 0, and the duplicate of the first flush is lost too.
	_, err = table.WriteAt(pair[4096:], 4096)
	d.must(errors.Join(err, table.Punch(0, 512), table.Sync()))
	d.powerCut()
	d.write(d.openSession("v", 2), 256<<10, 'c', 2)
	d.must(table.Sync()) // The kernel writes the provisional page back.
	d.powerCut()
	if !d.holds(d.openSession("v", 3), 0, 'a') {
		t.Error("a flushed write is lost")
	}
}
