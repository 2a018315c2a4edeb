package controller

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

const (
	isRunning = argonv1.MachineState_MACHINE_STATE_RUNNING
	isStopped = argonv1.MachineState_MACHINE_STATE_STOPPED
	isPending = argonv1.MachineState_MACHINE_STATE_PENDING
	wantsRun  = argonv1.DesiredState_DESIRED_STATE_RUNNING
)

func (f fixture) drain(server string, d *argonv1.Drain) fixture {
	f.Servers.Get(server).Drain = d
	return f
}

// moves summarizes the machine assignments and events of a plan.
func moves(actions []Action) []string {
	var out []string
	for _, a := range actions {
		for _, rec := range a.Put {
			if m, ok := rec.(*catalogv1.Machine); ok {
				said := fmt.Sprintf("%s on %s, epoch %d, move epoch %d", m.GetMeta().GetName(), m.GetAssignment().GetServerId(), m.GetAssignment().GetEpoch(), m.GetAssignment().GetMove().GetEpoch())
				if mig := m.GetAssignment().GetMigration(); mig != nil {
					said = fmt.Sprintf("%s on %s, epoch %d, migrating to %s at epoch %d", m.GetMeta().GetName(), m.GetAssignment().GetServerId(), m.GetAssignment().GetEpoch(), mig.GetToServerId(), mig.GetEpoch())
				}
				out = append(out, said)
			}
		}
		for _, e := range a.Events {
			out = append(out, e.GetReason())
		}
	}
	return out
}

func TestDrainMovesMachines(t *testing.T) {
	leaving := func(m *catalogv1.Machine) *catalogv1.Machine {
		m.Assignment.Move = &catalogv1.Move{FromServerId: "a", Epoch: 3}
		return m
	}
	// The helper function "sent" gives a machine a pending migration to server b. The helper
	// function "failed" gives a machine a failed migration.
	sent := func(m *catalogv1.Machine) *catalogv1.Machine {
		workload.RequestMigration(m.Assignment, "i", "b", noon, time.Minute)
		return m
	}
	failed := func(m *catalogv1.Machine) *argonv1.MigrationReport {
		m.Assignment.LastEpoch = 4
		m.Assignment.LastMigration = &argonv1.MigrationReport{FromServerId: "a", ToServerId: "b", Ended: timestamppb.New(noon), Failure: "broken"}
		return m.GetAssignment().GetLastMigration()
	}
	for name, c := range map[string]struct {
		cluster func(f fixture)
		want    []string
	}{
		"first two machines migrate": {
			func(f fixture) {
				for _, n := range []string{"m1", "m2", "m3"} {
					f.machine(n, "a", wantsRun, isRunning)
				}
			},
			[]string{"m1 on a, epoch 3, migrating to b at epoch 4", "machine-moving", "m2 on a, epoch 3, migrating to b at epoch 4", "machine-moving"},
		},
		"configured parallelism": {
			func(f fixture) {
				f.Servers.Get("a").Drain.Parallel = 1
				f.machine("m1", "a", wantsRun, isRunning)
				f.machine("m2", "a", wantsRun, isRunning)
			},
			[]string{"m1 on a, epoch 3, migrating to b at epoch 4", "machine-moving"},
		},
		"waits for a migration in progress": {
			func(f fixture) {
				f.Servers.Get("a").Drain.Parallel = 1
				sent(f.machine("m1", "a", wantsRun, isRunning))
				f.machine("m2", "a", wantsRun, isRunning)
			},
			nil,
		},
		"pending machine is stopped": {
			func(f fixture) { f.machine("m", "a", wantsRun, isPending) },
			[]string{"m on a, epoch 3, move epoch 3", "machine-moving"},
		},
		"NVMe machine is stopped": {
			func(f fixture) {
				f.machine("m", "a", wantsRun, isRunning).Spec.Model = &argonv1.Model{DiskBus: argonv1.DiskBus_DISK_BUS_NVME}
			},
			[]string{"m on a, epoch 3, move epoch 3", "machine-moving"},
		},
		"machine is stopped after a failed migration": {
			func(f fixture) { failed(f.machine("m", "a", wantsRun, isRunning)) },
			[]string{"m on a, epoch 3, move epoch 3", "machine-moving"},
		},
		"failure before the drain is ignored": {
			func(f fixture) {
				f.Servers.Get("a").Drain.Since = timestamppb.New(noon.Add(time.Second))
				failed(f.machine("m", "a", wantsRun, isRunning))
			},
			[]string{"m on a, epoch 3, migrating to b at epoch 5", "machine-moving"},
		},
		"failure of the target server is ignored": {
			func(f fixture) { failed(f.machine("m", "a", wantsRun, isRunning)).ToServerId = "c" },
			[]string{"m on a, epoch 3, migrating to b at epoch 5", "machine-moving"},
		},
		"migration is retried if a lease began during the attempt": {
			func(f fixture) {
				failed(f.machine("m", "a", wantsRun, isRunning)).Since = timestamppb.New(noon.Add(-25 * time.Hour))
			},
			[]string{"m on a, epoch 3, migrating to b at epoch 5", "machine-moving"},
		},
		"machine stays after a cancelled migration": {
			func(f fixture) { failed(f.machine("m", "a", wantsRun, isRunning)).Cancelled = true },
			[]string{"machine-not-moved"},
		},
		"KVM machine is stopped if only emulation is available": {
			func(f fixture) {
				f.machine("m", "a", wantsRun, isRunning).Status.Acceleration = argonv1.Acceleration_ACCELERATION_KVM
			},
			[]string{"m on a, epoch 3, move epoch 3", "machine-moving"},
		},
		"waits for a checkpoint in progress": {
			func(f fixture) {
				f.machine("m", "a", wantsRun, isRunning)
				f.Checkpoints.Put("c", &catalogv1.Checkpoint{
					Meta: meta("c"), MachineId: "m", ServerId: "a", Epoch: 3, State: cpTaking, Taken: timestamppb.New(noon),
				})
			},
			nil,
		},
		"next machine waits for the previous one to arrive": {
			func(f fixture) {
				f.Servers.Get("a").Drain.Parallel = 1
				m := leaving(f.machine("m1", "b", wantsRun, isPending))
				m.Assignment.Epoch, m.Status.Epoch = 4, 4
				f.machine("m2", "a", wantsRun, isRunning)
			},
			nil,
		},
		"stopped machine is placed": {
			func(f fixture) { leaving(f.machine("m", "a", wantsRun, isStopped)) },
			[]string{"m on b, epoch 4, move epoch 3", "machine-placed"},
		},
		"waits for the machine to stop": {
			func(f fixture) { leaving(f.machine("m", "a", wantsRun, isRunning)) }, nil,
		},
		"move is cleared on arrival": {
			func(f fixture) {
				m := leaving(f.machine("m", "b", wantsRun, isRunning))
				m.Assignment.Epoch, m.Status.Epoch = 4, 4
			},
			[]string{"m on b, epoch 4, move epoch 0", "machine-moved"},
		},
		"move is cleared if the machine fails to start": {
			func(f fixture) {
				m := leaving(f.machine("m", "b", wantsRun, argonv1.MachineState_MACHINE_STATE_FAILED))
				m.Assignment.Epoch, m.Status.Epoch = 4, 4
			},
			[]string{"m on b, epoch 4, move epoch 0", "machine-moved"},
		},
		"machine that fits nowhere else stays": {
			func(f fixture) {
				f.machine("m", "a", wantsRun, isRunning).Spec.MemoryBytes = 19 * gib / 2
				f.machine("n", "b", wantsRun, isRunning).Spec.MemoryBytes = 10 * gib
			},
			[]string{"machine-not-moved"},
		},
		"stopped machine that no longer fits elsewhere restarts": {
			func(f fixture) { leaving(f.machine("m", "a", wantsRun, isStopped)); f.dead("b") },
			[]string{"m on a, epoch 3, move epoch 0", "machine-not-moved", "server-lost"},
		},
		"capacity is reserved for moving machines": {
			func(f fixture) {
				leaving(f.machine("m", "a", wantsRun, isRunning)).Spec.MemoryBytes = 9 * gib
				f.machine("n", "a", wantsRun, isRunning).Spec.MemoryBytes = 9 * gib
			},
			[]string{"machine-not-moved"},
		},
		"machine stopped by the user is unassigned": {
			func(f fixture) { leaving(f.machine("m", "a", argonv1.DesiredState_DESIRED_STATE_STOPPED, isStopped)) },
			[]string{"m on , epoch 3, move epoch 0"},
		},
		"machines on other servers stay": {
			func(f fixture) { f.machine("m", "b", wantsRun, isRunning) }, nil,
		},
		"source server is lost during the move": {
			func(f fixture) { leaving(f.machine("m", "a", wantsRun, isRunning)); f.dead("a") },
			[]string{"server-lost", "m on b, epoch 4, move epoch 3", "machine-lost", "machine-placed"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture("a", "b").drain("a", &argonv1.Drain{})
			c.cluster(f)
			got := moves(f.plan(0))
			slices.Sort(got)
			slices.Sort(c.want)
			if !slices.Equal(got, c.want) {
				t.Errorf("planned\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(c.want, "\n"))
			}
		})
	}
}

func TestEvacuationMovesReplicas(t *testing.T) {
	heldBy := func(server string) func(fixture, *catalogv1.Volume) {
		return func(_ fixture, v *catalogv1.Volume) {
			v.Attachment, v.Clean = &argonv1.Attachment{ServerId: server}, false
		}
	}
	lost := func(server string) func(fixture, *catalogv1.Volume) {
		return func(f fixture, v *catalogv1.Volume) { heldBy("b")(f, v); f.dead(server) }
	}
	for name, c := range map[string]struct {
		replicas []string
		change   func(fixture, *catalogv1.Volume)
		evacuate bool
		want     []string
	}{
		"replacement is created first":                      {[]string{"a:in", "b:in"}, nil, true, []string{"a:in", "b:in", "c:new"}},
		"old replica stays during resync":                   {[]string{"a:in", "b:in", "c:out"}, nil, true, nil},
		"old replica is removed after resync":               {[]string{"a:in", "b:in", "c:in"}, nil, true, []string{"a:gone", "b:in", "c:in"}},
		"attached: replacement is created first":            {[]string{"a:in", "b:in"}, heldBy("b"), true, []string{"a:in", "b:in", "c:new"}},
		"attached: old replica stays during resync":         {[]string{"a:in", "b:in", "c:out"}, heldBy("b"), true, nil},
		"attached: old replica retires after resync":        {[]string{"a:in", "b:in", "c:in"}, heldBy("b"), true, []string{"a:leaves", "b:in", "c:in"}},
		"attached on the evacuated server: replica retires": {[]string{"a:in", "b:in", "c:in"}, heldBy("a"), true, []string{"a:leaves", "b:in", "c:in"}},
		"attached: waits for the retirement":                {[]string{"a:leaves", "b:in", "c:in"}, heldBy("b"), true, nil},
		"attached: retired replica is removed":              {[]string{"a:left", "b:in", "c:in"}, heldBy("b"), true, []string{"a:gone", "b:in", "c:in"}},
		"attached: retirement is cancelled":                 {[]string{"a:leaves", "b:in", "c:out"}, heldBy("b"), true, []string{"a:in", "b:in", "c:out"}},
		"attached: another replica is lost":                 {[]string{"a:in", "b:in", "c:in"}, lost("c"), true, nil},
		"attached: primary is lost":                         {[]string{"a:in", "b:in", "c:in"}, lost("b"), true, nil},
		"attached: out-of-sync replica is removed":          {[]string{"a:out", "b:in", "c:in"}, heldBy("b"), true, []string{"a:gone", "b:in", "c:in"}},
		"evacuation not requested":                          {[]string{"a:in", "b:in"}, nil, false, nil},
		"last in-sync replica stays":                        {[]string{"a:in", "b:out", "c:out"}, nil, true, nil},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture("a", "b", "c").drain("a", &argonv1.Drain{Evacuate: c.evacuate})
			v := f.volume("v", 2, c.replicas...)
			if c.change != nil {
				c.change(f, v)
			}
			var got []string
			for _, a := range f.plan(0) {
				for _, rec := range a.Put {
					got = show(rec.(*catalogv1.Volume))
				}
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("replicas = %v, want %v", got, c.want)
			}
		})
	}
}

// Replicas on a failed disk are replaced immediately, and no new replicas are placed on that disk.
func TestBadDisk(t *testing.T) {
	for name, c := range map[string]struct {
		bad      []string
		replicas []string
		want     []string
	}{
		"replacement is created first":        {[]string{"a"}, []string{"a:in", "b:in"}, []string{"a:in", "b:in", "c:new"}},
		"out-of-sync replica":                 {[]string{"a"}, []string{"a:out", "b:in"}, []string{"a:out", "b:in", "c:new"}},
		"replica being created":               {[]string{"a"}, []string{"a:new", "b:in"}, []string{"a:new", "b:in", "c:new"}},
		"old replica stays during resync":     {[]string{"a"}, []string{"a:in", "b:in", "c:out"}, nil},
		"old replica is removed after resync": {[]string{"a"}, []string{"a:in", "b:in", "c:in"}, []string{"a:gone", "b:in", "c:in"}},
		"last in-sync replica stays":          {[]string{"a"}, []string{"a:in", "b:out", "c:out"}, nil},
		"only one replica on a healthy disk":  {[]string{"a", "b"}, []string{"a:in", "b:in", "c:in"}, nil},
		"no placement on a failed disk":       {[]string{"c"}, []string{"a:in"}, []string{"a:in", "b:new"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture("a", "b", "c")
			for _, id := range c.bad {
				f.Servers.Get(id).Disks = []*argonv1.Disk{{Path: "/volumes", Problem: "I/O error"}}
			}
			f.volume("v", 2, c.replicas...)
			var got []string
			for _, a := range f.plan(0) {
				for _, rec := range a.Put {
					got = show(rec.(*catalogv1.Volume))
				}
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("replicas = %v, want %v", got, c.want)
			}
		})
	}
}

// The copy of an image on an evacuated server is removed once another server has the image.
func TestEvacuationMovesImages(t *testing.T) {
	f := newFixture("a", "b", "c").drain("a", &argonv1.Drain{Evacuate: true})
	f.Images.Put("i", &catalogv1.Image{Meta: meta("i"), Copies: []*argonv1.ImageCopy{{ServerId: "a", Ready: true}}})
	next := only[*catalogv1.Image](t, f.plan(0))
	if len(next.GetCopies()) != 3 || next.GetCopies()[0].GetServerId() != "a" {
		t.Fatalf("unexpected image copies: %v", next.GetCopies())
	}
	next.Copies[1].Ready = true
	f.Images.Put("i", next)
	next = only[*catalogv1.Image](t, f.plan(0))
	if len(next.GetCopies()) != 2 || next.GetCopies()[0].GetServerId() == "a" {
		t.Errorf("unexpected image copies: %v", next.GetCopies())
	}
}

// TestDrainEnds checks that a drain terminates in any cluster. At the end, each machine must have
// moved, unless it fits nowhere else and still runs on its original server. Throughout the drain,
// concurrent moves must stay within the limit, every volume must keep its desired number of in-sync
// replicas, and each machine may run only on its assigned server.
func TestDrainEnds(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		servers := []string{"a", "b", "c", "d"}[:rapid.IntRange(2, 4).Draw(t, "servers")]
		limit := rapid.Uint32Range(0, 3).Draw(t, "parallel")
		f := newFixture(servers...)
		for i := range rapid.IntRange(0, 6).Draw(t, "machines") {
			m := f.machine(fmt.Sprintf("m%d", i), rapid.SampledFrom(servers).Draw(t, "server"), wantsRun, isRunning)
			m.Spec.MemoryBytes = rapid.Uint64Range(1, 8).Draw(t, "memory") * gib / 2
		}
		for i := range rapid.IntRange(0, 4).Draw(t, "volumes") {
			on := rapid.Permutation(servers).Draw(t, "replicas")[:rapid.IntRange(1, 2).Draw(t, "count")]
			var replicas []string
			for _, s := range on {
				replicas = append(replicas, s+":in")
			}
			v := f.volume(fmt.Sprintf("v%d", i), uint32(len(on)), replicas...)
			if primary := rapid.SampledFrom(append(servers, "")).Draw(t, "holder"); primary != "" {
				v.Attachment, v.Clean = &argonv1.Attachment{ServerId: primary}, false
			}
		}
		evacuate := rapid.Bool().Draw(t, "evacuate")
		f.drain("a", &argonv1.Drain{Evacuate: evacuate, Parallel: limit})
		for round := 0; ; round++ {
			if round == 200 {
				t.Fatalf("drain does not terminate: %v", moves(f.plan(0)))
			}
			changed := false
			for _, a := range f.plan(0) {
				changed = changed || !a.EventOnly
				apply(t, f, a)
			}
			moving := 0
			for m := range f.Machines.Values() {
				if m.GetAssignment().GetMove() != nil || m.GetAssignment().GetMigration() != nil {
					moving++
				}
			}
			if most := max(int(limit), 1); moving > most && (limit != 0 || moving > record.DefaultParallel) {
				t.Fatalf("%d concurrent moves, limit is %d", moving, limit)
			}
			if acted := stepAgents(t, f); !acted && !changed {
				break
			}
		}
		for name, m := range f.Machines.All() {
			if m.GetStatus().GetState() != isRunning || m.GetAssignment().GetMove() != nil || m.GetAssignment().GetMigration() != nil {
				t.Errorf("machine %s has unexpected final state %v", name, m)
			}
			if to, err := workload.Place(placement.NewLedger(f.State), m); m.GetAssignment().GetServerId() == "a" && err == nil {
				t.Errorf("machine %s is left behind although it fits on %s", name, to)
			}
		}
		for name, v := range f.Volumes.All() {
			if n := countInSync(v); n != int(v.GetDesiredReplicas()) {
				t.Errorf("volume %s ends with %d replicas in sync: %v", name, n, show(v))
			}
			if evacuate && len(servers) > int(v.GetDesiredReplicas()) && slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return r.GetServerId() == "a" }) {
				t.Errorf("volume %s is left behind: %v", name, show(v))
			}
		}
	})
}

// apply applies an action's changes as the catalog would.
func apply(t *rapid.T, f fixture, a Action) {
	for _, rec := range a.Put {
		switch r := rec.(type) {
		case *catalogv1.Machine:
			f.Machines.Put(r.GetMeta().GetId(), r)
		case *catalogv1.Volume:
			before, after := countInSync(f.Volumes.Get(r.GetMeta().GetId())), countInSync(r)
			if after < before && after < int(r.GetDesiredReplicas()) {
				t.Fatalf("volume %s goes from %d replicas in sync to %d", r.GetMeta().GetName(), before, after)
			}
			f.Volumes.Put(r.GetMeta().GetId(), r)
		}
	}
}

func countInSync(v *catalogv1.Volume) int {
	n := 0
	for _, r := range v.GetReplicas() {
		if r.GetState() == inSync {
			n++
		}
	}
	return n
}

// migrated completes a machine's migration as its agent would.
func migrated(m *catalogv1.Machine, succeeded bool) {
	mig := m.GetAssignment().GetMigration()
	m.Assignment.Migration, m.Assignment.LastMigration = nil, &argonv1.MigrationReport{FromServerId: m.GetAssignment().GetServerId(), ToServerId: mig.GetToServerId(), Ended: timestamppb.New(noon)}
	if !succeeded {
		m.Assignment.LastMigration.Failure = "broken"
		return
	}
	m.Assignment.ServerId, m.Assignment.Epoch = mig.GetToServerId(), mig.GetEpoch()
	m.Status.ServerId, m.Status.Epoch = m.GetAssignment().GetServerId(), m.GetAssignment().GetEpoch()
}

// stepAgents advances the simulated agents and primaries by one step each and reports whether
// anything changed.
func stepAgents(t *rapid.T, f fixture) bool {
	acted := false
	for id, old := range maps.Collect(f.Machines.All()) {
		m := proto.CloneOf(old)
		if m.GetAssignment().GetMigration() != nil {
			migrated(m, rapid.Bool().Draw(t, "arrives"))
			f.Machines.Put(id, m)
			acted = true
			continue
		}
		leaves := m.GetAssignment().GetMove() != nil && m.GetAssignment().GetMove().GetEpoch() == m.GetAssignment().GetEpoch()
		want := isRunning
		if leaves {
			want = isStopped
		}
		if m.GetStatus().GetState() == isRunning && m.GetStatus().GetServerId() != m.GetAssignment().GetServerId() {
			t.Fatalf("machine %s runs on %s and was placed on %s", id, m.GetStatus().GetServerId(), m.GetAssignment().GetServerId())
		}
		if m.GetStatus().GetState() != want {
			m.Status = &catalogv1.MachineStatus{State: want, ServerId: m.GetAssignment().GetServerId(), Epoch: m.GetAssignment().GetEpoch()}
			f.Machines.Put(id, m)
			acted = true
		}
	}
	for id, old := range maps.Collect(f.Volumes.All()) {
		v := proto.CloneOf(old)
		v.Replicas = slices.DeleteFunc(v.Replicas, func(r *argonv1.Replica) bool { return r.GetState() == removing })
		for _, r := range v.GetReplicas() {
			switch {
			case r.GetRetiring() && r.GetState() == inSync && countInSync(v) > int(v.GetDesiredReplicas()):
				r.State = outOfSync
			case r.GetState() == creating || r.GetState() == outOfSync && !r.GetRetiring():
				r.State = inSync
			}
		}
		if !proto.Equal(old, v) {
			f.Volumes.Put(id, v)
			acted = true
		}
	}
	return acted
}
