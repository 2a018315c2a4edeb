package controller

import (
	"fmt"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

const (
	creating   = argonv1.ReplicaState_REPLICA_STATE_CREATING
	removing   = argonv1.ReplicaState_REPLICA_STATE_REMOVING
	inSync     = argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
	outOfSync  = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
	forSuspend = argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const gib = 1 << 30

// noon is the simulated time at which every test runs the planner. The cluster is one day old by
// then.
var noon = time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)

// fixture is the catalog state of a cluster that a test builds. Each object's name is also its ID.
type fixture struct{ *catalog.State }

func newFixture(servers ...string) fixture {
	f := fixture{catalog.NewState()}
	for _, s := range servers {
		f.Servers.Put(s, &argonv1.Server{
			Meta: meta(s), Roles: record.AllRoles(), Capabilities: []argonv1.Capability{record.CapContainers},
			Capacity: &argonv1.Resources{Cpus: 10, MemoryBytes: 20 * gib, DiskBytes: 100 * gib},
		})
		f.alive(s)
	}
	return f
}

func meta(name string) *argonv1.Meta {
	return &argonv1.Meta{Id: name, Name: name, Revision: 7, Created: timestamppb.New(noon.Add(-24 * time.Hour))}
}

func (f fixture) alive(s string) {
	f.Leases.Put(s, &argonv1.Lease{ServerId: s})
}

func (f fixture) dead(servers ...string) fixture {
	for _, s := range servers {
		f.Leases.Delete(s)
	}
	return f
}

func (f fixture) machine(name, server string, wanted argonv1.DesiredState, state argonv1.MachineState) *catalogv1.Machine {
	m := &catalogv1.Machine{
		Meta: meta(name), Assignment: &catalogv1.Assignment{ServerId: server, Epoch: 3}, Run: &catalogv1.MachineRun{Desired: wanted}, Spec: &argonv1.MachineSpec{Cpus: 1, MemoryBytes: gib},
		Status: &catalogv1.MachineStatus{
			State: state, ServerId: server, Epoch: 3, Starts: 2, Since: timestamppb.New(noon.Add(-time.Minute)),
		},
	}
	f.Machines.Put(name, m)
	return m
}

// volume adds a detached volume. Replicas are given as "server:state" and get IDs starting at 1.
func (f fixture) volume(name string, wanted uint32, replicas ...string) *catalogv1.Volume {
	v := &catalogv1.Volume{
		Meta: meta(name), SizeBytes: gib, DesiredReplicas: wanted, Epoch: 4, Clean: true,
		NextReplicaId: uint32(len(replicas) + 1),
	}
	states := map[string]argonv1.ReplicaState{
		"new": creating, "in": inSync, "leaves": inSync, "out": outOfSync, "left": outOfSync, "gone": removing,
	}
	for i, r := range replicas {
		var server, state string
		for j := range r {
			if r[j] == ':' {
				server, state = r[:j], r[j+1:]
			}
		}
		v.Replicas = append(v.Replicas, &argonv1.Replica{
			Id: uint32(i + 1), ServerId: server, State: states[state], Retiring: state == "leaves" || state == "left",
			Since: timestamppb.New(noon.Add(-time.Minute)),
		})
	}
	f.Volumes.Put(name, v)
	return v
}

// basedOn adds a never-attached volume that is based on an image.
func (f fixture) basedOn(image string, replicas ...string) fixture {
	v := f.volume("based", uint32(len(replicas)), replicas...)
	v.Epoch, v.Base = 0, &argonv1.Base{ImageId: image}
	return f
}

// plan runs the planner at the simulated time noon. The "absent" argument is how long ago the
// failed servers were declared lost. If it is positive, the planner assumes that their loss has
// already been reported.
func (f fixture) plan(absent time.Duration) []Action {
	seen := f.watched(noon.Add(-absent)).Observe(f.State, noon)
	told := map[string]bool{}
	for id := range seen.Lost {
		told[id] = absent > 0
	}
	return Plan(f.Relink(), noon, seen, told)
}

// watched returns the Observation of a server that has been watching the cluster for a day. At the
// start of that day, every server had a lease. The "since" argument is the time at which the
// observer first saw the fixture's current state.
func (f fixture) watched(since time.Time) Observation {
	before := f.Clone()
	for id := range f.Checkpoints.All() {
		before.Checkpoints.Delete(id)
	}
	for id := range f.Servers.All() {
		before.Leases.Put(id, &argonv1.Lease{ServerId: id})
	}
	return Observation{}.Observe(before, noon.Add(-24*time.Hour)).Observe(f.State, since)
}

// show formats a volume's replicas in the notation of fixture.volume.
func show(v *catalogv1.Volume) []string {
	names := map[argonv1.ReplicaState]string{creating: "new", inSync: "in", outOfSync: "out", removing: "gone"}
	var out []string
	for _, r := range v.GetReplicas() {
		state := names[r.GetState()]
		if r.GetRetiring() {
			state = map[argonv1.ReplicaState]string{inSync: "leaves", outOfSync: "left"}[r.GetState()]
		}
		out = append(out, fmt.Sprintf("%s:%s", r.GetServerId(), state))
	}
	return out
}

// reasons returns the reasons of the actions' events.
func reasons(actions []Action) []string {
	var out []string
	for _, a := range actions {
		for _, e := range a.Events {
			out = append(out, e.GetReason())
		}
	}
	return out
}

// Plan returns the actions for the whole catalog, without using any state from an earlier call. The
// "told" argument holds the servers that have already been reported as lost.
func Plan(st *catalog.State, now time.Time, seen Observation, told map[string]bool) []Action {
	p := NewPlanner()
	p.reportedLost = told
	return p.Plan(st, catalog.Changes{All: true}, now, seen)
}
