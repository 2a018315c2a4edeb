package whatif

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/controller"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// Simulation is a cluster that consists only of records. It runs the leader's planner and assumes
// that servers complete every action immediately. Simulated time passes as fast as planning allows.
// It is not safe for concurrent use.
type Simulation struct {
	// State holds the current records.
	State *catalog.State
	// Planning is the total time spent planning, and Writes is the number of changes applied.
	Planning time.Duration
	Writes   int
	// Copied is the amount of data copied to new replicas, in bytes.
	Copied uint64

	planner *controller.Planner
	now     time.Time
	seen    controller.Observation
	changes catalog.Changes
}

// NewSimulation starts a simulation from st at the given time. It does not modify st.
func NewSimulation(st *catalog.State, now time.Time) *Simulation {
	p := &Simulation{State: st.Clone(), planner: controller.NewPlanner(), now: now, changes: catalog.Changes{All: true}}
	p.State.Cluster = proto.CloneOf(st.Cluster)
	p.State.Cluster.Settings = cmp.Or(p.State.Cluster.Settings, &argonv1.Settings{})
	p.State.Cluster.Settings.ScrubOff = true // there are no disks to scrub
	// Pretend that the controller first saw these servers an hour ago, so that no server counts as
	// recently joined.
	p.seen = controller.Observation{}.Observe(st, now.Add(-time.Hour))
	return p
}

// Lose makes the given servers fail simultaneously.
func (p *Simulation) Lose(serverIDs ...string) {
	for _, id := range serverIDs {
		p.State.Leases.Delete(id)
		p.changed(catalog.KindLease, id)
	}
	for _, id := range serverIDs {
		for _, v := range slices.Collect(p.State.VolumesOn(id)) {
			p.Put(proto.CloneOf(v))
		}
	}
}

// Add adds an empty server that is modeled on the given existing server.
func (p *Simulation) Add(like *argonv1.Server, name string) {
	s := proto.CloneOf(like)
	s.Meta = &argonv1.Meta{Id: catalog.NewID(), Name: name, Created: timestamppb.New(p.now)}
	s.VoterRole, s.MemberId, s.Drain, s.Used, s.BusyPercent = argonv1.VoterRole_VOTER_ROLE_CLIENT, 0, nil, nil, 0
	id := s.GetMeta().GetId()
	p.State.Servers.Put(id, s)
	p.State.Leases.Put(id, &argonv1.Lease{ServerId: id, Revision: 1})
	p.changed(catalog.KindServer, id)
	p.changed(catalog.KindLease, id)
}

// Settle runs the planner until the cluster is stable. The first argument is how long the planner
// must go without making a change, and the second is the overall time limit. Both are in simulated
// time.
func (p *Simulation) Settle(quiet, most time.Duration) { p.settle(context.Background(), quiet, most) }

// settle is like Settle, but also stops when ctx is done.
func (p *Simulation) settle(ctx context.Context, quiet, most time.Duration) {
	end := p.now.Add(most)
	for idle := time.Duration(0); idle < quiet && p.now.Before(end) && ctx.Err() == nil; {
		step := time.Second // take larger steps once only timers remain
		if idle > idleStep {
			step = idleStep
		}
		p.now, idle = p.now.Add(step), idle+step
		if p.plan() {
			idle = 0
		}
	}
}

const idleStep = 10 * time.Second

// plan runs one pass of the controller and applies the result. It reports whether any record
// changed.
func (p *Simulation) plan() (wrote bool) {
	p.seen = p.seen.Observe(p.State, p.now)
	began := time.Now()
	plan := p.planner.Plan(p.State, p.changes, p.now, p.seen)
	p.Planning += time.Since(began)
	p.State, p.changes = p.State.Clone(), catalog.Changes{}
	for _, a := range plan {
		if p.planner.Done(a); a.EventOnly {
			continue
		}
		wrote = true
		p.Writes++
		for _, r := range slices.Concat(a.Create, a.Put) {
			p.Put(proto.Clone(r))
		}
		for _, r := range a.Delete {
			p.delete(r)
		}
	}
	return wrote
}

func (p *Simulation) changed(kind, id string) {
	p.changes.Add(catalog.Changes{Refs: map[catalog.Ref]struct{}{{Kind: kind, ID: id}: {}}})
}

// Put stores a record, updated as if the responsible servers had already acted on it. The
// simulation takes ownership of the record.
func (p *Simulation) Put(r proto.Message) {
	switch r := r.(type) {
	case *catalogv1.Machine:
		p.run(r)
		p.State.Machines.Put(r.GetMeta().GetId(), r)
		p.changed(catalog.KindMachine, r.GetMeta().GetId())
	case *catalogv1.Volume:
		p.heal(r)
		p.State.Volumes.Put(r.GetMeta().GetId(), r)
		p.changed(catalog.KindVolume, r.GetMeta().GetId())
	case *catalogv1.App:
		p.State.Apps.Put(r.GetMeta().GetId(), r)
		p.changed(catalog.KindApp, r.GetMeta().GetId())
	case *catalogv1.Image:
		p.State.Images.Put(r.GetMeta().GetId(), r)
		p.changed(catalog.KindImage, r.GetMeta().GetId())
	}
}

func (p *Simulation) delete(r proto.Message) {
	switch r := r.(type) {
	case *catalogv1.Machine:
		p.State.Machines.Delete(r.GetMeta().GetId())
		p.changed(catalog.KindMachine, r.GetMeta().GetId())
	case *catalogv1.Image:
		p.State.Images.Delete(r.GetMeta().GetId())
		p.changed(catalog.KindImage, r.GetMeta().GetId())
	case *catalogv1.Volume:
		p.State.Volumes.Delete(r.GetMeta().GetId())
		p.changed(catalog.KindVolume, r.GetMeta().GetId())
	}
}

func (p *Simulation) alive(serverID string) bool { return placement.Alive(p.State, serverID) }

// run updates a machine's record as if its server had brought the machine to its desired state.
func (p *Simulation) run(m *catalogv1.Machine) {
	on := m.GetAssignment()
	if on.GetServerId() == "" || !p.alive(on.GetServerId()) {
		return
	}
	state := argonv1.MachineState_MACHINE_STATE_STOPPED
	if record.ToRunHere(m) {
		state = argonv1.MachineState_MACHINE_STATE_RUNNING
		for _, id := range m.GetSpec().GetVolumeIds() {
			p.attach(id, volume.Primary{ServerID: on.GetServerId(), MachineID: m.GetMeta().GetId()})
		}
	}
	m.Status = &catalogv1.MachineStatus{State: state, ServerId: on.GetServerId(), Epoch: on.GetEpoch(), Since: timestamppb.New(p.now)}
}

func (p *Simulation) attach(volumeID string, h volume.Primary) {
	v := p.State.Volumes.Get(volumeID)
	if a := v.GetAttachment(); v == nil || a.GetServerId() == h.ServerID && a.GetMachineId() == h.MachineID {
		return
	}
	v = proto.CloneOf(v)
	if _, err := mirror.Take(v, h, p.now); err == nil {
		p.Put(v)
	}
}

// heal simulates the repairs that a volume's primary would make: deleting replicas, dropping them
// from the in-sync set, and resyncing them. If the primary has failed, a server with an in-sync
// replica takes its place.
func (p *Simulation) heal(v *catalogv1.Volume) {
	v.Replicas = slices.DeleteFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		return record.BeingRemoved(r) && p.alive(r.GetServerId())
	})
	if v.GetEpoch() == 0 { // never written
		for _, r := range v.GetReplicas() {
			if p.alive(r.GetServerId()) && !r.GetRetiring() {
				r.State = argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
			}
		}
		return
	}
	was := record.InSyncSet(v)
	near := slices.IndexFunc(was, func(r *argonv1.Replica) bool { return p.alive(r.GetServerId()) })
	if v.GetRemoving() || near < 0 || !NeedsResync(v, p.alive) {
		return
	}
	gone := !p.alive(v.GetAttachment().GetServerId())
	if gone {
		if _, err := mirror.Take(v, volume.Primary{ServerID: was[near].GetServerId()}, p.now); err != nil {
			return
		}
	}
	had := map[uint32]bool{}
	for _, r := range was {
		had[r.GetId()] = true
	}
	if Resync(v, p.alive, gone, p.now) != nil {
		return
	}
	for _, r := range record.InSyncSet(v) {
		if !had[r.GetId()] {
			p.Copied += placement.CopyBytes(p.State, v)
		}
	}
}
