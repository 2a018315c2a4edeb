package controller

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

const stay = argonv1.FailoverPolicy_FAILOVER_POLICY_STAY

// attachedDisk adds a volume that is attached on server a for machine m.
func (f fixture) attachedDisk(name string, replicas ...string) string {
	f.volume(name, uint32(len(replicas)), replicas...).Attachment = &argonv1.Attachment{ServerId: "a", MachineId: "m"}
	return name
}

// step plans once, applies the actions, and returns machine m and the reasons of the events.
func (f fixture) step() (*catalogv1.Machine, []string) { return f.stepAfter(leaseTime(f.State)) }

// stepAfter is like step, for servers that were lost the given time ago.
func (f fixture) stepAfter(lost time.Duration) (*catalogv1.Machine, []string) {
	actions := f.plan(lost)
	for _, a := range actions {
		f.carry(a)
	}
	return f.Machines.Get("m"), reasons(actions)
}

// TestHold checks which machines remain assigned to the lost server a, for each desired state.
func TestHold(t *testing.T) {
	all := []argonv1.DesiredState{run, stop, remove}
	for _, tt := range []struct {
		name   string
		change func(fixture, *catalogv1.Machine)
		held   []argonv1.DesiredState
		reason string
	}{
		{"fenced", func(fixture, *catalogv1.Machine) {}, nil, ""},
		{"policy stay", func(_ fixture, m *catalogv1.Machine) { m.Spec.OnFailure = stay }, all, "failover policy is stay"},
		{"unfenced assignment", func(_ fixture, m *catalogv1.Machine) { m.Assignment.Unfenced = true }, all, "fencing was suspended"},
		{"unfenced server", func(f fixture, _ *catalogv1.Machine) { f.Servers.Get("a").Unfenced = true }, all, "fencing was suspended"},
		{"paused", func(f fixture, _ *catalogv1.Machine) {
			f.Cluster = &argonv1.Cluster{HaPaused: timestamppb.New(noon)}
		}, all[:1], "high availability is paused"},
		{"removed server", func(f fixture, m *catalogv1.Machine) {
			m.Spec.OnFailure, m.Assignment.Unfenced = stay, true
			f.Servers.Delete("a")
		}, nil, ""},
		{"no live in-sync replica", func(f fixture, m *catalogv1.Machine) {
			m.Spec.VolumeIds = []string{f.attachedDisk("v", "a:in", "b:out")}
		}, all, "volume v is in sync only on a"},
		{"a live in-sync replica", func(f fixture, m *catalogv1.Machine) {
			m.Spec.VolumeIds = []string{f.attachedDisk("v", "a:in", "b:in")}
		}, nil, ""},
		{"disk swapped in the spec", func(f fixture, m *catalogv1.Machine) {
			m.Assignment.ActiveHardware = &argonv1.Hardware{Disks: []*argonv1.Device{{Id: f.attachedDisk("v", "a:in")}}}
			m.Spec.VolumeIds = []string{f.volume("new", 1, "b:in").GetMeta().GetId()}
		}, all, "replicas are all unreachable"},
	} {
		for _, desired := range all {
			t.Run(tt.name+"/"+record.FormatEnum(desired), func(t *testing.T) {
				f := newFixture("a", "b").dead("a")
				tt.change(f, f.machine("m", "a", desired, running))
				m, events := f.step()
				if !slices.Contains(tt.held, desired) {
					if a := m.GetAssignment(); a.GetServerId() == "a" || a.GetUnfenced() {
						t.Errorf("machine was not released: %v", m)
					}
					return
				}
				if a, s := m.GetAssignment(), m.GetStatus(); a.GetServerId() != "a" || a.GetEpoch() != 3 || s.GetState() != pending || !strings.Contains(s.GetReason(), tt.reason) {
					t.Errorf("machine is not waiting for %q: %v", tt.reason, m)
				}
				if _, again := f.step(); !slices.Contains(events, "machine-lost") || len(again) > 0 {
					t.Errorf("events %v, then %v; want machine-lost once", events, again)
				}
			})
		}
	}
}

// Server a loses its lease at second 0. Server b has the only other replica unless the row adds c.
func TestFailoverWaitsForReplicasInTheSamePartition(t *testing.T) {
	const never = -1
	for _, tt := range []struct {
		name     string
		replicas []string
		// b is late before second lateUntil, and has no lease from then until second returns.
		lateUntil, returns int
		// aReturns is the second at which a has a lease again.
		aReturns, failsOverAt int
	}{
		{"replica is healthy", nil, 0, 0, never, 0},
		{"replica renews late", nil, 2, 2, never, 2},
		{"replica is always late", nil, 100, 100, never, 6},
		{"another replica is healthy", []string{"c:in"}, 1, 20, never, 0},
		{"another replica is out of sync", []string{"c:out"}, 2, 2, never, 2},
		{"both return, the replica first", nil, 1, 20, 22, never},
		{"only the replica returns", nil, 1, 20, never, 26},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture("a", "b", "c")
			f.machine("m", "a", run, running).Spec.VolumeIds = []string{f.attachedDisk("v", append([]string{"a:in", "b:in"}, tt.replicas...)...)}
			seen, got := f.watched(noon.Add(-time.Second)), never
			f.dead("a")
			for second := 0; second < 60 && got == never; second++ {
				var sig signals
				switch {
				case second < tt.lateUntil:
					sig.late = []string{"b"}
				case second < tt.returns:
					f.dead("b")
				case second == tt.aReturns:
					f.alive("a")
				default:
					f.alive("b")
				}
				now := noon.Add(time.Duration(second) * time.Second)
				seen = seen.observe(f.State, now, sig)
				for _, a := range Plan(f.Relink(), now, seen, map[string]bool{}) {
					f.carry(a)
				}
				if f.Machines.Get("m").GetAssignment().GetServerId() != "a" {
					got = second
				}
			}
			if got != tt.failsOverAt {
				t.Errorf("failed over at second %d, want %d", got, tt.failsOverAt)
			}
		})
	}
}

// Servers a and b are partitioned together, and the controller does not know that b is late.
func TestHoldOutlastsReassignment(t *testing.T) {
	for name, end := range map[string]func(fixture){
		"former server returns":    func(f fixture) { f.alive("a") },
		"former server is removed": func(f fixture) { f.Servers.Delete("a") },
		"replica returns":          func(f fixture) { f.alive("b") },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture("a", "b", "c").dead("a")
			f.Servers.Get("b").Capacity.MemoryBytes = 0
			f.machine("m", "a", run, running).Spec.VolumeIds = []string{f.attachedDisk("v", "a:in", "b:in")}
			m, _ := f.stepAfter(time.Millisecond)
			if a := m.GetAssignment(); a.GetServerId() != "c" || a.GetFormerServerId() != "a" {
				t.Fatalf("assignment = %v, want an immediate failover from a to c", a)
			}
			f.dead("b").Volumes.Get("v").Attachment.ServerId = "c"
			m.Run.Desired, m.Status.State = remove, argonv1.MachineState_MACHINE_STATE_STOPPED
			if m, _ = f.stepAfter(time.Minute); m == nil {
				t.Fatal("machine was removed while it may be running on a")
			}
			end(f)
			if m, _ = f.stepAfter(time.Minute); m != nil {
				t.Errorf("machine was not removed: %v", m)
			}
		})
	}
}

// A step that takes no volume over waits until the last promise has expired.
func TestStepsWithoutTakeoverWaitForPromises(t *testing.T) {
	for name, change := range map[string]func(fixture, *catalogv1.Machine){
		"stop":   func(_ fixture, m *catalogv1.Machine) { m.Run.Desired = stop },
		"remove": func(_ fixture, m *catalogv1.Machine) { m.Run.Desired = remove },
		"other volumes": func(f fixture, m *catalogv1.Machine) {
			m.Spec.VolumeIds = []string{f.volume("new", 1, "b:in").GetMeta().GetId()}
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture("a", "b").dead("a")
			m := f.machine("m", "a", run, running)
			m.Spec.VolumeIds = []string{f.attachedDisk("v", "a:in", "b:in")}
			m.Assignment.ActiveHardware = &argonv1.Hardware{Disks: []*argonv1.Device{{Id: "v"}}}
			change(f, m)
			if m, _ = f.stepAfter(leaseTime(f.State) - time.Millisecond); m.GetAssignment().GetServerId() != "a" {
				t.Fatalf("machine was released early: %v", m)
			}
			if m, _ = f.step(); m.GetAssignment().GetServerId() == "a" {
				t.Errorf("machine was not released: %v", m)
			}
		})
	}
}

// A held machine may still be running, so it reverts to its checkpoint only after its release.
func TestReleasedMachineAppliesItsFailoverPolicy(t *testing.T) {
	f := newFixture("a", "b").dead("a")
	f.Servers.Get("a").Unfenced, f.Cluster = true, &argonv1.Cluster{HaPaused: timestamppb.New(noon)}
	f.machine("m", "a", run, running).Spec.OnFailure = argonv1.FailoverPolicy_FAILOVER_POLICY_RESUME
	f.checkpoint("c", cpReady, time.Minute)
	m, _ := f.step()
	if m.GetRun().GetResume() != nil {
		t.Fatalf("held machine resumes from %v", m.GetRun().GetResume())
	}
	record.Release(m, "server a is powered off", noon)
	if m, _ = f.step(); m.GetAssignment().GetServerId() != "b" || m.GetRun().GetResume().GetCheckpointId() != "c" {
		t.Errorf("released machine = %v, want it on b and resuming from c", m)
	}
}

func TestHeldInstanceIsNotReplaced(t *testing.T) {
	app := webApp()
	app.Spec.Instances, app.Spec.Template.OnFailure = new(uint32(1)), stay
	r := newAppCluster(t, app, "a", "b")
	r.settle()
	before := slices.Collect(r.InstancesOf(app.GetMeta().GetId()))[0]
	r.dead(before.GetAssignment().GetServerId())
	r.Apps.Put("g", updated(app, "two"))
	r.settle()
	after := r.Machines.Get(before.GetMeta().GetId())
	if after.GetInstanceOf().GetRevision() != before.GetInstanceOf().GetRevision() || after.GetAssignment().GetEpoch() != before.GetAssignment().GetEpoch() {
		t.Errorf("instance was replaced: %v", after)
	}
	if problem := r.Apps.Get(app.GetMeta().GetId()).GetProblem(); !strings.Contains(problem, "may still be running") {
		t.Errorf("problem = %q", problem)
	}
}

func TestInstancesAreConcurrentUnlessSingleton(t *testing.T) {
	app := webApp()
	app.Spec.Instances, app.Spec.Singleton = new(uint32(1)), true
	r := newAppCluster(t, app, "a")
	for _, singleton := range []bool{true, false} {
		r.set(func(app *catalogv1.App) { app.Spec.Singleton, app.Revision = singleton, app.GetRevision()+1 })
		r.settle()
		if m := slices.Collect(r.InstancesOf(app.GetMeta().GetId()))[0]; m.GetInstanceOf().GetConcurrent() == singleton {
			t.Errorf("singleton = %v, but the instance is %v", singleton, m.GetInstanceOf())
		}
	}
}

// The loss of a replica's server can put the instance on hold, although neither its record nor its server changes.
func TestInstanceBoundToALostServerIsPlannedAgain(t *testing.T) {
	app := webApp()
	app.Spec = specWith(t, `everywhere: true volumes {name: "data-{instance}" path: "/data" size_bytes: 1048576}`)
	r := newAppCluster(t, app, "a", "b", "c")
	r.settle()
	m := catalog.Named(&r.Machines, "web-1")
	r.Leases.Delete(m.GetInstanceOf().GetServerId())
	r.advance(time.Minute)

	p := NewPlanner()
	p.Plan(r.State, catalog.Changes{All: true}, r.now, r.seen)
	if _, waits := p.queue.waiting[catalog.Ref{Kind: catalog.KindMachine, ID: m.GetMeta().GetId()}]; !waits {
		t.Errorf("the instance is not queued: %v", r.Machines.Get(m.GetMeta().GetId()).GetStatus())
	}
}
