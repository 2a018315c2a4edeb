package mirror

import (
	"fmt"
	"slices"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// restoredVolume returns a record of generation 10 with the in-sync replicas 1 and 2, on the servers s1 and s2.
func restoredVolume() *catalogv1.Volume {
	v := &catalogv1.Volume{Epoch: 3, Generation: 10, EqualBefore: 9, NextReplicaId: 3, SizeBytes: 4096}
	for _, id := range []uint32{1, 2} {
		v.Replicas = append(v.Replicas, &argonv1.Replica{
			Id: id, ServerId: fmt.Sprint("s", id), Incarnation: 7, State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC,
		})
	}
	BeginRecovery(v)
	return v
}

func reportOf(id uint32, generation uint64, listed ...uint32) Report {
	var roster wire.Roster
	for _, id := range listed {
		roster.Add(id)
	}
	return Report{ServerID: fmt.Sprint("s", id), FoundReplica: &argonv1.FoundReplica{
		ReplicaId: id, Incarnation: 7, SealedEpoch: 3, SizeBytes: 4096, Complete: true,
		RosterGeneration: generation, RosterReplicaIds: roster.IDs(),
	}}
}

func TestJudge(t *testing.T) {
	with := func(r Report, change func(*Report)) Report { change(&r); return r }
	confined := func(r *Report) { r.Confined = true }
	stale := reportOf(1, 8, 1, 2)
	for _, tt := range []struct {
		name    string
		reports []Report
		silent  []string
		want    string // source, await, unknown, gone
	}{
		{"the other replica is newer", []Report{stale, reportOf(2, 11, 1, 2)}, nil, "2 [] 0 []"},
		{"its server is silent", []Report{stale}, []string{"s2", "s3"}, "0 [s2] 0 []"},
		{"its server was removed", []Report{stale}, nil, "1 [] 0 [2]"},
		{"an unrelated server is silent", []Report{stale, reportOf(2, 8, 1, 2)}, []string{"s3"}, "1 [] 0 []"},
		{"it may have been replaced", []Report{stale}, []string{"s3"}, "0 [s3] 0 []"},
		{"it was replaced", []Report{stale, reportOf(3, 14, 3, 1)}, []string{"s4"}, "3 [] 0 []"},
		{"a new replica is on a silent server", []Report{stale, reportOf(2, 8, 1, 2, 3)}, []string{"s3"}, "0 [s3] 0 []"},
		{"a new replica is on an unknown server", []Report{stale, reportOf(2, 12, 2, 3)}, nil, "0 [] 3 []"},
		{"a confined server invents a replica", []Report{stale, reportOf(2, 8, 1, 2), with(reportOf(3, 99, 3), confined)}, nil, "1 [] 0 []"},
		{"a confined server has the replacement", []Report{stale, with(reportOf(3, 14, 3), confined)}, nil, "0 [] 3 []"},
		{"a confined server has a recorded replica", []Report{stale, with(reportOf(2, 11, 1, 2), confined)}, nil, "2 [] 0 []"},
		{"it reports a huge epoch", []Report{stale, with(reportOf(2, 11, 1, 2), func(r *Report) { r.Confined, r.SealedEpoch = true, 1<<30 })}, nil, "0 [] 2 []"},
		{"the newest has failed", []Report{stale, with(reportOf(2, 11, 1, 2), func(r *Report) { r.Complete = false })}, nil, "0 [] 0 []"},
		{"one lost power", []Report{with(reportOf(1, 8, 1, 2), func(r *Report) { r.Restarted = true }), reportOf(2, 8, 1, 2)}, nil, "2 [] 0 []"},
		{"no rosters", []Report{reportOf(1, 0), with(reportOf(2, 0), func(r *Report) { r.SealedEpoch++ })}, nil, "2 [] 0 []"},
		{"the volume was removed", nil, nil, "0 [] 0 [1 2]"},
	} {
		verdict, source := Survey{Reports: tt.reports, Silent: tt.silent}.Judge(restoredVolume()), uint32(0)
		if verdict.Source != nil {
			source = verdict.Source.GetReplicaId()
		}
		if got := fmt.Sprint(source, verdict.Await, verdict.Unknown, verdict.Gone); got != tt.want {
			t.Errorf("%s: verdict %s, want %s", tt.name, got, tt.want)
		}
	}
}

func TestRebuildTakesSnapshotsAndSizeFromReplicas(t *testing.T) {
	snapshot := func(id uint32, name string) *argonv1.Snapshot {
		return &argonv1.Snapshot{Id: id, Name: name, Generation: uint64(id), State: argonv1.SnapshotState_SNAPSHOT_STATE_READY}
	}
	v := restoredVolume()
	v.Snapshots, v.NextSnapshotId, v.RollbackTo = []*argonv1.Snapshot{snapshot(2, "deleted"), snapshot(3, "kept")}, 4, 3
	s := Survey{Reports: []Report{reportOf(2, 20, 2, 5), reportOf(5, 20, 2, 5)}}
	for _, r := range s.Reports {
		r.Clean, r.SizeBytes, r.SealedEpoch = true, 8192, 9
		r.Snapshots = []*argonv1.Snapshot{snapshot(1, ""), snapshot(3, ""), snapshot(6, "")}
	}
	notes := s.Rebuild(v, *s.Judge(v).Source, time.Now())
	var names []string
	for _, s := range v.GetSnapshots() {
		names = append(names, fmt.Sprint(s.GetName(), len(s.GetReplicaIds())))
	}
	got := fmt.Sprint(names, record.ReplicaServers(v), len(record.InSyncSet(v)), v.GetClean(), v.GetSizeBytes(), v.GetEpoch(),
		v.GetNextReplicaId(), v.GetNextSnapshotId(), v.GetRollbackTo())
	if want := "[kept2 recovered-62] [s2 s5] 2 true 8192 9 6 7 0"; got != want || !slices.Contains(notes, "snapshot deleted does not exist") {
		t.Errorf("got %s and %q, want %s", got, notes, want)
	}
}

// The disk of a removed server turns up after the volume has continued from an older replica.
func TestLateNewerReplicaIsNotOverwritten(t *testing.T) {
	v, s := restoredVolume(), Survey{Reports: []Report{reportOf(1, 8, 1, 2)}}
	s.Rebuild(v, s.Reports[0], time.Now())
	if v.GetNextReplicaId() <= 3 {
		t.Error("the next replica gets the ID that a replacement of replica 2 would have")
	}
	late := Candidate{FoundReplica: reportOf(2, 11, 1, 2).FoundReplica, ServerID: "s3", Reachable: record.InSync}
	if got, err := Adopt(v, late, time.Now()); got != Diverged || err != nil {
		t.Errorf("Adopt = %v, %v; want Diverged", got, err)
	}
}
