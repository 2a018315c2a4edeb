package replica_test

import (
	"errors"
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
	d.must(s.SnapshotSums(id, 0, 2*region, out[:]))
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

	if got := d.snapshotStates(s, 1); got != [2]uint8{isNew, isNew} {
		t.Errorf("first pass: %v", got)
	}
	if got := d.snapshotStates(s, 1); got != [2]uint8{same, same} {
		t.Errorf("second pass: %v", got)
	}
	// The newer snapshot inherits the volume's checksums for the blocks that they share.
	var sums [2]wire.Sum
	d.must(s.Sums(0, 2*region, 4, sums[:]))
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
	if names, err := d.fs.ReadDir("/volumes/v/1"); err != nil || len(names) != 7 {
		t.Errorf("%v, %v", names, err)
	}

	d.must(s.ReadSnapshotVerified(1, whole, 0))
	d.rot("00000000", 100)
	if got := d.snapshotStates(s, 1); got != [2]uint8{differs, same} {
		t.Errorf("after corruption: %v", got)
	}
	if err := s.ReadSnapshotVerified(1, make([]byte, region), 0); !errors.Is(err, volume.ErrDamaged) {
		t.Errorf("read of a damaged region: %v", err)
	}
	d.must(s.ReadSnapshotVerified(1, make([]byte, region), region))
	if err := s.ReadSnapshotVerified(1, make([]byte, 512), 512); !errors.Is(err, volume.ErrRange) {
		t.Errorf("read of a partial region: %v", err)
	}
	d.must(s.Repair(1, whole, 0))
	d.powerCut()
	s = d.openSession("v", 3)
	d.must(s.ReadSnapshotVerified(1, whole, 0))
	if whole[100] != 'a' || !d.holds(s, 0, 'd') {
		t.Error("repair did not restore the snapshot, or changed the volume")
	}
	for _, err := range []error{
		s.ReadSnapshotVerified(9, whole, 0), s.Repair(9, whole, 0), s.SnapshotSums(9, 0, 2*region, sums[:]),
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
	if got := d.snapshotStates(s, 1); got != [2]uint8{isNew, isNew} {
		t.Errorf("%v", got)
	}
	_, err := s.BeginSync(0, 4, 0)
	d.must(err)
	d.must(s.Snapshot(1, 3))
	if got := d.snapshotStates(s, 1); got != [2]uint8{isNew, isNew} {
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
	if got := d.snapshotStates(clone, 1); got != [2]uint8{isNew, isNew} {
		t.Errorf("the clone's snapshot: %v", got)
	}
	d.rot("00000000", 100)
	if got := d.snapshotStates(clone, 1); got != [2]uint8{differs, same} {
		t.Errorf("the clone's snapshot with a damaged base: %v", got)
	}
	if err := clone.Repair(1, whole, 0); !errors.Is(err, volume.ErrDamaged) {
		t.Errorf("repairing the base through the clone: %v", err)
	}
	d.must(parent.Repair(1, whole, 0))
	d.must(clone.ReadSnapshotVerified(1, whole, 0))
}
