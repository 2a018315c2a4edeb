package controller

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
)

// This file has checkpoints taken when it is time, ends those that can't be
// taken any more, and removes what is left of those that are not wanted.

const (
	beginsWithin = 5 * time.Minute
	// failureShown is how long the record of one that was not taken stays.
	failureShown = 10 * time.Minute

	cpWanted   = argonv1.CheckpointState_CHECKPOINT_STATE_REQUESTED
	cpTaking   = argonv1.CheckpointState_CHECKPOINT_STATE_TAKING
	cpReady    = argonv1.CheckpointState_CHECKPOINT_STATE_READY
	cpFailed   = argonv1.CheckpointState_CHECKPOINT_STATE_FAILED
	cpRemoving = argonv1.CheckpointState_CHECKPOINT_STATE_REMOVING

	scheduled = argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SCHEDULED
)

func (p *Planner) checkpoint(c *argonv1.Checkpoint) {
	m := p.st.Machines.Get(c.GetMachineId())
	switch c.GetState() {
	case cpWanted, cpTaking:
		if why := p.hopeless(c, m); why != "" {
			p.failCheckpoint(c, m, why)
		}
	case cpReady:
		consumed := record.ForSuspend(c) && m.GetRun().GetResume().GetCheckpointId() != c.GetMeta().GetId()
		if (m == nil || consumed) && !p.awaited(c) {
			p.setCheckpoint(c, cpRemoving, "")
		}
	case cpFailed, cpRemoving:
		p.discard(c)
	}
}

// hopeless says why a checkpoint can't be taken any more; empty while it can.
func (p *Planner) hopeless(c *argonv1.Checkpoint, m *argonv1.Machine) string {
	server := cmp.Or(c.GetServerId(), m.GetAssignment().GetServerId())
	switch {
	case m == nil:
		return "the machine is gone"
	case m.GetRun().GetDesired() != record.WantedFor(c):
		return "the machine is to do something else now"
	case server == "":
		return "the machine does not run"
	case p.lost(server):
		return fmt.Sprintf("server %s is lost", p.name(server))
	case c.GetState() == cpTaking && (m.GetAssignment().GetServerId() != c.GetServerId() || m.GetAssignment().GetEpoch() != c.GetEpoch()):
		return "the machine has left the server that took it"
	case c.GetState() == cpWanted && p.checkpointFor(c, beginsWithin):
		return "it was not begun in time"
	}
	return ""
}

// failCheckpoint ends one that is not there yet. A machine that was to be
// suspended to it runs on, or starts again.
func (p *Planner) failCheckpoint(c *argonv1.Checkpoint, m *argonv1.Machine, why string) {
	next, runs := proto.CloneOf(c), proto.CloneOf(m)
	toRun := record.FailCheckpoint(next, runs, why)
	p.st.Checkpoints.Put(c.GetMeta().GetId(), next)
	a := Action{Why: fmt.Sprintf("checkpoint %s is given up: %s", c.GetMeta().GetName(), why), Put: []proto.Message{next}}
	if m != nil {
		a.Events = []*argonv1.Event{record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "checkpoint-failed",
			fmt.Sprintf("checkpoint %s was not taken: %s", c.GetMeta().GetName(), why))}
	}
	if toRun {
		p.ledger.PutMachine(runs)
		a.Put = append(a.Put, runs)
	}
	p.act(a)
}

func (p *Planner) setCheckpoint(c *argonv1.Checkpoint, state argonv1.CheckpointState, why string) {
	next := proto.CloneOf(c)
	next.State, next.Reason = state, why
	p.st.Checkpoints.Put(c.GetMeta().GetId(), next)
	p.act(Action{Why: fmt.Sprintf("checkpoint %s goes", c.GetMeta().GetName()), Put: []proto.Message{next}})
}

// awaited reports whether a machine is to go on from a checkpoint.
func (p *Planner) awaited(c *argonv1.Checkpoint) bool {
	for range p.st.MachinesToResume(c.GetMeta().GetId()) {
		return true
	}
	return false
}

// beingSuspended reports whether a machine's memory is being saved for that.
func (p *Planner) beingSuspended(m *argonv1.Machine) bool {
	return slices.ContainsFunc(machines.CheckpointsOf(p.st, m.GetMeta().GetId()), func(c *argonv1.Checkpoint) bool {
		return record.ForSuspend(c) && record.BeingTaken(c)
	})
}

// discard removes what a checkpoint is made of, and then its record. Snapshots
// that other volumes are based on stay until those need them no more.
func (p *Planner) discard(c *argonv1.Checkpoint) {
	if p.awaited(c) {
		return
	}
	left := false
	for _, id := range slices.Sorted(maps.Keys(c.GetSnapshots())) {
		v := p.st.Volumes.Get(id)
		if record.Snapshot(v, c.GetSnapshots()[id]) == nil {
			continue
		}
		left = true
		next := proto.CloneOf(v)
		dropSnapshot(next, c.GetSnapshots()[id])
		p.putVolume(v, next, "loses a checkpoint's snapshot")
	}
	if v := p.st.Volumes.Get(c.GetMemoryVolumeId()); v != nil {
		left = true
		next := proto.CloneOf(v)
		next.Removing = true
		p.putVolume(v, next, "is not needed any more")
	}
	if left { // until the volumes are without it
		p.wait()
		return
	}
	if c.GetState() == cpFailed && p.st.Machines.Get(c.GetMachineId()) != nil && !p.checkpointFor(c, failureShown) {
		return
	}
	p.st.Checkpoints.Delete(c.GetMeta().GetId())
	p.act(Action{Why: fmt.Sprintf("checkpoint %s is removed", c.GetMeta().GetName()), Delete: []proto.Message{c}})
}

// dropSnapshot takes a snapshot off the record at once if it was never taken;
// else it goes when nothing is based on it.
func dropSnapshot(v *argonv1.Volume, id uint32) {
	if s := record.Snapshot(v, id); record.Taken(s) {
		s.Removing = true
		return
	}
	v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s *argonv1.Snapshot) bool { return s.GetId() == id })
}

func (p *Planner) putVolume(old, next *argonv1.Volume, what string) {
	if proto.Equal(old, next) {
		return
	}
	p.ledger.PutVolume(next)
	p.act(Action{Why: fmt.Sprintf("volume %s %s", next.GetMeta().GetName(), what), Put: []proto.Message{next}})
}

// schedule asks for a checkpoint of a machine when it is time, and prunes the
// oldest ones that were taken so.
func (p *Planner) schedule(m *argonv1.Machine) {
	every := m.GetSpec().GetCheckpointInterval().AsDuration()
	busy, ready := machines.BeingSaved(p.st, m) != nil, []*argonv1.Checkpoint{}
	due := p.due(m.GetStatus().GetSince(), every)
	for _, c := range machines.CheckpointsOf(p.st, m.GetMeta().GetId()) {
		if c.GetPurpose() != scheduled {
			continue
		}
		due = due && p.due(c.GetMeta().GetCreated(), every)
		if c.GetState() == cpReady && !p.awaited(c) {
			ready = append(ready, c)
		}
	}
	for keep := int(max(1, m.GetSpec().GetCheckpointsKept())); len(ready) > keep; ready = ready[1:] {
		p.setCheckpoint(ready[0], cpRemoving, "")
	}
	if every == 0 || busy || !record.Running(m) || !record.ToRun(m) || m.GetAssignment().GetMigration() != nil || !due {
		return
	}
	c, memory, err := machines.NewCheckpoint(p.st, m, "", scheduled, machines.CheckpointIDs{Checkpoint: catalog.NewID(), Memory: catalog.NewID()}, p.now)
	if err != nil {
		p.wait()
		p.act(Action{Why: "a checkpoint is due", OnlyNews: true, Events: []*argonv1.Event{
			record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "checkpoint-failed", "a checkpoint is due: "+err.Error()),
		}})
		return
	}
	p.act(Action{Why: fmt.Sprintf("checkpoint %s of machine %s is due", c.GetMeta().GetName(), m.GetMeta().GetName()), Create: []proto.Message{c, memory}})
}
