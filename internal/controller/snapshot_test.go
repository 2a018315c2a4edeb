package controller

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// snap adds a snapshot held by the given replicas.
func snap(v *catalogv1.Volume, name string, replicas ...uint32) *argonv1.Snapshot {
	s := &argonv1.Snapshot{
		Id: uint32(len(v.Snapshots) + 1), Name: name, State: argonv1.SnapshotState_SNAPSHOT_STATE_READY, ReplicaIds: replicas,
	}
	v.Snapshots = append(v.Snapshots, s)
	return s
}

// clone adds a volume that is cloned from a snapshot of the parent volume. The clone has one
// replica, on the given server.
func (f fixture) clone(name string, parent *catalogv1.Volume, snapshot uint32, server string) *catalogv1.Volume {
	v := f.volume(name, 1, server+":in")
	v.Base = &argonv1.Base{VolumeId: parent.GetMeta().GetId(), SnapshotId: snapshot}
	v.Replicas[0].Based = true
	return v
}

// only returns the single record that a plan changes.
func only[R any](t *testing.T, actions []Action) R {
	t.Helper()
	if len(actions) != 1 || len(actions[0].Put) != 1 {
		t.Fatalf("planned %+v, want one change", actions)
	}
	return actions[0].Put[0].(R)
}

func TestSnapshotsOfGoneReplicas(t *testing.T) {
	f := newFixture("a", "b")
	v := f.volume("v", 2, "a:in", "b:in")
	snap(v, "kept", 1, 2, 7)
	snap(v, "lost", 7, 8)
	snap(v, "new").State = argonv1.SnapshotState_SNAPSHOT_STATE_CREATING
	v.RollbackTo = 2
	actions := f.plan(time.Second)
	next := only[*catalogv1.Volume](t, actions)
	if s := next.GetSnapshots(); len(s) != 2 || !slices.Equal(s[0].GetReplicaIds(), []uint32{1, 2}) || s[1].GetName() != "new" {
		t.Errorf("snapshots = %v", s)
	}
	if next.GetRollbackTo() != 0 {
		t.Error("rollback to a lost snapshot is still pending")
	}
	if got := reasons(actions); !slices.Equal(got, []string{"snapshot-lost"}) || actions[0].Events[0].GetSeverity() != argonv1.Severity_SEVERITY_ERROR {
		t.Errorf("events = %v", actions[0].Events)
	}
}

func TestRemovedSnapshotWaitsForItsClones(t *testing.T) {
	f := newFixture("a")
	v := f.volume("v", 1, "a:in")
	snap(v, "monday", 1).Removing = true
	c := f.clone("c", v, 1, "a")
	if actions := f.plan(time.Second); len(actions) > 0 {
		t.Fatalf("planned %+v while a clone needs it", actions)
	}
	c.Base = nil
	if next := only[*catalogv1.Volume](t, f.plan(time.Second)); len(next.GetSnapshots()) != 0 {
		t.Errorf("remaining snapshots: %v", next.GetSnapshots())
	}
}

func TestSurplusReplicaWithDependentsIsKept(t *testing.T) {
	for name, depend := range map[string]func(f fixture, v *catalogv1.Volume){
		"a clone reads from it":                func(f fixture, v *catalogv1.Volume) { snap(v, "s", 1, 2, 3); f.clone("c", v, 1, "c") },
		"it holds the only copy of a snapshot": func(_ fixture, v *catalogv1.Volume) { snap(v, "s", 3) },
		"no dependents":                        nil,
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture("a", "b", "c")
			v := f.volume("v", 2, "a:in", "b:in", "c:out")
			if depend == nil {
				if got := show(only[*catalogv1.Volume](t, f.plan(time.Second))); !slices.Equal(got, []string{"a:in", "b:in", "c:gone"}) {
					t.Errorf("replicas = %v", got)
				}
				return
			}
			depend(f, v)
			for _, a := range f.plan(time.Second) {
				for _, r := range a.Put[0].(*catalogv1.Volume).GetReplicas() {
					if r.GetServerId() == "c" && r.GetState() == removing {
						t.Errorf("replica with dependents was removed: %+v", a)
					}
				}
			}
		})
	}
}

func TestUnusedBaseIsDropped(t *testing.T) {
	f := newFixture("a", "b")
	f.Images.Put("i", &catalogv1.Image{Meta: meta("i"), Copies: []*argonv1.ImageCopy{{ServerId: "a", Ready: true}, {ServerId: "b", Ready: true}}})
	v := f.volume("v", 2, "a:in", "b:in")
	v.Base, v.Replicas[0].Based = &argonv1.Base{ImageId: "i", Flattening: true}, true
	if actions := f.plan(time.Second); len(actions) > 0 {
		t.Fatalf("planned %+v while a replica reads from the base", actions)
	}
	v.Replicas[0].Based = false
	if next := only[*catalogv1.Volume](t, f.plan(time.Second)); next.GetBase() != nil || next.GetEpoch() != 4 {
		t.Errorf("base %v, epoch %d", next.GetBase(), next.GetEpoch())
	}

	// Repeat the test with a volume that was never attached. Once its base is dropped, it must no
	// longer count as a new volume, for which an empty replica could be created.
	v.Epoch, v.Clean = 0, false
	if next := only[*catalogv1.Volume](t, f.plan(time.Second)); next.GetBase() != nil || next.GetEpoch() != 1 || !next.GetClean() {
		t.Errorf("never attached: base %v, epoch %d, clean %v", next.GetBase(), next.GetEpoch(), next.GetClean())
	}
	v.Replicas[1].State = creating
	for _, a := range f.plan(time.Second) {
		if a.Put[0].(*catalogv1.Volume).GetBase() == nil {
			t.Error("base dropped while a replica is being created from it")
		}
	}
}

func TestImageCopyStaysWhereItIsRead(t *testing.T) {
	f := newFixture("a", "b", "c").dead("b")
	f.Images.Put("i", &catalogv1.Image{Meta: meta("i"), Copies: []*argonv1.ImageCopy{{ServerId: "a", Ready: true}, {ServerId: "b", Ready: true}, {ServerId: "c", Ready: true}}})
	v := f.volume("v", 1, "b:in")
	v.Base, v.Replicas[0].Based = &argonv1.Base{ImageId: "i"}, true
	for _, a := range f.plan(time.Hour) {
		if i, ok := a.Put[0].(*catalogv1.Image); ok {
			t.Errorf("image copies changed to %v", i.GetCopies())
		}
	}
}

func TestRemovedImageWaitsForItsVolumes(t *testing.T) {
	f := newFixture("a")
	f.Images.Put("i", &catalogv1.Image{Meta: meta("i"), Removing: true, Copies: []*argonv1.ImageCopy{{ServerId: "a", Ready: true}}})
	v := f.volume("v", 1, "a:in")
	v.Base, v.Replicas[0].Based = &argonv1.Base{ImageId: "i", Flattening: true}, true
	if actions := f.plan(time.Second); len(actions) > 0 {
		t.Fatalf("planned %+v while a volume needs it", actions)
	}
	v.Base, v.Replicas[0].Based = nil, false
	if actions := f.plan(time.Second); len(actions) != 1 || len(actions[0].Delete) != 1 {
		t.Errorf("planned %+v, want the image deleted", actions)
	}
}

func TestScrubsAreDueOneByOne(t *testing.T) {
	f := newFixture("a", "b")
	long := timestamppb.New(noon.Add(-8 * 24 * time.Hour))
	for _, name := range []string{"v", "w"} {
		f.volume(name, 1, "a:in").Scrub = &argonv1.Scrub{Requested: 3, Finished: 3, FinishedAt: long}
	}
	f.volume("fresh", 1, "a:in")
	next := only[*catalogv1.Volume](t, f.plan(time.Second))
	if next.GetMeta().GetName() != "v" || next.GetScrub().GetRequested() != 4 {
		t.Fatalf("planned %v", next)
	}
	f.Volumes.Put("v", next)
	if actions := f.plan(time.Second); len(actions) > 0 {
		t.Errorf("planned a concurrent scrub: %+v", actions)
	}
	f.dead("a") // Volume "v" cannot be scrubbed now. Volume "w" is also on server "a", so move it.
	f.Volumes.Get("w").Replicas[0].ServerId = "b"
	if next := only[*catalogv1.Volume](t, f.planVolumes(time.Second)); next.GetMeta().GetName() != "w" {
		t.Errorf("planned %v", next)
	}
	f.alive("a")
	f.Volumes.Get("v").Scrub = &argonv1.Scrub{FinishedAt: long}
	f.Volumes.Get("w").Scrub = nil
	f.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{ScrubOff: true}}
	if actions := f.plan(time.Second); len(actions) > 0 {
		t.Errorf("planned %+v with scrubbing disabled", actions)
	}
	f.Cluster.Settings = &argonv1.Settings{ScrubInterval: durationpb.New(1000 * time.Hour)}
	if actions := f.plan(time.Second); len(actions) > 0 {
		t.Errorf("planned %+v before a scrub was due", actions)
	}
}

// planVolumes returns a plan without the actions that only report server events.
func (f fixture) planVolumes(absent time.Duration) []Action {
	return slices.DeleteFunc(f.plan(absent), func(a Action) bool { return a.EventOnly })
}

func TestUsageOfARemovedServerIsCleared(t *testing.T) {
	f := newFixture("a")
	f.Usage.Put("a", &argonv1.Usage{})
	f.Usage.Put("gone", &argonv1.Usage{})
	if actions := f.plan(time.Second); len(actions) != 1 || actions[0].ClearUsage != "gone" {
		t.Errorf("planned %+v", actions)
	}
}
