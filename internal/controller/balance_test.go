package controller

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/balance"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// balanceCluster simulates a cluster whose agents complete every action immediately.
type balanceCluster struct {
	rapid.TB
	fixture
	planner *Planner
	now     time.Time
	seen    Observation
	changes catalog.Changes
	// moved counts the moves of each object.
	moved map[string]int
}

func newBalanceCluster(t rapid.TB, b argonv1.Balance) *balanceCluster {
	f := newFixture("a", "b", "c")
	f.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{Balance: b, ScrubOff: true}}
	for i := range 12 {
		name, home := fmt.Sprint(i), []string{"a", "b", "c"}[i%3]
		v := f.volume("v"+name, 2, home+":in", []string{"b", "c", "a"}[i%3]+":in")
		v.SizeBytes = 8 * gib
		m := f.machine("m"+name, home, wantsRun, isRunning)
		m.Spec.MemoryBytes, m.Spec.VolumeIds = 3*gib, []string{"v" + name}
	}
	return &balanceCluster{TB: t, fixture: f, planner: NewPlanner(), now: noon, seen: f.watched(noon), changes: catalog.Changes{All: true}, moved: map[string]int{}}
}

// settle advances time until the planner is idle.
func (b *balanceCluster) settle() {
	b.Helper()
	b.measure()
	for quiet := 0; quiet < 10; b.now = b.now.Add(time.Second) {
		b.seen = b.seen.Observe(b.State, b.now)
		plan := b.planner.Plan(b.State, b.changes, b.now, b.seen)
		if len(plan) == 0 {
			plan = b.planner.Balance()
		}
		b.State, b.changes = b.Clone(), catalog.Changes{Refs: map[catalog.Ref]struct{}{}}
		if quiet++; len(plan) > 0 {
			quiet = 0
		}
		for _, a := range plan {
			if b.planner.Done(a); a.Balanced {
				b.Cluster = proto.CloneOf(b.Cluster)
				b.Cluster.RebalanceRequested = nil
			}
			for _, r := range append(a.Create, a.Put...) {
				b.carry(r)
			}
		}
		if b.now.After(noon.Add(time.Hour)) {
			b.Fatal("rebalancing did not converge")
		}
	}
}

func (b *balanceCluster) carry(r proto.Message) {
	switch r := proto.Clone(r).(type) {
	case *catalogv1.Machine:
		if to := r.GetAssignment().GetMigration().GetToServerId(); to != "" {
			b.moved[r.GetMeta().GetId()]++
			workload.EndMigration(r.Assignment, nil, b.now, "")
			r.Assignment.ServerId = to
		}
		if on := r.GetAssignment().GetServerId(); b.Leases.Has(on) {
			r.Status = &catalogv1.MachineStatus{State: isRunning, ServerId: on, Epoch: r.GetAssignment().GetEpoch()}
			if !record.ToRunHere(r) {
				r.Status.State = isStopped
			}
		}
		b.Machines.Put(r.GetMeta().GetId(), r)
		b.changed(catalog.KindMachine, r.GetMeta().GetId())
	case *catalogv1.Volume:
		inSyncNow := 0
		for _, x := range r.GetReplicas() {
			if record.InSync(x) {
				inSyncNow++
			}
		}
		if inSyncNow < 2 {
			b.Errorf("volume %s has %d replicas in sync", r.GetMeta().GetId(), inSyncNow)
		}
		r.Replicas = slices.DeleteFunc(r.Replicas, func(x *argonv1.Replica) bool { return x.GetState() == removing })
		for _, x := range r.GetReplicas() {
			if x.GetState() == creating {
				b.moved[r.GetMeta().GetId()+x.GetServerId()]++
				x.State = inSync
			}
		}
		b.Volumes.Put(r.GetMeta().GetId(), r)
		b.changed(catalog.KindVolume, r.GetMeta().GetId())
		b.measure()
	case *catalogv1.Image:
		if len(r.GetCopies()) < ImageCopies {
			b.Errorf("image %s has %d copies", r.GetMeta().GetId(), len(r.GetCopies()))
		}
		for _, c := range r.GetCopies() {
			if !c.GetReady() {
				b.moved[r.GetMeta().GetId()+c.GetServerId()]++
				c.Ready = true
			}
		}
		b.Images.Put(r.GetMeta().GetId(), r)
		b.changed(catalog.KindImage, r.GetMeta().GetId())
		b.measure()
	}
}

func (b *balanceCluster) changed(kind, id string) {
	b.changes.Refs[catalog.Ref{Kind: kind, ID: id}] = struct{}{}
}

// measure updates each server's reported disk usage.
func (b *balanceCluster) measure() {
	for id, s := range maps.Collect(b.Servers.All()) {
		next := proto.CloneOf(s)
		next.Used = &argonv1.Resources{}
		for v := range b.VolumesOn(id) {
			next.Used.DiskBytes += v.GetSizeBytes()
		}
		for i := range b.ImagesOn(id) {
			next.Used.DiskBytes += i.GetSizeBytes()
		}
		if !proto.Equal(s, next) {
			b.Servers.Put(id, next)
			if !b.changes.All {
				b.changed(catalog.KindServer, id)
			}
		}
	}
}

func (b *balanceCluster) grow(servers ...string) {
	more := newFixture(servers...)
	for id, s := range more.Servers.All() {
		b.Servers.Put(id, s)
		b.Leases.Put(id, &argonv1.Lease{ServerId: id})
		b.changes = catalog.Changes{All: true}
	}
}

func (b *balanceCluster) score() float64 {
	return balance.Score(placement.NewLedger(b.State.Clone()).Loads())
}

// After two servers are added to a full cluster, rebalancing must fill the new servers. No object
// may be moved twice.
func TestBalanceFillsNewServers(t *testing.T) {
	b := newBalanceCluster(t, argonv1.Balance_BALANCE_AUTO)
	b.settle()
	if len(b.moved) > 0 {
		t.Errorf("cluster was already balanced, but moved %v", b.moved)
	}
	b.grow("d", "e")
	before := b.score()
	b.settle()
	for id, n := range b.moved {
		if n > 1 {
			t.Errorf("%s moved %d times", id, n)
		}
	}
	if after := b.score(); after > before/3 {
		t.Errorf("score went from %.1f to %.1f after moves %v", before, after, b.moved)
	}
}

// Image copies move to new servers, and each image has two copies throughout.
func TestBalanceMovesImages(t *testing.T) {
	b := newBalanceCluster(t, argonv1.Balance_BALANCE_UNSPECIFIED)
	for id := range maps.Collect(b.Machines.All()) { // otherwise these would move first
		b.Machines.Delete(id)
	}
	for id := range maps.Collect(b.Volumes.All()) {
		b.Volumes.Delete(id)
	}
	for _, name := range []string{"i", "j"} {
		b.Images.Put(name, &catalogv1.Image{
			Meta: meta(name), SizeBytes: 30 * gib, Copies: []*argonv1.ImageCopy{{ServerId: "a", Ready: true}, {ServerId: "b", Ready: true}},
		})
	}
	b.grow("d", "e")
	b.settle()
	if len(b.moved) != 2 {
		t.Errorf("want one copy to leave each of a and b: %v", b.moved)
	}
	for i := range b.Images.Values() {
		if len(i.GetCopies()) != ImageCopies || slices.ContainsFunc(i.GetCopies(), (*argonv1.ImageCopy).GetMoving) {
			t.Errorf("%s has %v", i.GetMeta().GetName(), i.GetCopies())
		}
	}
}

// By default only replicas move. Machines move if their policy allows it or a rebalance is
// requested.
func TestBalancePolicies(t *testing.T) {
	machines := func(b *balanceCluster) (n int) {
		for id := range b.moved {
			if id[0] == 'm' {
				n++
			}
		}
		return n
	}
	for name, tt := range map[string]struct {
		balance            argonv1.Balance
		change             func(b *balanceCluster)
		machines, replicas bool
	}{
		"replicas": {machines: false, replicas: true},
		"off":      {balance: argonv1.Balance_BALANCE_OFF},
		"propose":  {balance: argonv1.Balance_BALANCE_PROPOSE},
		"one-time request": {
			balance: argonv1.Balance_BALANCE_PROPOSE, machines: true, replicas: true,
			change: func(b *balanceCluster) { b.Cluster.RebalanceRequested = timestamppb.New(b.now) },
		},
		"policy always": {machines: true, replicas: true, change: func(b *balanceCluster) {
			for m := range b.Machines.Values() {
				m.Spec.Rebalance = argonv1.RebalancePolicy_REBALANCE_POLICY_ALWAYS
			}
		}},
		"pinned": {balance: argonv1.Balance_BALANCE_AUTO, replicas: true, change: func(b *balanceCluster) {
			for m := range b.Machines.Values() {
				m.Spec.Rebalance = argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBalanceCluster(t, tt.balance)
			b.grow("d", "e")
			if tt.change != nil {
				tt.change(b)
			}
			b.settle()
			if n := machines(b); n > 0 != tt.machines || len(b.moved) > n != tt.replicas {
				t.Errorf("%d machines and %d replicas moved", n, len(b.moved)-n)
			}
			if b.Cluster.GetRebalanceRequested() != nil {
				t.Error("rebalance request was not cleared")
			}
		})
	}
}

// Rebalancing fills a new server no faster than the configured rate. The rebalance request stays
// active while the rate limit delays further moves.
func TestBalanceRateLimit(t *testing.T) {
	b := newBalanceCluster(t, argonv1.Balance_BALANCE_PROPOSE)
	b.Cluster.RebalanceRequested, b.Cluster.Settings.BalanceBytesPerSecond = timestamppb.New(b.now), 64<<20
	b.grow("d")
	got := func() uint64 { return b.Servers.Get("d").GetUsed().GetDiskBytes() }
	for b.Cluster.GetRebalanceRequested() != nil {
		b.settle()
		if passed := b.now.Sub(noon); got() > uint64(passed.Seconds())*64<<20+maxMovesPerServer*8*gib {
			t.Fatalf("new server holds %d GiB after %v", got()/gib, passed)
		}
	}
	if got() < 40*gib {
		t.Errorf("new server holds only %d GiB at the end", got()/gib)
	}
}

// While servers are added and removed at random, no action may leave a volume with fewer in-sync
// replicas than desired. The helper function named "carry" checks this for every action.
func TestBalanceKeepsReplicas(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		b := newBalanceCluster(r, argonv1.Balance_BALANCE_AUTO)
		for v := range b.Volumes.Values() {
			v.SizeBytes = rapid.Uint64Range(1, 7).Draw(r, "size") * gib
		}
		b.grow([]string{"d", "e", "f"}[:rapid.IntRange(1, 3).Draw(r, "added")]...)
		for s := range b.Servers.Values() {
			s.Zone = rapid.SampledFrom([]string{"", "x/1", "x/2", "y"}).Draw(r, "zone")
		}
		b.Cluster.Settings.BalanceLinkMoves = rapid.Uint32Max(2).Draw(r, "link")
		b.settle()
		id := rapid.SampledFrom([]string{"a", "d"}).Draw(r, "leaves")
		s := proto.CloneOf(b.Servers.Get(id))
		record.SetRole(s, record.RoleStore, false)
		b.Servers.Put(id, s)
		b.changed(catalog.KindServer, id)
		b.settle()
		for v := range b.VolumesOn(id) {
			r.Errorf("%s is left on %s", v.GetMeta().GetId(), id)
		}
	})
}

// A replica is being moved when a clone starts to read from it. The old replica can then no longer
// be removed. The controller must end the move, so that the replica does not stay marked as moving
// forever.
func TestMoveEndsForAClone(t *testing.T) {
	f := newFixture("a", "b", "c")
	v := f.volume("v", 2, "a:in", "b:in", "c:in")
	v.Replicas[0].Moving = true
	v.Snapshots = []*argonv1.Snapshot{{Id: 1, State: argonv1.SnapshotState_SNAPSHOT_STATE_READY, ReplicaIds: []uint32{1, 2, 3}}}
	clone := f.volume("clone", 1, "a:in")
	clone.Base, clone.Replicas[0].Based = &argonv1.Base{VolumeId: "v", SnapshotId: 1}, true
	for _, a := range f.plan(0) {
		for _, r := range a.Put {
			if next, ok := r.(*catalogv1.Volume); ok && next.GetMeta().GetId() == "v" {
				v = next
			}
		}
	}
	if v.GetReplicas()[0].GetMoving() || !slices.Equal(show(v), []string{"a:in", "b:in", "c:gone"}) {
		t.Errorf("unexpected replicas: %v", v.GetReplicas())
	}
}

// Rebalancing pauses while a failed server might still return or a volume might still be repaired.
// It resumes afterwards.
func TestBalanceWaitsForRecovery(t *testing.T) {
	for name, harm := range map[string]func(b *balanceCluster){
		"a lost server": func(b *balanceCluster) { b.dead("e") },
		"a replica that stays out of sync": func(b *balanceCluster) {
			b.volume("bad", 2, "a:in", "b:out").Replicas[1].Since = timestamppb.New(noon.Add(-50 * time.Minute))
		},
		"images that never arrive": func(b *balanceCluster) {
			for _, name := range []string{"stuck", "stuck too"} {
				b.Images.Put(name, &catalogv1.Image{Meta: meta(name), Copies: []*argonv1.ImageCopy{
					{ServerId: "a", Ready: true, Moving: true},
					{ServerId: "b", Ready: true},
					{ServerId: "e", Since: timestamppb.New(noon.Add(-50 * time.Minute))},
				}})
			}
		},
		"stalled moves": func(b *balanceCluster) {
			for _, name := range []string{"stuck", "stuck too"} {
				v := b.volume(name, 2, "a:in", "b:in", "e:out")
				v.Replicas[0].Moving, v.Replicas[2].Since = true, timestamppb.New(noon.Add(-50*time.Minute))
			}
		},
	} {
		b := newBalanceCluster(t, argonv1.Balance_BALANCE_AUTO)
		b.grow("d", "e")
		harm(b)
		b.seen = b.watched(noon)
		if b.settle(); len(b.moved) > 0 {
			t.Errorf("despite %s, moved %v", name, b.moved)
		}
		b.now = b.now.Add(max(10*time.Minute, record.DefaultReplicaGrace))
		if b.settle(); len(b.moved) == 0 {
			t.Errorf("rebalancing is blocked forever by %s", name)
		}
	}
}
