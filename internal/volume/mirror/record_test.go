package mirror

import (
	"errors"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/volume"
)

const (
	inSyncState = argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
	behindState = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
)

// testVolume returns a volume in epoch 4 with one replica per state, numbered from 1.
func testVolume(states ...argonv1.ReplicaState) *catalogv1.Volume {
	v := &catalogv1.Volume{Meta: &argonv1.Meta{Id: "v", Name: "v"}, Epoch: 4, SizeBytes: 1 << 20}
	for i, s := range states {
		v.Replicas = append(v.Replicas, &argonv1.Replica{Id: uint32(i + 1), ServerId: string(rune('a' + i)), State: s, Incarnation: 1})
	}
	return v
}

func TestTake(t *testing.T) {
	v := testVolume(inSyncState, behindState)
	v.Clean = true
	clean, err := Take(v, volume.Primary{ServerID: "a", MachineID: "m"}, time.Unix(1, 0))
	if err != nil || !clean {
		t.Fatalf("Take = %v, %v, want clean", clean, err)
	}
	if v.Epoch != 5 || v.Clean || v.GetAttachment().GetServerId() != "a" || v.GetAttachment().GetMachineId() != "m" {
		t.Errorf("after Take: %v", v)
	}
	if clean, _ = Take(v, volume.Primary{ServerID: "b"}, time.Unix(2, 0)); clean {
		t.Error("a second Take without a release reported a clean end")
	}
	if _, err := Take(testVolume(behindState), volume.Primary{}, time.Unix(1, 0)); err == nil {
		t.Error("Take succeeded for a volume without an in-sync replica")
	}
}

func TestApply(t *testing.T) {
	now := time.Unix(9, 0)
	taken := func() *catalogv1.Volume {
		v := testVolume(inSyncState, inSyncState, behindState)
		if _, err := Take(v, volume.Primary{ServerID: "a"}, now); err != nil {
			t.Fatal(err)
		}
		return v
	}

	v := taken()
	p := Proposal{Epoch: 5, InSync: []Member{{1, 1}, {3, 8}}, Reasons: map[uint32]string{2: "unreachable"}}
	if err := Apply(v, p, now); err != nil {
		t.Fatal(err)
	}
	if s := v.Replicas[1]; s.State != behindState || s.Reason != "unreachable" {
		t.Errorf("replica 2 should have left: %v", s)
	}
	if s := v.Replicas[2]; s.State != inSyncState || s.Incarnation != 8 {
		t.Errorf("replica 3 should have entered in incarnation 8: %v", s)
	}

	// A former primary cannot change the in-sync set (invariants I3 and I4).
	p.Epoch = 4
	if err := Apply(taken(), p, now); !errors.Is(err, volume.ErrDeposed) {
		t.Errorf("a proposal of an older epoch: %v, want volume.ErrDeposed", err)
	}

	v = taken()
	release := Proposal{Epoch: 5, InSync: []Member{{1, 1}, {2, 1}}, Release: true, Clean: true}
	for range 2 { // retry after an unknown outcome
		if err := Apply(v, release, now); err != nil {
			t.Fatal(err)
		}
	}
	if v.Attachment != nil || !v.Clean {
		t.Errorf("after the release: %v", v)
	}
}

func TestPromote(t *testing.T) {
	v := testVolume(inSyncState, behindState)
	if err := Promote(v, Member{ID: 2, Incarnation: 3}, 17, time.Unix(1, 0)); err != nil {
		t.Fatal(err)
	}
	if v.Epoch != 18 || v.Replicas[0].State != behindState || v.Replicas[1].State != inSyncState || v.Replicas[1].Incarnation != 3 {
		t.Errorf("after Promote: %v", v)
	}
	if err := Promote(v, Member{ID: 9}, 0, time.Unix(1, 0)); err == nil {
		t.Error("a replica that does not exist was promoted")
	}
}

// A replica that leaves the in-sync set inherits the volume's equal-before generation. The
// inherited value must never be later than the last generation in which the replica was known to
// match the others.
func TestEqualBefore(t *testing.T) {
	now := time.Unix(9, 0)
	v := testVolume(inSyncState, inSyncState, inSyncState, behindState)
	v.Generation, v.Clean, v.Replicas[3].EqualBefore = 40, true, 3
	take := func() {
		if _, err := Take(v, volume.Primary{ServerID: "a"}, now); err != nil {
			t.Fatal(err)
		}
	}
	apply := func(p Proposal) {
		p.Epoch = v.Epoch
		for range 2 { // retry after an unknown outcome
			if err := Apply(v, p, now); err != nil {
				t.Fatal(err)
			}
		}
	}
	want := func(what string, generation, equalBefore uint64, replicas ...uint64) {
		t.Helper()
		if v.Generation != generation || v.EqualBefore != equalBefore {
			t.Errorf("%s: generation %d, equal before %d, want %d, %d", what, v.Generation, v.EqualBefore, generation, equalBefore)
		}
		for i, w := range replicas {
			if r := v.Replicas[i]; r.EqualBefore != w {
				t.Errorf("%s: replica %d: equal before %d, want %d", what, r.Id, r.EqualBefore, w)
			}
		}
	}
	all := []Member{{1, 1}, {2, 1}, {3, 1}}
	take()
	want("taken after a clean end", 41, 41)
	apply(Proposal{InSync: all, Generation: 42})
	want("roll started", 42, 41)
	apply(Proposal{InSync: all[:2], EqualBefore: 42})
	want("replica 3 left and may have missed the roll", 43, 42, 0, 0, 41, 3)
	take()
	want("taken after an unclean end", 44, 42)
	apply(Proposal{InSync: all[:1], EqualBefore: 42})
	want("replica 2 left", 45, 42, 0, 42, 41, 3)
	if err := Promote(v, Member{ID: 3, Incarnation: 1}, 0, now); err != nil {
		t.Fatal(err)
	}
	want("replica 3 was promoted", 46, 41, 41, 41, 41, 3)
}

// Resync progress and snapshot results are recorded idempotently, and only if they still apply to
// the current record.
func TestApplyUpdates(t *testing.T) {
	now := time.Unix(9, 0)
	ready, creating := argonv1.SnapshotState_SNAPSHOT_STATE_READY, argonv1.SnapshotState_SNAPSHOT_STATE_CREATING
	v := testVolume(inSyncState, inSyncState, behindState)
	v.Snapshots = []*argonv1.Snapshot{
		{Id: 1, State: ready, Generation: 7, ReplicaIds: []uint32{1, 2, 3}},
		{Id: 2, State: creating},
	}
	v.DesiredSizeBytes, v.RollbackTo, v.Scrub = 3<<20, 1, &argonv1.Scrub{Requested: 2}
	v.Replicas[2].EqualBefore, v.Replicas[2].Based = 5, true
	if _, err := Take(v, volume.Primary{ServerID: "a"}, now); err != nil {
		t.Fatal(err)
	}
	all := []Member{{1, 1}, {2, 1}}
	apply := func(p Proposal) {
		t.Helper()
		p.Epoch, p.InSync = v.Epoch, all
		for range 2 { // retry after an unknown outcome
			if err := Apply(v, p, now); err != nil {
				t.Fatal(err)
			}
		}
	}

	apply(Proposal{Facts: []fact{{copied: 3, to: 8 << 20, base: 6}}})
	if r := v.Replicas[2]; r.CopiedTo != 8<<20 || r.CopiedBase != 6 || r.EqualBefore != 5 {
		t.Errorf("after a partial resync: %v", r)
	}
	apply(Proposal{Facts: []fact{{emptied: 3}}})
	if r := v.Replicas[2]; r.CopiedTo != 0 || r.EqualBefore != 0 || r.Based || len(v.Snapshots[0].ReplicaIds) != 2 {
		t.Errorf("replica 3 was emptied: %v, %v", r, v.Snapshots)
	}
	apply(Proposal{Facts: []fact{{reached: 3, snapshot: 1}, {copied: 1, to: 4, base: 4}}})
	if r := v.Replicas[2]; r.EqualBefore != 7 || len(v.Snapshots[0].ReplicaIds) != 3 || v.Replicas[0].CopiedTo != 0 {
		t.Errorf("replica 3 has snapshot 1, and replica 1 is in sync: %v, %v", v.Replicas, v.Snapshots)
	}
	apply(Proposal{Taken: &Taken{ID: 2, Generation: 9, Size: 1 << 20}, Facts: []fact{{reached: 3, snapshot: 2}}})
	if s := v.Snapshots[1]; s.State != ready || s.Generation != 9 || s.SizeBytes != 1<<20 || len(s.ReplicaIds) != 3 {
		t.Errorf("snapshot 2 was taken, and copied: %v", s)
	}
	apply(Proposal{Size: 2 << 20, RolledBack: 2, Scrubbed: &argonv1.Scrub{Finished: 1, Regions: 1}})
	if v.SizeBytes != 2<<20 || v.DesiredSizeBytes != 3<<20 || v.RollbackTo != 1 || v.Scrub.Finished != 1 || v.Scrub.Requested != 2 {
		t.Errorf("after finishing less than is now desired: %v", v)
	}
	apply(Proposal{Size: 3 << 20, RolledBack: 1, Scrubbed: &argonv1.Scrub{Finished: 2, Regions: 3}})
	if v.DesiredSizeBytes != 0 || v.RollbackTo != 0 || v.Scrub.Finished != 2 || v.Scrub.Regions != 3 {
		t.Errorf("after finishing all desired changes: %v", v)
	}
	// Replica 3 left the in-sync set before snapshot 2 was taken, so promoting replica 3 loses that
	// snapshot.
	v.Snapshots[1].ReplicaIds = []uint32{1, 2}
	if err := Promote(v, Member{ID: 3, Incarnation: 1}, 0, now); err != nil {
		t.Fatal(err)
	}
	if len(v.Snapshots) != 1 || v.Snapshots[0].Id != 1 {
		t.Errorf("after Promote: %v", v.Snapshots)
	}
}

func TestReplicaReasonIsLimited(t *testing.T) {
	r := &argonv1.Replica{}
	setState(r, argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, strings.Repeat("x", 1<<20), time.Time{})
	if n := len(r.GetReason()); n > fieldlimit.MaxText {
		t.Errorf("the reason has %d bytes", n)
	}
}

// A restore of an old catalog starts a later history than two restores did a minute earlier.
func TestHistoriesFollowTheClock(t *testing.T) {
	abandoned, current, now := &catalogv1.Volume{}, &catalogv1.Volume{}, time.Now()
	for range 4 {
		StartHistory(abandoned, now)
	}
	if StartHistory(current, now.Add(time.Minute)); current.GetGeneration() <= abandoned.GetGeneration() {
		t.Errorf("generation %d is not after %d", current.GetGeneration(), abandoned.GetGeneration())
	}
}
