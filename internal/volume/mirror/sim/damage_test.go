package sim

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// This file corrupts snapshot data, as a disk might, and checks how the corruption is handled.

// withSnapshots returns an idle simulation with a volume that was written before, between and after
// two snapshots. If shared is set, nothing is written after the second snapshot, so that snapshot
// shares its blocks with the volume.
func withSnapshots(t *testing.T, o Options, replicas int, shared bool) *world {
	t.Helper()
	w := newWorld(o)
	w.think, w.quiet, w.corruptionInjected = 20*time.Millisecond, true, true
	if err := w.build(replicas); err != nil {
		t.Fatal(err)
	}
	w.keepAttached()
	w.move(w.servers[replicas]) // This server has no replica.
	w.run(2*time.Second, never)
	w.snapshot(t)
	w.run(w.now+2*time.Second, never)
	if shared {
		w.think = 24 * time.Hour
		w.run(w.now+2*time.Second, never)
	}
	w.snapshot(t)
	w.run(w.now+2*time.Second, never)
	w.think = 24 * time.Hour
	w.run(w.now+3*time.Second, never)
	return w
}

func (w *world) snapshot(t *testing.T) {
	t.Helper()
	w.requestSnapshot()
	if w.run(w.now+20*time.Second, func() bool { return requestsDone(w.catalog.volume) }); !requestsDone(w.catalog.volume) || w.violation != nil {
		t.Fatalf("a snapshot was not taken: %v", w.violation)
	}
}

// scrub runs a scrub and returns its result.
func (w *world) scrub() *argonv1.Scrub {
	w.change("a scrub", func(v *catalogv1.Volume) {
		if v.Scrub == nil {
			v.Scrub = &argonv1.Scrub{}
		}
		v.Scrub.Requested++
	})
	w.run(w.now+20*time.Second, func() bool { return requestsDone(w.catalog.volume) })
	return w.catalog.volume.GetScrub()
}

// rotSnapshot corrupts one byte of snapshot data on the server's disk. The byte belongs to the
// snapshot whose ID is in the "of" argument. If the "notOf" argument is not 0, the snapshot with
// that ID does not share the byte.
func (s *server) rotSnapshot(t *testing.T, of, notOf uint32) {
	t.Helper()
	dir := fmt.Sprintf("/volumes/%s/%d", volumeID, s.number)
	names, err := s.fs.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	rot := func(name string, off int64) {
		if err := s.fs.Rot(path.Join(dir, name), off); err != nil {
			t.Fatal(err)
		}
	}
	size := s.w.catalog.volume.GetSizeBytes()
	differs := func(id uint32) bool {
		_, err := s.snapshot(id, size)
		return errors.Is(err, volume.ErrDamaged)
	}
	for _, name := range names {
		for off := int64(100); strings.HasSuffix(name, ".data") && off < int64(size); off += volume.SectorSize {
			rot(name, off)
			if differs(of) && (notOf == 0 || !differs(notOf)) {
				s.w.trace("corrupted byte %d of %s on %s", off, name, s.name)
				return
			}
			rot(name, off)
		}
	}
	t.Fatal("no block belongs only to this snapshot")
}

func TestScrubRepairsSnapshots(t *testing.T) {
	for _, tt := range []struct {
		name      string
		shared    bool   // shared makes the corrupted snapshot share its blocks with the volume.
		of, notOf uint32 // of and notOf select the snapshot to corrupt.
	}{
		{name: "older snapshot", of: 1, notOf: 2},
		{name: "newer snapshot", of: 2},
		{name: "block shared with the volume", shared: true, of: 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for seed := range uint64(10) {
				w := withSnapshots(t, Options{Seed: seed}, 2+int(seed%2), tt.shared)
				w.servers[1].rotSnapshot(t, tt.of, tt.notOf)
				if s := w.scrub(); s.GetRegions() <= volumeSize/grain || s.GetRepaired() != 1 || s.GetUnresolved() != 0 {
					t.Errorf("seed %d: scrub after the corruption: %v", seed, s)
				}
				if s := w.scrub(); s.GetRepaired()+s.GetUnresolved() != 0 {
					t.Errorf("seed %d: scrub after the repair: %v", seed, s)
				}
				w.detachAndCompare(t)
			}
		})
	}
}

// written returns an idle simulation whose two replicas are full of data.
func written(t *testing.T) *world {
	t.Helper()
	w := newWorld(Options{Seed: 1})
	w.think, w.quiet, w.corruptionInjected = 2400*time.Hour, true, true
	if err := w.build(2); err != nil {
		t.Fatal(err)
	}
	w.move(w.servers[0])
	w.run(time.Second, never)
	w.request(volume.OpWrite, 0, sectors, 20*time.Millisecond)
	return w
}

// request reads or writes n sectors, and lets the given time pass.
func (w *world) request(op volume.Op, first, n int, wait time.Duration) {
	h := w.current
	w.values++
	r := &volume.Request{Op: op, Off: int64(first) * volume.SectorSize, Len: int64(n) * volume.SectorSize, Data: fill(w.values, n)}
	if op == volume.OpRead {
		h.bytes[r] = &request{req: r, read: true, id: w.checker.Read(h.number, first, n)}
	} else {
		h.bytes[r] = &request{req: r, id: w.checker.Write(h.number, first, n, w.values, false)}
	}
	h.do(func(now time.Duration) []mirror.Effect { return h.core.Submit(now, r) })
	w.run(w.now+wait, never)
}

func TestReadCombinesAndRepairsReplicas(t *testing.T) {
	w := written(t)
	if err := errors.Join(w.servers[0].rot(0), w.servers[1].rot(grain/2)); err != nil {
		t.Fatal(err)
	}
	if w.request(volume.OpRead, 0, sectors, 3*time.Second); w.stats.Operations != 2 {
		t.Error("the read has failed")
	}
	w.detachAndCompare(t)
}

func TestLostRangeIsRecordedUntilOverwritten(t *testing.T) {
	w := written(t)
	if err := errors.Join(w.servers[0].rot(grain), w.servers[1].rot(grain)); err != nil {
		t.Fatal(err)
	}
	w.request(volume.OpRead, 4, 1, 3*time.Second)
	w.request(volume.OpRead, 6, 2, 3*time.Second)
	got := w.catalog.volume.GetDamagedRanges()
	if w.stats.Unreadable != 1 || len(got) != 1 || got[0].GetStart() != grain || got[0].GetEnd() != grain*3/2 {
		t.Errorf("%d reads failed; damaged ranges: %v", w.stats.Unreadable, got)
	}
	w.request(volume.OpWrite, 4, 2, 3*time.Second)
	if got := w.catalog.volume.GetDamagedRanges(); len(got) > 0 {
		t.Errorf("damaged ranges after the write: %v", got)
	}
	w.detachAndCompare(t)
}

// After a failover, only the source stays in sync. Its damage must not replace the good copy (D2).
func TestResyncSavesTheLastGoodCopy(t *testing.T) {
	w := written(t)
	if err := w.servers[1].rot(0); err != nil {
		t.Fatal(err)
	}
	w.current.over = true
	w.move(w.servers[1])
	w.run(w.now+10*time.Second, never)
	w.detachAndCompare(t)
}

// detachAndCompare detaches the volume and compares all replicas and snapshots.
func (w *world) detachAndCompare(t *testing.T) {
	t.Helper()
	w.detach()
	w.run(w.now+10*time.Second, func() bool { return w.catalog.volume.GetAttachment() == nil })
	if w.compare(); w.violation != nil {
		t.Errorf("seed %d: %v", w.opts.Seed, w.violation)
	}
}

// TestDamageDoesNotSpread fully resyncs a replica while another replica's snapshot is corrupted.
// The resynced replica must get the good data from a third replica. If there is no third replica,
// the damaged range must be unreadable on the new replica too.
func TestDamageDoesNotSpread(t *testing.T) {
	for _, tt := range []struct {
		name     string
		replicas int
	}{
		{name: "good replica available", replicas: 3},
		{name: "no good replica", replicas: 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for seed := range uint64(10) {
				w := withSnapshots(t, Options{Seed: seed}, tt.replicas, false)
				w.scrub()
				w.servers[1].rotSnapshot(t, 1, 2)
				w.servers[0].fs.FailSync = true
				w.think = 100 * time.Millisecond
				w.run(w.now+time.Second, never)
				w.primaries[len(w.primaries)-1].think() // Restart the idle client.
				w.run(w.now+20*time.Second, never)
				w.think = 24 * time.Hour
				if w.stats.Whole == 0 {
					t.Fatalf("seed %d: no full resync happened", seed)
				}
				b, err := w.servers[0].snapshot(1, volumeSize)
				if err == nil && firstDifference(b, w.kept[1].content) >= 0 || errors.Is(err, volume.ErrDamaged) != (tt.replicas < 3) {
					t.Errorf("seed %d: wrong data or error on the new replica: %v", seed, err)
				}
				if tt.replicas < 3 {
					continue
				}
				if s := w.scrub(); s.GetRepaired()+s.GetUnresolved() != 0 {
					t.Errorf("seed %d: scrub after the resync: %v", seed, s)
				}
				w.detachAndCompare(t)
			}
		})
	}
}

// TestRollbackToDamagedSnapshot rolls a volume back to a snapshot that is corrupted on one replica.
// The volume must get the snapshot's original contents. If there is no other replica, the corrupted
// data must not reach the volume.
func TestRollbackToDamagedSnapshot(t *testing.T) {
	for _, replicas := range []int{1, 2, 3} {
		t.Run(fmt.Sprint(replicas), func(t *testing.T) {
			lone := 0
			defer func() {
				if lone > 3 {
					t.Errorf("in %d of 10 runs the damaged replica was alone", lone)
				}
			}()
			for seed := range uint64(10) {
				w := withSnapshots(t, Options{Seed: seed}, replicas, false)
				w.scrub()
				s := w.servers[replicas-1]
				s.rotSnapshot(t, 1, 2)
				w.detach()
				w.run(w.now+10*time.Second, func() bool { return w.catalog.volume.GetAttachment() == nil })
				w.rollBackTo(1, w.kept[1].content)
				alone := false
				w.run(w.now+30*time.Second, func() bool {
					alone = alone || replicas > 1 && w.catalog.volume.GetRollbackTo() != 0 && !slices.ContainsFunc(w.catalog.volume.GetReplicas(), func(r *argonv1.Replica) bool {
						return int(r.GetId()) != s.number && r.GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
					})
					return requestsDone(w.catalog.volume) && !slices.ContainsFunc(w.catalog.volume.GetReplicas(), func(r *argonv1.Replica) bool {
						return r.GetState() != argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
					})
				})
				if w.violation != nil || w.stats.Rollbacks != 1 {
					t.Fatalf("seed %d: %d rollbacks, %v", seed, w.stats.Rollbacks, w.violation)
				}
				switch {
				case alone: // The corrupted replica was the only one in sync during the rollback, as if the volume had one replica.
					lone++
					continue
				case replicas > 1:
					w.scrub()
					w.detachAndCompare(t)
					continue
				}
				w.current.over = true
				if _, _, err := s.content(w.catalog.volume.GetEpoch() + 1); !errors.Is(err, volume.ErrDamaged) {
					t.Errorf("seed %d: read of the rolled back volume: %v", seed, err)
				}
			}
		})
	}
}
