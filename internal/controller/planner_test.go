package controller

import (
	"fmt"
	"iter"
	"maps"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// Incremental planning looks only at changed records, but must miss nothing. After any sequence of
// changes, once it has nothing left to do, planning the whole catalog must produce no actions
// either.
func TestIncrementalPlansMissNothing(t *testing.T) {
	actions := 0
	rapid.Check(t, func(t *rapid.T) {
		w := newRandomCluster(t)
		for range rapid.IntRange(1, 25).Draw(t, "changes") {
			w.change()
			actions += w.settle()
			w.compare()
		}
	})
	if actions < 100 {
		t.Errorf("only %d changes were planned in total", actions)
	}
}

// randomCluster is a small cluster that undergoes random changes.
type randomCluster struct {
	*rapid.T
	fixture
	now     time.Time
	seen    Observation
	planner *Planner
	changes catalog.Changes
}

func newRandomCluster(t *rapid.T) *randomCluster {
	f := newFixture("a", "b")
	f.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{}}
	m := f.machine("m", "a", argonv1.DesiredState_DESIRED_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_RUNNING)
	m.Spec.VolumeIds, m.Spec.CheckpointInterval, m.Spec.MemoryBytes = []string{"v"}, durationpb.New(time.Hour), 10*gib
	f.volume("v", 2, "a:in", "b:in").Snapshots = []*argonv1.Snapshot{{Id: 1, Name: "s", State: argonv1.SnapshotState_SNAPSHOT_STATE_READY, ReplicaIds: []uint32{1}}}
	clone := f.volume("w", 1, "a:in")
	clone.Base, clone.Replicas[0].Based = &argonv1.Base{VolumeId: "v", SnapshotId: 1}, true
	if rapid.Bool().Draw(t, "of an image") {
		clone.Base = &argonv1.Base{ImageId: "i"}
	}
	f.Images.Put("i", &catalogv1.Image{
		Meta: meta("i"), SizeBytes: gib, Copies: []*argonv1.ImageCopy{{ServerId: "a", Ready: true}, {ServerId: "b", Ready: true}},
	})
	f.Relink()
	return &randomCluster{T: t, fixture: f, now: noon, seen: f.watched(noon), planner: NewPlanner(), changes: catalog.Changes{All: true}}
}

func (w *randomCluster) pick(what string, from ...string) string {
	return rapid.SampledFrom(from).Draw(w.T, what)
}
func (w *randomCluster) maybe(what string) bool { return rapid.Bool().Draw(w.T, what) }

func (w *randomCluster) touch(kind, id string) {
	w.changes.Add(catalog.Changes{Refs: map[catalog.Ref]struct{}{{Kind: kind, ID: id}: {}}})
}

// change applies one random change that is caused by an operator, a server, or the passage of time.
func (w *randomCluster) change() {
	server := w.pick("server", "a", "b")
	switch w.pick("happens", "lease", "server", "machine", "machine", "status", "volume", "volume", "replica", "image", "checkpoint", "time", "attachment", "usage", "app", "app", "copy") {
	case "lease":
		if w.Leases.Has(server) {
			w.Leases.Delete(server)
		} else {
			w.Leases.Put(server, &argonv1.Lease{ServerId: server, Revision: w.now.Unix()})
		}
		w.touch(catalog.KindLease, server)
	case "server":
		w.changeServer(server)
	case "machine":
		w.changeMachine(w.pick("machine", "m", "n"))
	case "status":
		w.report(w.pick("machine", "m", "n"))
	case "volume":
		w.changeVolume(w.pick("volume", "v", "w"))
	case "replica":
		w.changeReplica(w.pick("volume", "v", "w"))
	case "attachment":
		w.attach(w.pick("volume", "v", "w"), server)
	case "image":
		w.changeImage()
	case "checkpoint":
		w.changeCheckpoint(server)
	case "time":
		w.now = w.now.Add(time.Duration(rapid.IntRange(1, 400).Draw(w.T, "minutes")) * time.Minute)
	case "app":
		w.changeApp()
	case "copy":
		if ids := slices.Sorted(w.instances()); len(ids) > 0 {
			w.report(w.pick("copy", ids...))
		}
	case "usage":
		w.Usage.Put(server, &argonv1.Usage{ServerId: server})
		w.touch(catalog.KindUsage, server)
	}
}

func (w *randomCluster) instances() iter.Seq[string] {
	return func(yield func(string) bool) {
		for m := range w.InstancesOf("g") {
			if !yield(m.GetMeta().GetId()) {
				return
			}
		}
	}
}

func (w *randomCluster) changeApp() {
	app := proto.CloneOf(w.Apps.Get("g"))
	if app == nil {
		app = webApp()
	}
	switch w.pick("app", "copies", "everywhere", "update", "stops", "runs", "goes", "job", "timed") {
	case "copies":
		app.Spec.Instances, app.Spec.Everywhere, app.Spec.Job = new(rapid.Uint32Range(0, 3).Draw(w.T, "copies")), false, nil
	case "everywhere":
		app.Spec.Everywhere, app.Spec.Job = true, nil
	case "job":
		app.Spec.Job = &argonv1.Job{Tasks: 3, Parallel: rapid.Uint32Range(0, 2).Draw(w.T, "parallel"), Retries: 1}
	case "timed":
		app.Spec.Job = &argonv1.Job{Tasks: 1, Schedule: "0 * * * *", Replace: w.maybe("replace")}
	case "update":
		app = updated(app, w.pick("command", "new", "newer"))
	case "stops":
		app.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
	case "runs":
		app.Desired = argonv1.DesiredState_DESIRED_STATE_RUNNING
	case "goes":
		app.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED
	}
	w.Apps.Put("g", app)
	w.touch(catalog.KindApp, "g")
}

func (w *randomCluster) changeServer(id string) {
	s := proto.CloneOf(w.Servers.Get(id))
	switch w.pick("server", "drain", "evacuate", "serves", "disk", "small") {
	case "drain":
		s.Drain = &argonv1.Drain{Since: timestamppb.New(w.now)}
	case "evacuate":
		s.Drain = &argonv1.Drain{Since: timestamppb.New(w.now), Evacuate: true}
	case "serves":
		s.Drain, s.Disks = nil, nil
		s.Capacity.MemoryBytes = 20 * gib
	case "disk":
		s.Disks = []*argonv1.Disk{{Problem: "it failed"}}
	case "small":
		s.Capacity.MemoryBytes = gib
	}
	w.Servers.Put(id, s)
	w.touch(catalog.KindServer, id)
}

func (w *randomCluster) changeMachine(id string) {
	m := proto.CloneOf(w.Machines.Get(id))
	if m == nil {
		m = &catalogv1.Machine{
			Meta: meta(id), Run: &catalogv1.MachineRun{}, Assignment: &catalogv1.Assignment{}, Status: &catalogv1.MachineStatus{},
			Spec: &argonv1.MachineSpec{Cpus: 1, MemoryBytes: 10 * gib},
		}
		if w.maybe("checkpoints") {
			m.Spec.CheckpointInterval = durationpb.New(time.Hour)
		}
	}
	m.Run.Desired = rapid.SampledFrom([]argonv1.DesiredState{
		argonv1.DesiredState_DESIRED_STATE_RUNNING, argonv1.DesiredState_DESIRED_STATE_RUNNING, argonv1.DesiredState_DESIRED_STATE_STOPPED, argonv1.DesiredState_DESIRED_STATE_SUSPENDED, argonv1.DesiredState_DESIRED_STATE_REMOVED,
	}).Draw(w.T, "wanted")
	if m.Spec.VolumeIds = nil; w.maybe("disk") {
		m.Spec.VolumeIds = []string{w.pick("disk", "v", "w")}
	}
	w.Machines.Put(id, m)
	w.touch(catalog.KindMachine, id)
}

// report simulates a status report from a machine's agent.
func (w *randomCluster) report(id string) {
	m := proto.CloneOf(w.Machines.Get(id))
	if m == nil {
		return
	}
	m.Status = &catalogv1.MachineStatus{
		ServerId: m.GetAssignment().GetServerId(), Epoch: m.GetAssignment().GetEpoch(), Since: timestamppb.New(w.now),
		State: rapid.SampledFrom([]argonv1.MachineState{
			argonv1.MachineState_MACHINE_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_STOPPED, argonv1.MachineState_MACHINE_STATE_SUSPENDED, argonv1.MachineState_MACHINE_STATE_FAILED,
		}).Draw(w.T, "state"),
	}
	if c := m.GetInstanceOf(); c.GetRun() > 0 && w.maybe("the task ends") {
		c.Result, m.Run.Desired = &argonv1.TaskResult{Code: rapid.Int32Range(0, 1).Draw(w.T, "code"), Time: timestamppb.New(w.now)}, argonv1.DesiredState_DESIRED_STATE_STOPPED
	}
	if w.maybe("migration ends") {
		m.Assignment.Migration = nil
	}
	w.Machines.Put(id, m)
	w.touch(catalog.KindMachine, id)
}

func (w *randomCluster) changeVolume(id string) {
	v := proto.CloneOf(w.Volumes.Get(id))
	if v == nil {
		v = &catalogv1.Volume{Meta: meta(id), SizeBytes: gib, NextReplicaId: 1}
		if w.maybe("of the image") && w.Images.Has("i") {
			v.Base = &argonv1.Base{ImageId: "i"}
		} else if parent := w.Volumes.Get("v"); id == "w" && len(parent.GetSnapshots()) > 0 && w.maybe("a clone") {
			v.Base = &argonv1.Base{VolumeId: "v", SnapshotId: 1}
		}
	}
	switch w.pick("volume", "replicas", "replicas", "snapshot", "snapshot goes", "goes") {
	case "replicas":
		v.DesiredReplicas = rapid.Uint32Range(1, 3).Draw(w.T, "replicas")
	case "snapshot":
		if len(v.GetSnapshots()) == 0 && len(v.GetReplicas()) > 0 {
			v.Snapshots = []*argonv1.Snapshot{{Id: 1, Name: "s", State: argonv1.SnapshotState_SNAPSHOT_STATE_READY, ReplicaIds: []uint32{v.GetReplicas()[0].GetId()}}}
		}
	case "snapshot goes":
		for _, s := range v.GetSnapshots() {
			s.Removing = true
		}
	case "goes":
		v.Removing = true
	}
	w.Volumes.Put(id, v)
	w.touch(catalog.KindVolume, id)
}

// changeReplica simulates a server reporting or deleting a replica.
func (w *randomCluster) changeReplica(id string) {
	v := proto.CloneOf(w.Volumes.Get(id))
	if len(v.GetReplicas()) == 0 {
		return
	}
	i := rapid.IntRange(0, len(v.GetReplicas())-1).Draw(w.T, "replica")
	if r := v.GetReplicas()[i]; r.GetState() == removing {
		v.Replicas = slices.Delete(v.GetReplicas(), i, i+1)
	} else {
		r.State = rapid.SampledFrom([]argonv1.ReplicaState{inSync, inSync, outOfSync}).Draw(w.T, "state")
		r.Based = v.GetBase() != nil && w.maybe("reads from its base")
	}
	w.Volumes.Put(id, v)
	w.touch(catalog.KindVolume, id)
}

// attach simulates a server attaching or detaching a volume.
func (w *randomCluster) attach(id, server string) {
	v := proto.CloneOf(w.Volumes.Get(id))
	if v == nil {
		return
	}
	if v.Attachment != nil {
		v.Attachment, v.Clean = nil, w.maybe("clean")
	} else {
		v.Attachment, v.Clean = &argonv1.Attachment{ServerId: server}, false
		v.Epoch++
		w.VolumeStatus.Put(id, &argonv1.PrimaryStatus{VolumeId: id})
		w.touch(catalog.KindVolumeStatus, id)
	}
	w.Volumes.Put(id, v)
	w.touch(catalog.KindVolume, id)
}

func (w *randomCluster) changeImage() {
	i := proto.CloneOf(w.Images.Get("i"))
	switch {
	case i == nil:
		i = &catalogv1.Image{Meta: meta("i"), SizeBytes: gib, Copies: []*argonv1.ImageCopy{{ServerId: "a", Ready: true}}}
	case w.maybe("goes"):
		i.Removing = true
	default:
		for _, c := range i.GetCopies() {
			c.Ready = true
		}
	}
	w.Images.Put("i", i)
	w.touch(catalog.KindImage, "i")
}

func (w *randomCluster) changeCheckpoint(server string) {
	c := proto.CloneOf(w.Checkpoints.Get("c"))
	if c == nil {
		c = &catalogv1.Checkpoint{Meta: meta("c"), MachineId: "m", Snapshots: map[string]uint32{"v": 1}}
	}
	c.ServerId = server
	c.State = rapid.SampledFrom([]argonv1.CheckpointState{cpRequested, cpTaking, cpReady, cpFailed, cpRemoving}).Draw(w.T, "state")
	if c.Purpose = scheduled; w.maybe("suspends") {
		c.Purpose = forSuspend
	}
	w.Checkpoints.Put("c", c)
	w.touch(catalog.KindCheckpoint, "c")
}

// settle plans and applies actions until none remain, and returns the number of changes. Some
// actions fail on their first attempts.
func (w *randomCluster) settle() int {
	for n, round := 0, 0; ; round++ {
		w.now = w.now.Add(time.Millisecond)
		w.seen = w.seen.Observe(w.State, w.now)
		plan := w.planner.Plan(w.State, w.changes, w.now, w.seen)
		w.State = w.Clone() // the planner retains the previous state, so modify a copy
		w.changes = catalog.Changes{}
		changed := 0
		for _, a := range plan {
			if round < 2 && rapid.IntRange(0, 9).Draw(w.T, "commit fails") == 0 {
				w.planner.Failed(a)
				changed++
				continue
			}
			if !a.EventOnly {
				changed++
				w.applyAction(a)
			}
			w.planner.Done(a)
		}
		if changed == 0 {
			return n
		}
		if n += changed; round > 30 {
			w.Fatalf("planning does not converge: %+v", plan)
		}
	}
}

func (w *randomCluster) applyAction(a Action) {
	for _, r := range w.carry(a) {
		w.touch(r.Kind, r.ID)
	}
}

// carry applies an action and returns the changed records.
func (f fixture) carry(a Action) (changed []catalog.Ref) {
	for _, r := range slices.Concat(a.Create, a.Put) {
		switch r := proto.Clone(r).(type) {
		case *catalogv1.Machine:
			f.Machines.Put(r.GetMeta().GetId(), r)
		case *catalogv1.Volume:
			f.Volumes.Put(r.GetMeta().GetId(), r)
		case *catalogv1.Image:
			f.Images.Put(r.GetMeta().GetId(), r)
		case *catalogv1.Checkpoint:
			f.Checkpoints.Put(r.GetMeta().GetId(), r)
		case *catalogv1.App:
			f.Apps.Put(r.GetMeta().GetId(), r)
		case *catalogv1.FirewallRule:
			f.Firewall.Put(r.GetMeta().GetId(), r)
		}
		changed = append(changed, refOf(r))
	}
	for _, r := range a.Delete {
		ref := refOf(r)
		switch ref.Kind {
		case catalog.KindMachine:
			f.Machines.Delete(ref.ID)
		case catalog.KindVolume:
			f.Volumes.Delete(ref.ID)
		case catalog.KindImage:
			f.Images.Delete(ref.ID)
		case catalog.KindCheckpoint:
			f.Checkpoints.Delete(ref.ID)
		case catalog.KindApp:
			f.Apps.Delete(ref.ID)
		}
		changed = append(changed, ref)
	}
	if a.ClearStatus != "" {
		f.VolumeStatus.Delete(a.ClearStatus)
		changed = append(changed, catalog.Ref{Kind: catalog.KindVolumeStatus, ID: a.ClearStatus})
	}
	if a.ClearUsage != "" {
		f.Usage.Delete(a.ClearUsage)
		changed = append(changed, catalog.Ref{Kind: catalog.KindUsage, ID: a.ClearUsage})
	}
	return changed
}

func refOf(r proto.Message) catalog.Ref {
	id := r.(interface{ GetMeta() *argonv1.Meta }).GetMeta().GetId()
	switch r.(type) {
	case *catalogv1.Machine:
		return catalog.Ref{Kind: catalog.KindMachine, ID: id}
	case *catalogv1.Volume:
		return catalog.Ref{Kind: catalog.KindVolume, ID: id}
	case *catalogv1.Image:
		return catalog.Ref{Kind: catalog.KindImage, ID: id}
	case *catalogv1.Checkpoint:
		return catalog.Ref{Kind: catalog.KindCheckpoint, ID: id}
	case *catalogv1.App:
		return catalog.Ref{Kind: catalog.KindApp, ID: id}
	case *argonv1.Server:
		return catalog.Ref{Kind: catalog.KindServer, ID: id}
	case *catalogv1.Project:
		return catalog.Ref{Kind: catalog.KindProject, ID: id}
	case *catalogv1.Secret:
		return catalog.Ref{Kind: catalog.KindSecret, ID: id}
	case *catalogv1.FirewallRule:
		return catalog.Ref{Kind: catalog.KindFirewallRule, ID: id}
	}
	panic(fmt.Sprintf("unexpected record type %T", r))
}

func (w *randomCluster) compare() {
	for _, a := range Plan(w.State, w.now, w.seen, maps.Clone(w.planner.reportedLost)) {
		if !a.EventOnly {
			w.Fatalf("full plan found a missed action for %v: %s", a.subject, a.Why)
		}
	}
}
