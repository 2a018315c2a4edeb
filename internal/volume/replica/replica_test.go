package replica_test

import (
	"bytes"
	"errors"
	"log/slog"
	"math/rand/v2"
	"testing"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/layer/simfs"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// disk is a simulated disk with a replica store.
type disk struct {
	t       *testing.T
	fs      *simfs.FS
	boot    string
	reserve uint64
	store   *replica.Store
}

func newDisk(t *testing.T) *disk {
	t.Helper()
	d := &disk{t: t, fs: simfs.New(rand.New(rand.NewPCG(1, 2))), boot: "first"}
	d.open()
	if _, err := d.store.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: 1, Size: 1 << 20}); err != nil {
		t.Fatal(err)
	}
	return d
}

func (d *disk) open() {
	d.t.Helper()
	var err error
	d.store, err = replica.Open(replica.Options{FS: d.fs, Dir: "/volumes", ClusterID: "c", BootID: d.boot, ReserveBytes: d.reserve, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		d.t.Fatal(err)
	}
}

// powerCut discards unsynced writes and reboots.
func (d *disk) powerCut() {
	d.t.Helper()
	d.fs.Crash()
	d.boot += "'"
	d.open()
}

// restart restarts the process without a reboot.
func (d *disk) restart() {
	d.t.Helper()
	if err := d.store.Close(); err != nil {
		d.t.Fatal(err)
	}
	d.open()
}

func (d *disk) seal(epoch uint64) (*replica.Session, wire.Info) {
	d.t.Helper()
	r, err := d.store.Get("v", 1)
	if err != nil {
		d.t.Fatal(err)
	}
	s, info, err := r.Seal(epoch, "s")
	if err != nil {
		d.t.Fatal(err)
	}
	return s, info
}

func (d *disk) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

var sector = bytes.Repeat([]byte("s"), 512)

// TestSealing checks that a seal survives a power loss and ends all older sessions (I4).
func TestSealing(t *testing.T) {
	d := newDisk(t)
	old, _ := d.seal(3)
	d.must(old.WriteAt(sector, 0, 1, false))
	again, _ := d.seal(3)
	if err := old.WriteAt(sector, 0, 1, false); !errors.Is(err, wire.ErrSessionOver) {
		t.Errorf("write in a session replaced within its epoch: %v", err)
	}
	newer, _ := d.seal(5)
	for name, err := range map[string]error{
		"write": again.WriteAt(sector, 0, 1, false), "read": again.ReadAt(make([]byte, 512), 0), "flush": again.Flush(),
		"zero": again.Zero(0, 512, 1, false), "EndSync": again.EndSync(),
	} {
		if !errors.Is(err, wire.ErrSessionOver) {
			t.Errorf("%s in an older epoch: %v", name, err)
		}
	}
	if _, err := again.BeginSync(0, 2, 0); !errors.Is(err, wire.ErrSessionOver) {
		t.Errorf("BeginSync in an older epoch: %v", err)
	}
	d.must(newer.Flush())
	d.powerCut()
	r, err := d.store.Get("v", 1)
	d.must(err)
	_, _, err = r.Seal(4, "s")
	if sealed := (*wire.SealedError)(nil); !errors.As(err, &sealed) || sealed.Epoch != 5 {
		t.Errorf("Seal with an older epoch after a power loss: %v", err)
	}
	d.seal(5)
}

// TestIncarnation checks that the incarnation changes only if data may have been lost (I7).
func TestIncarnation(t *testing.T) {
	for _, tt := range []struct {
		name string
		do   func(*disk, *replica.Session)
		same bool
	}{
		{"process restart", func(d *disk, _ *replica.Session) { d.restart() }, true},
		{"power loss", func(d *disk, _ *replica.Session) { d.powerCut() }, false},
		{"power loss after flush", func(d *disk, s *replica.Session) {
			// The incarnation must change despite the flush, because the replica cannot rule out
			// that later writes were lost.
			d.must(s.Flush())
			d.powerCut()
		}, false},
		{"power loss after clean close", func(d *disk, s *replica.Session) {
			d.must(s.Close(true))
			d.powerCut()
		}, true},
		{"power loss after unclean close", func(d *disk, s *replica.Session) {
			d.must(s.Close(false))
			d.powerCut()
		}, false},
		{"power loss after seal without writes", func(d *disk, s *replica.Session) {
			d.must(s.Close(true))
			d.seal(2)
			d.powerCut()
		}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			d := newDisk(t)
			s, before := d.seal(1)
			d.must(s.WriteAt(sector, 0, 1, false))
			tt.do(d, s)
			if _, after := d.seal(9); (after.Incarnation == before.Incarnation) != tt.same {
				t.Errorf("incarnation %d, then %d", before.Incarnation, after.Incarnation)
			}
		})
	}
}

// TestFailedDisk checks that a replica whose disk failed is unusable until it is resynced, even
// after a restart (I8).
func TestFailedDisk(t *testing.T) {
	for name, fail := range map[string]func(*disk, *replica.Session) error{
		"write": func(d *disk, s *replica.Session) error { d.fs.FailWrite = true; return s.WriteAt(sector, 0, 1, false) },
		"sync":  func(d *disk, s *replica.Session) error { d.fs.FailSync = true; return s.Flush() },
		"fua":   func(d *disk, s *replica.Session) error { d.fs.FailSync = true; return s.WriteAt(sector, 0, 1, true) },
	} {
		t.Run(name, func(t *testing.T) {
			d := newDisk(t)
			s, _ := d.seal(1)
			d.must(s.WriteAt(sector, 512, 1, false))
			if err := fail(d, s); !errors.Is(err, replica.ErrFailed) {
				t.Fatalf("got %v, want ErrFailed", err)
			}
			d.fs.FailWrite, d.fs.FailSync = false, false
			if err := s.Flush(); !errors.Is(err, replica.ErrFailed) {
				t.Errorf("Flush after the failure: %v, want ErrFailed", err)
			}
			d.restart()
			s, info := d.seal(2)
			if info.Health != wire.Failed {
				t.Errorf("health %v after a restart", info.Health)
			}
			if err := s.ReadAt(make([]byte, 512), 0); !errors.Is(err, replica.ErrFailed) {
				t.Errorf("ReadAt: %v, want ErrFailed", err)
			}
			info, err := s.BeginSync(0, 2, 0)
			d.must(err)
			if info.Health != wire.Syncing {
				t.Errorf("health %v during the resync", info.Health)
			}
			d.must(s.WriteAt(sector, 0, 1, false))
			d.must(s.EndSync())
			d.powerCut()
			if _, info = d.seal(3); info.Health != wire.Good {
				t.Errorf("health %v after the resync", info.Health)
			}
		})
	}
}

// A full disk only delays writes and does not fail the replica.
func TestDiskFull(t *testing.T) {
	d := newDisk(t)
	d.reserve = 1 << 20
	d.restart()
	s, _ := d.seal(1)
	d.must(s.WriteAt(sector, 0, 1, false))
	d.fs.Full = true
	if err := s.WriteAt(sector, 8192, 1, false); !errors.Is(err, volume.ErrNoSpace) {
		t.Errorf("got %v, want ErrNoSpace", err)
	}
	// Freeing space must work on a full disk.
	d.must(s.Trim(0, 512, 1, false))
	got := make([]byte, 512)
	d.must(s.ReadAt(got, 0))
	if !bytes.Equal(got, make([]byte, 512)) {
		t.Error("range trimmed on a full disk does not read as zeros")
	}
	d.fs.Full = false
	d.must(s.WriteAt(sector, 8192, 1, false))
	d.must(s.Flush())
	d.must(s.ReadAt(got, 8192))
	if !bytes.Equal(got, sector) {
		t.Error("data written after space was freed is missing")
	}
}

func TestRange(t *testing.T) {
	d := newDisk(t)
	s, _ := d.seal(1)
	for _, r := range []struct{ off, n int64 }{{1 << 20, 512}, {-512, 512}, {0, 1 << 21}, {256, 512}, {0, 100}} {
		if err := s.Zero(r.off, r.n, 1, false); !errors.Is(err, volume.ErrRange) {
			t.Errorf("%d bytes at %d: %v", r.n, r.off, err)
		}
	}
	for _, size := range []int64{-512, 100, volume.MaxSize + 512, 1 << 62} {
		if err := s.Resize(size); !errors.Is(err, volume.ErrRange) {
			t.Errorf("Resize(%d): %v", size, err)
		}
		if _, err := s.BeginSync(1, 2, size); !errors.Is(err, volume.ErrRange) {
			t.Errorf("BeginSync with size %d: %v", size, err)
		}
	}
	d.must(s.Flush())
}

func TestForeignDirectory(t *testing.T) {
	d := newDisk(t)
	_, err := replica.Open(replica.Options{FS: d.fs, Dir: "/volumes", ClusterID: "another", BootID: "b", Log: slog.New(slog.DiscardHandler)})
	if !errors.Is(err, replica.ErrForeign) {
		t.Errorf("got %v, want ErrForeign", err)
	}
}

// Partially created or removed replicas are gone after a restart, and a removed replica does not
// reappear.
func TestCreateAndRemove(t *testing.T) {
	d := newDisk(t)
	d.must(d.fs.MkdirAll("/volumes/v/.new-2"))
	d.restart()
	if list := d.store.List(); len(list) != 1 {
		t.Errorf("%+v", list)
	}
	s, _ := d.seal(1)
	d.must(d.fs.MkdirAll("/volumes/v/.old-1/left of an earlier attempt"))
	d.must(d.store.Remove("v", 1))
	if err := s.Flush(); !errors.Is(err, wire.ErrSessionOver) {
		t.Errorf("Flush on a removed replica: %v", err)
	}
	d.must(d.store.Remove("v", 1))
	d.restart()
	if list := d.store.List(); len(list) != 0 {
		t.Errorf("%+v", list)
	}
}

// Nothing would delete a replica that came back after it has left the catalog.
func TestRemoveIsDurable(t *testing.T) {
	d := newDisk(t)
	for range 20 { // A power cut keeps half of the unsynced changes.
		d.must(d.store.Remove("v", 1))
		d.powerCut()
		if list := d.store.List(); len(list) != 0 {
			t.Fatalf("replicas after a power cut: %+v", list)
		}
		_, err := d.store.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: 1, Size: 1 << 20})
		d.must(err)
	}
}

// A replica with a corrupt superblock counts as lost and can be recreated.
func TestCreateReplacesCorruptReplica(t *testing.T) {
	d := newDisk(t)
	for off := range int64(2) {
		d.must(d.fs.Rot("/volumes/v/1/superblock", off*layer.BlockSize+100))
	}
	d.restart()
	if list := d.store.List(); len(list) != 0 {
		t.Fatalf("%+v", list)
	}
	_, err := d.store.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: 1, Size: 1 << 20, Behind: true})
	d.must(err)
	s, _ := d.seal(2)
	info, err := s.BeginSync(1, 2, 0)
	d.must(err)
	if !info.Emptied {
		t.Error("BeginSync did not empty a new replica")
	}
}

// A resync keeps a replica's data only if that data is known to be usable.
func TestBeginSync(t *testing.T) {
	sector := bytes.Repeat([]byte{7}, 512)
	kept := func(s *replica.Session) bool {
		b := make([]byte, 512)
		if err := s.ReadAt(b, 0); err != nil {
			t.Fatal(err)
		}
		return bytes.Equal(b, sector)
	}
	begin := func(s *replica.Session, base, generation uint64, emptied bool) {
		t.Helper()
		info, err := s.BeginSync(base, generation, 0)
		if err != nil || info.Emptied != emptied || kept(s) == emptied || info.Health != wire.Syncing {
			t.Errorf("BeginSync with base %d: %+v, data kept: %v, error: %v", base, info, kept(s), err)
		}
	}
	d := newDisk(t)
	s, _ := d.seal(1)
	d.must(s.WriteAt(sector, 0, 20, false))
	begin(s, 20, 30, false)
	begin(s, 0, 30, true)
	d.must(s.WriteAt(sector, 0, 31, false))
	begin(s, 29, 32, true) // The replica was emptied after generation 29, the base of this resync.
	d.must(s.WriteAt(sector, 0, 33, false))
	begin(s, 32, 34, false)
	d.must(s.EndSync())
	d.restart()
	s, _ = d.seal(2)
	begin(s, 32, 40, false)

	// A replica that is created after the volume was used shares no data with the others.
	if _, err := d.store.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: 2, Size: 1 << 20, Behind: true}); err != nil {
		t.Fatal(err)
	}
	r, err := d.store.Get("v", 2)
	d.must(err)
	s, _, err = r.Seal(2, "s")
	d.must(err)
	info, err := s.BeginSync(1000, 1001, 0)
	if err != nil || !info.Emptied {
		t.Errorf("BeginSync treated a new replica as an existing one: %+v, %v", info, err)
	}
	bits := make([]byte, 1)
	if err := s.Changed(5, 0, 1<<20, 1<<20, nil); !errors.Is(err, volume.ErrRange) {
		t.Errorf("Changed with a short bitmap: %v", err)
	}
	d.must(s.Changed(1001, 0, 1<<20, 1<<20, bits))
	if bits[0] != 1 {
		t.Error("an emptied region does not count as changed")
	}
}
