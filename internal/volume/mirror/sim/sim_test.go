package sim

import (
	"errors"
	"flag"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

var (
	seeds = flag.Int("seeds", 100, "number of seeds to run")
	first = flag.Uint64("first", 1, "first seed")
)

// TestSeeds runs many simulations. A failure reports its seed, which can be rerun alone with:
//
//	go test ./internal/volume/mirror/sim -run TestSeeds -first SEED -seeds 1 -v
func TestSeeds(t *testing.T) {
	var operations, attachments, faults, whole, partial, snapshots, rollbacks, grown, scrubs, retired, flattened, late, shed, alone, promises atomic.Int64
	forSeeds(*first, *seeds, func(seed uint64) bool {
		o := Options{Seed: seed, Promises: seed%4 == 1}
		r := Run(o)
		operations.Add(int64(r.Operations))
		attachments.Add(int64(r.Attachments))
		faults.Add(int64(r.Faults))
		whole.Add(int64(r.Whole))
		partial.Add(int64(r.Partial))
		snapshots.Add(int64(r.Snapshots))
		rollbacks.Add(int64(r.Rollbacks))
		grown.Add(int64(r.Grown))
		scrubs.Add(int64(r.Scrubs))
		retired.Add(int64(r.Retired))
		flattened.Add(int64(r.Flattened))
		shed.Add(int64(r.Shed))
		alone.Add(int64(r.DiskOnlyFailures))
		promises.Add(int64(r.Promises))
		late.Add(int64(r.Late))
		if r.Violation != nil {
			t.Error(r.Violation)
			if *seeds == 1 {
				o.Trace = true
				t.Log("\n" + strings.Join(Run(o).Trace, "\n"))
			}
		}
		return !t.Failed()
	})
	t.Logf("%d seeds: %d operations, %d attachments, %d faults, %d full resyncs, %d incremental resyncs, %d snapshots, %d rollbacks, %d resizes, %d scrubs, %d replicas retired, %d flattened, %d created late, %d dropped as slow, %d dropped after a single-disk failure, %d promises",
		*seeds, operations.Load(), attachments.Load(), faults.Load(), whole.Load(), partial.Load(), snapshots.Load(), rollbacks.Load(), grown.Load(), scrubs.Load(), retired.Load(), flattened.Load(), late.Load(), shed.Load(), alone.Load(), promises.Load())
	if *seeds >= 200 && alone.Load() == 0 {
		t.Error("no single-disk failure occurred")
	}
	if operations.Load() < int64(*seeds)*50 {
		t.Errorf("simulations stalled: %d operations in %d runs", operations.Load(), *seeds)
	}
}

// TestCorruptionSeeds is like TestSeeds, with disks that return wrong data (D1).
func TestCorruptionSeeds(t *testing.T) {
	var operations, corruptions, unreadable atomic.Int64
	forSeeds(*first, *seeds, func(seed uint64) bool {
		r := Run(Options{Seed: seed, Corruption: true, Trace: *seeds == 1})
		operations.Add(int64(r.Operations))
		corruptions.Add(int64(r.Corruptions))
		unreadable.Add(int64(r.Unreadable))
		if r.Violation != nil {
			t.Errorf("%v\n%s", r.Violation, strings.Join(r.Trace, "\n"))
		}
		return !t.Failed()
	})
	t.Logf("%d seeds: %d operations, %d corruptions, %d failed reads", *seeds, operations.Load(), corruptions.Load(), unreadable.Load())
	if corruptions.Load() < int64(*seeds) {
		t.Error("too few corruptions")
	}
}

// TestRestoreSeeds is like TestSeeds, with a catalog that is restored from earlier states (D3).
func TestRestoreSeeds(t *testing.T) {
	var restores, whole, partial atomic.Int64
	forSeeds(*first, *seeds, func(seed uint64) bool {
		r := Run(Options{Seed: seed, Restores: true, Length: 30 * time.Second, Trace: *seeds == 1})
		restores.Add(int64(r.Restores))
		whole.Add(int64(r.Whole))
		partial.Add(int64(r.Partial))
		if r.Violation != nil {
			t.Errorf("%v\n%s", r.Violation, strings.Join(r.Trace, "\n"))
		}
		return !t.Failed()
	})
	t.Logf("%d seeds: %d restores, %d full and %d incremental resyncs", *seeds, restores.Load(), whole.Load(), partial.Load())
	if restores.Load() < int64(*seeds) {
		t.Error("too few restores")
	}
}

// forSeeds calls f for each seed, in parallel on all CPUs, until f returns false.
func forSeeds(first uint64, n int, f func(seed uint64) bool) {
	var next atomic.Uint64
	next.Store(first)
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for seed := next.Add(1) - 1; seed < first+uint64(n); seed = next.Add(1) - 1 {
				if !f(seed) {
					return
				}
			}
		})
	}
	wg.Wait()
}

// Runs are deterministic, so failures are reproducible.
func TestSameSeedSameRun(t *testing.T) {
	a, b := Run(Options{Seed: 3, Trace: true}), Run(Options{Seed: 3, Trace: true})
	for i := range a.Trace {
		if i >= len(b.Trace) || a.Trace[i] != b.Trace[i] {
			t.Fatalf("runs diverge at line %d:\n%s\n%s", i, a.Trace[i], b.Trace[i])
		}
	}
}

// TestBrokenRules breaks each protocol rule in turn and expects the checker to detect it, which
// proves that the checker can fail.
func TestBrokenRules(t *testing.T) {
	tests := []struct {
		rule  string
		brk   mirror.Breakage
		hooks replica.Hooks
		late  bool
		// promises makes the primaries request promises.
		promises   bool
		corruption bool
		restores   bool
	}{
		{rule: "I1: write acknowledged after one replica", brk: mirror.BreakAckBeforeAll},
		{rule: "I1: flush acknowledged after one replica", brk: mirror.BreakFlushBeforeAll},
		{rule: "I1: flush acknowledged without being sent", brk: mirror.BreakFlushSkipped},
		{rule: "I1: flush covers in-flight writes", brk: mirror.BreakFlushCoversAll},
		{rule: "I1: flush acknowledged without fdatasync", hooks: replica.Hooks{FlushWithoutSync: true}},
		{rule: "I1: write acknowledged before it is executed", hooks: replica.Hooks{AckBeforeWrite: true}},
		{rule: "I2: out-of-sync replica becomes the source", brk: mirror.BreakStaleSource},
		{rule: "I3: write acknowledged before the catalog commit", brk: mirror.BreakAckBeforeShrink},
		{rule: "I4: sealed epoch is not persisted", hooks: replica.Hooks{ForgetSeal: true}},
		{rule: "I4: lower epoch is accepted", hooks: replica.Hooks{AcceptOldEpoch: true}},
		{rule: "I5: replica joins the set before resync completes", brk: mirror.BreakEnterEarly},
		{rule: "I6: overlapping writes race", brk: mirror.BreakNoOrder},
		{rule: "I7: a restarted replica stays in the set", brk: mirror.BreakIgnoreIncarnation},
		{rule: "I7: power cut is not detected", hooks: replica.Hooks{KeepIncarnation: true}},
		{rule: "I8: failed replica keeps serving", hooks: replica.Hooks{IgnoreFailure: true}},
		{rule: "I10: a seal is accepted during a promise", hooks: replica.Hooks{IgnorePromise: true}, promises: true},
		{rule: "I10: a restart forgets a promise", hooks: replica.Hooks{ForgetPromise: true}, promises: true},
		{rule: "I10: a replica joins without a promise", brk: mirror.BreakJoinUnpromised, promises: true},
		{rule: "I11: replicas store no roster", brk: mirror.BreakNoRoster, restores: true},
		{rule: "stamps: none", hooks: replica.Hooks{ForgetStamp: true}},
		{rule: "stamps: not durable before the data", hooks: replica.Hooks{LazyStamp: true}},
		{rule: "rolls: while older writes are in flight", brk: mirror.BreakRollUnfinished},
		{rule: "rolls: without a flush", brk: mirror.BreakRollUnflushed},
		{rule: "resync: uses only the source's stamps", brk: mirror.BreakSourceOnly},
		{rule: "layers: block is marked present before its data is durable", hooks: replica.Hooks{HoldBeforeData: true}},
		{rule: "layers: flush does not settle provisional state", hooks: replica.Hooks{ForgetSettle: true}},
		{rule: "layers: provisional stamp for an in-place write", hooks: replica.Hooks{StampLater: true}},
		{rule: "layers: block is marked present without copy-up", hooks: replica.Hooks{ForgetCopyUp: true}},
		{rule: "layers: block leaves its layer before it is durable below", hooks: replica.Hooks{MoveUnsynced: true}},
		{rule: "snapshots: frozen layer is not flushed", hooks: replica.Hooks{ForgetFrozen: true}},
		{rule: "snapshots: while writes are in flight", brk: mirror.BreakSnapshotUnlocked},
		{rule: "snapshots: ready before they are flushed", brk: mirror.BreakSnapshotUnflushed},
		{rule: "late: new image-based replica is treated as previously in sync", late: true},
		{rule: "sums: not durable at a checkpoint", hooks: replica.Hooks{ForgetSums: true}},
		{rule: "D1: repair with stale data", brk: mirror.BreakRepairStale, corruption: true},
		{rule: "sums: stale checksum is used after a write", hooks: replica.Hooks{StaleSums: true}},
	}
	for _, tt := range tests {
		t.Run(tt.rule, func(t *testing.T) {
			const within = 2000
			var found, ran atomic.Int64
			var how sync.Once
			forSeeds(1, within, func(seed uint64) bool {
				if found.Load() > 0 {
					return false
				}
				ran.Add(1)
				if r := Run(Options{Seed: seed, Break: tt.brk, Hooks: tt.hooks, BreakLate: tt.late, Promises: tt.promises, Corruption: tt.corruption, Restores: tt.restores}); r.Violation != nil {
					found.Add(1)
					how.Do(func() { t.Logf("detected after %d runs: %v", ran.Load(), r.Violation) })
					return false
				}
				return true
			})
			if found.Load() == 0 {
				t.Errorf("not detected in %d runs", within)
			}
		})
	}
}

// TestRestoredCatalog restores the catalog from an older state (rule I9). That state lists a
// replica as in sync although the replica has since become stale. The other replicas have seen a
// higher epoch than the restored catalog has, so no primary is allowed to serve the volume.
func TestRestoredCatalog(t *testing.T) {
	for _, tt := range []struct {
		name    string
		brk     mirror.Breakage
		noticed bool
	}{
		{name: "kept"},
		{name: "broken", brk: mirror.BreakIgnoreAhead, noticed: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for seed := range uint64(20) {
				w := newWorld(Options{Seed: seed, Break: tt.brk})
				if err := w.build(3); err != nil {
					t.Fatal(err)
				}
				w.move(w.servers[3])
				w.run(2*time.Second, never)
				w.run(time.Minute, func() bool { return len(record.InSyncSet(w.catalog.volume)) == 3 })
				old := proto.CloneOf(w.catalog.volume)
				for _, n := range []int{1, 2, 4} {
					w.cut[[2]int{3, n}], w.cut[[2]int{n, 3}] = true, true
				}
				for range 3 {
					w.move(w.servers[0])
					w.run(w.now+3*time.Second, never)
				}
				w.current.over = true
				w.run(w.now+time.Second, never) // let the stopped primary's in-flight messages drain
				w.catalog.volume = old
				clear(w.cut)
				w.move(w.servers[3])
				w.run(w.now+20*time.Second, never)
				if w.current.served != tt.noticed {
					t.Errorf("seed %d: primary served: %v, ended with %v", seed, w.current.served, w.current.core.Err())
				}
				if !tt.noticed && !errors.Is(w.current.core.Err(), mirror.ErrCatalogBehind) {
					t.Errorf("seed %d: attachment ended with %v", seed, w.current.core.Err())
				}
			}
		})
	}
}

// After a replica's server loses power, or the primary's server crashes, resync copies only the
// data written during and shortly before the outage, never the whole volume.
func TestRebootResyncsIncrementally(t *testing.T) {
	copied := uint64(0)
	for seed := range uint64(20) {
		w := newWorld(Options{Seed: seed})
		w.think = 8 * time.Second
		if err := w.build(3); err != nil {
			t.Fatal(err)
		}
		w.keepAttached()
		w.move(w.servers[3])
		w.run(10*time.Second, never)
		w.servers[0].crash(true)
		w.run(w.now+20*time.Second, never)
		w.servers[3].crash(false) // the primary's server
		most := uint64(0)
		for end := w.now + 20*time.Second; w.now < end && w.violation == nil; w.run(w.now+time.Millisecond, never) {
			if h := w.current; h.alive() && h.core != nil {
				for _, r := range h.core.Status().GetResyncs() {
					most = max(most, r.GetTotalBytes())
				}
			}
		}
		if r := w.result(); r.Violation != nil || r.Whole > 0 || r.Partial < 3 {
			t.Errorf("seed %d: %d full and %d incremental resyncs, %v", seed, r.Whole, r.Partial, r.Violation)
		}
		if most >= volumeSize/2 {
			t.Errorf("seed %d: a resync covered %d of %d bytes", seed, most, volumeSize)
		}
		copied += most
	}
	if copied == 0 {
		t.Error("nothing was resynced")
	}
}

// A retiring replica leaves the in-sync set if the desired number of replicas remains, and is
// resynced once it is needed again.
func TestRetire(t *testing.T) {
	inSync := func(w *world) int {
		n := 0
		for _, r := range w.catalog.volume.GetReplicas() {
			if r.GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC {
				n++
			}
		}
		return n
	}
	for seed := range uint64(4) {
		w := newWorld(Options{Seed: seed})
		if err := w.build(3); err != nil {
			t.Fatal(err)
		}
		w.keepAttached()
		w.move(w.servers[0])
		w.run(2*time.Second, never)
		for _, step := range []struct {
			retire []uint32 // includes the primary's local replica
			wanted uint32
			want   int
		}{
			{[]uint32{1}, 3, 3}, {[]uint32{1}, 2, 2}, {[]uint32{1, 2}, 1, 1}, {[]uint32{1, 2, 3}, 1, 1}, {nil, 3, 3},
		} {
			w.change("change the desired replicas", func(v *catalogv1.Volume) {
				v.DesiredReplicas = step.wanted
				for _, r := range v.GetReplicas() {
					r.Retiring = slices.Contains(step.retire, r.GetId())
				}
			})
			w.run(w.now+10*time.Second, never)
			if got := inSync(w); got != step.want || !w.current.alive() {
				t.Errorf("seed %d, %v: %d replicas in sync; primary alive: %v", seed, step, got, w.current.alive())
			}
		}
		if r := w.result(); r.Violation != nil {
			t.Errorf("seed %d: %v", seed, r.Violation)
		}
	}
}

// A scrub detects silent corruption and repairs it from a replica that matches the recorded
// checksum.
func TestScrubRepairs(t *testing.T) {
	for seed := range uint64(10) {
		w := newWorld(Options{Seed: seed})
		w.think, w.corruptionInjected = 100*time.Millisecond, true
		if err := w.build(2 + int(seed%2)); err != nil {
			t.Fatal(err)
		}
		w.keepAttached()
		w.move(w.servers[0])
		w.run(3*time.Second, never)
		w.think = 24 * time.Hour
		w.run(w.now+2*time.Second, never)
		if s := w.scrub(); s.GetFinished() != 1 || s.GetRegions() != volumeSize/grain || s.GetRepaired()+s.GetUnresolved() != 0 {
			t.Fatalf("seed %d: first scrub: %v", seed, s)
		}
		if err := w.servers[1].rot(int64(seed) * grain); err != nil {
			t.Fatal(err)
		}
		if s := w.scrub(); s.GetFinished() != 2 || s.GetRepaired() != 1 || s.GetUnresolved() != 0 {
			t.Errorf("seed %d: scrub after corruption: %v", seed, s)
		}
		if s := w.scrub(); s.GetRepaired()+s.GetUnresolved() != 0 {
			t.Errorf("seed %d: scrub after repair: %v", seed, s)
		}
		w.detach()
		w.run(w.now+10*time.Second, func() bool { return w.catalog.volume.GetAttachment() == nil })
		w.quiet = true
		if w.compare(); w.violation != nil {
			t.Errorf("seed %d: %v", seed, w.violation)
		}
	}
}

func never() bool { return false }

// TestEarlierFailures repeats the runs that have found rare faults.
func TestEarlierFailures(t *testing.T) {
	for name, o := range map[string]Options{
		"a replica retakes a snapshot from before a resize": {Seed: 1897, Restores: true, Length: 30 * time.Second},
		"a snapshot is deleted while a full resync starts":  {Seed: 2699, Corruption: true},
		"a write waits for a removal that is canceled":      {Seed: 10196, Corruption: true},
	} {
		if r := Run(o); r.Violation != nil {
			t.Errorf("%s: %v", name, r.Violation)
		}
	}
}
