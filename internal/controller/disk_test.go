package controller

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// TestDisksComeAndGo changes disks, disk classes and server labels at random. The volume must
// always have in-sync replicas on two servers, and must end up with two replicas that satisfy its
// constraints.
func TestDisksComeAndGo(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		ids := []string{"a", "b", "c"}[:rapid.IntRange(2, 3).Draw(t, "servers")]
		f := newFixture(ids...)
		for _, id := range ids {
			f.Servers.Get(id).Disks = []*argonv1.Disk{{}, {Name: "d1", Class: "nvme"}, {Name: "d2", Class: "nvme"}}
		}
		v := f.volume("v", 2, "a:in", "b:in")
		if rapid.Bool().Draw(t, "shifts") {
			v = f.volume("v", 2, "a:in", "b:in", "b:new")
			v.Replicas[1].Moving, v.Replicas[2].Disk = true, "d1"
		}
		step := func(does func() bool) {
			for _, a := range f.plan(0) {
				v = a.Put[0].(*catalogv1.Volume)
				f.Volumes.Put("v", v)
			}
			f.simulateAgents(v, does)
			if on := record.ReplicaServers(&catalogv1.Volume{Replicas: record.InSyncSet(v)}); len(slices.Compact(on)) < 2 || len(v.GetReplicas()) > 12 {
				t.Fatalf("unexpected replicas: %v", v.GetReplicas())
			}
		}
		for range 20 {
			s := f.Servers.Get(rapid.SampledFrom(ids).Draw(t, "server"))
			d := rapid.SampledFrom(s.GetDisks()).Draw(t, "disk")
			d.Problem, d.Leaving = rapid.SampledFrom([]string{"", "I/O error"}).Draw(t, "problem"), rapid.IntRange(0, 3).Draw(t, "leaves") == 3
			v.Storage = &argonv1.Storage{Class: rapid.SampledFrom([]string{"", "nvme"}).Draw(t, "class")}
			step(func() bool { return rapid.Bool().Draw(t, "does") })
		}
		v.Storage.ServerLabels = map[string]string{"room": "1"}
		for _, id := range ids[len(ids)-2:] {
			s := f.Servers.Get(id)
			s.Meta.Labels, s.Disks[2].Problem, s.Disks[2].Leaving = v.GetStorage().GetServerLabels(), "", false
		}
		for range 12 {
			step(func() bool { return true })
		}
		if len(v.GetReplicas()) != 2 || slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return record.Misplaced(f.Servers.Get(r.GetServerId()), v, r) }) {
			t.Fatalf("unexpected final replicas: %v", v.GetReplicas())
		}
	})
}

// simulateAgents advances some of a volume's replicas by one step.
func (f fixture) simulateAgents(v *catalogv1.Volume, does func() bool) {
	v.Replicas = slices.DeleteFunc(v.Replicas, func(r *argonv1.Replica) bool { return record.BeingRemoved(r) && does() })
	for _, r := range v.GetReplicas() {
		switch s := f.Servers.Get(r.GetServerId()); {
		case record.OnBadDisk(s, r) || !does():
		case record.AwaitsDisk(r):
			r.Disk = placement.DisksOf(f.Relink(), s, nil).Choose(v)
		case r.GetState() == creating:
			r.State = inSync
		}
	}
}

// When a disk is added to a server whose disk is full, replicas move to the new disk. They stop
// moving once the disks are balanced.
func TestNewDiskIsFilled(t *testing.T) {
	f := newFixture("a")
	f.Servers.Get("a").Disks = []*argonv1.Disk{{}, {Name: "d1"}}
	for i := range 8 {
		f.volume(fmt.Sprint("v", i), 1, "a:in")
	}
	moves := 0
	for range 60 {
		usage := &argonv1.Usage{Disks: []*argonv1.DiskUsage{{Name: "main", TotalBytes: 10 * gib, FreeBytes: 10 * gib}, {Name: "d1", TotalBytes: 10 * gib, FreeBytes: 10 * gib}}}
		for v, r := range placement.ReplicasOn(f.Relink(), "a") {
			usage.Replicas = append(usage.Replicas, &argonv1.ReplicaUsage{VolumeId: v.GetMeta().GetId(), ReplicaId: r.GetId(), UsedBytes: gib})
			record.DiskUsage(usage, record.DiskOf(r)).FreeBytes -= gib
		}
		slices.SortFunc(usage.Replicas, func(a, b *argonv1.ReplicaUsage) int { return strings.Compare(a.GetVolumeId(), b.GetVolumeId()) })
		f.Usage.Put("a", usage)
		p := NewPlanner()
		actions := p.Plan(f.Relink(), catalog.Changes{All: true}, noon, f.watched(noon))
		if len(actions) == 0 {
			actions = p.Balance()
			moves += len(actions)
		}
		for _, a := range actions {
			v := a.Put[0].(*catalogv1.Volume)
			f.simulateAgents(v, func() bool { return true })
			f.Volumes.Put(v.GetMeta().GetId(), v)
		}
	}
	if disks := f.Usage.Get("a").GetDisks(); moves != 4 || disks[0].GetFreeBytes() != disks[1].GetFreeBytes() {
		t.Errorf("after %d moves: %v", moves, disks)
	}
}

// TestParentLeavesWithItsClone uses a clone and the parent volume from which it was cloned. The
// clone may keep a replica of the parent from moving only if the clone reads from that replica.
// When both volumes must leave a server, neither may block the other.
func TestParentLeavesWithItsClone(t *testing.T) {
	f := newFixture("a", "b", "c")
	room := &argonv1.Storage{ServerLabels: map[string]string{"room": "1"}}
	f.Servers.Get("a").Meta.Labels, f.Servers.Get("c").Meta.Labels = room.GetServerLabels(), room.GetServerLabels()
	parent, clone := f.volume("parent", 2, "a:in", "b:in"), f.volume("clone", 2, "a:in", "b:in")
	parent.Storage = room
	parent.Snapshots = []*argonv1.Snapshot{{Id: 1, State: argonv1.SnapshotState_SNAPSHOT_STATE_READY, ReplicaIds: []uint32{1, 2}}}
	clone.Base, clone.Replicas[0].Based, clone.Replicas[1].Based = &argonv1.Base{VolumeId: "parent", SnapshotId: 1}, true, true
	settle := func(held int, want ...string) {
		t.Helper()
		for range 6 {
			for _, a := range f.plan(0) {
				v := a.Put[0].(*catalogv1.Volume)
				for _, r := range v.GetReplicas() {
					r.Disk = record.MainDisk
					for _, s := range v.GetSnapshots() {
						s.ReplicaIds = append(s.ReplicaIds, r.GetId())
					}
				}
				f.simulateAgents(v, func() bool { return true })
				f.Volumes.Put(v.GetMeta().GetId(), v)
			}
		}
		v := f.Volumes.Get("parent")
		if by := lineage.HeldBy(f.Relink(), v, v.GetReplicas()[1]); !slices.Equal(show(v), want) || len(by) != held {
			t.Errorf("replicas %v, held by %d clones; want %v and %d", show(v), len(by), want, held)
		}
	}
	settle(1, "a:in", "b:in", "c:in")
	f.Volumes.Get("clone").Storage = room
	settle(0, "a:in", "c:in")
}
