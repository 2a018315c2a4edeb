package controller

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file requests scheduled checkpoints, fails checkpoints that can no longer complete, and
// cleans up checkpoints that are no longer needed.

const (
	checkpointStartTimeout = 5 * time.Minute
	// failedCheckpointTTL is how long the record of a failed checkpoint is kept.
	failedCheckpointTTL = 10 * time.Minute

	cpRequested = argonv1.CheckpointState_CHECKPOINT_STATE_REQUESTED
	cpTaking    = argonv1.CheckpointState_CHECKPOINT_STATE_TAKING
	cpReady     = argonv1.CheckpointState_CHECKPOINT_STATE_READY
	cpFailed    = argonv1.CheckpointState_CHECKPOINT_STATE_FAILED
	cpRemoving  = argonv1.CheckpointState_CHECKPOINT_STATE_REMOVING

	scheduled = argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SCHEDULED
)

func (p *Planner) checkpoint(c *catalogv1.Checkpoint) {
	m := p.st.Machines.Get(c.GetMachineId())
	switch c.GetState() {
	case cpRequested, cpTaking:
		if why := p.checkpointAbortReason(c, m); why != "" {
			p.failCheckpoint(c, m, why)
		}
	case cpReady:
		consumed := record.ForSuspend(c) && m.GetRun().GetResume().GetCheckpointId() != c.GetMeta().GetId()
		if (m == nil || consumed || p.backupJobEnded(c.GetBackupJobId())) && !p.neededForResume(c) {
			p.removeCheckpoint(c)
		}
	case cpFailed, cpRemoving:
		p.discard(c)
	}
}

// checkpointAbortReason returns why a checkpoint can no longer be taken, or "" if it still can.
func (p *Planner) checkpointAbortReason(c *catalogv1.Checkpoint, m *catalogv1.Machine) string {
	server := cmp.Or(c.GetServerId(), m.GetAssignment().GetServerId())
	switch {
	case m == nil:
		return "machine no longer exists"
	case m.GetRun().GetDesired() != record.DesiredFor(c):
		return "machine's desired state has changed"
	case server == "":
		return "machine is not running"
	case p.lost(server):
		return fmt.Sprintf("server %s is lost", p.name(server))
	case c.GetState() == cpTaking && (m.GetAssignment().GetServerId() != c.GetServerId() || m.GetAssignment().GetEpoch() != c.GetEpoch()):
		return "machine has left the server that was taking the checkpoint"
	case c.GetState() == cpRequested && p.checkpointStateOlderThan(c, checkpointStartTimeout):
		return "timed out waiting to start"
	}
	return ""
}

// failCheckpoint marks an incomplete checkpoint as failed. A machine that was being suspended to
// the checkpoint keeps running or restarts.
func (p *Planner) failCheckpoint(c *catalogv1.Checkpoint, m *catalogv1.Machine, why string) {
	next, runs := proto.CloneOf(c), proto.CloneOf(m)
	toRun := record.FailCheckpoint(next, runs, why)
	p.st.Checkpoints.Put(c.GetMeta().GetId(), next)
	a := Action{Why: fmt.Sprintf("checkpoint %s aborted: %s", c.GetMeta().GetName(), why), Put: []proto.Message{next}}
	if m != nil {
		a.Events = []*argonv1.Event{record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "checkpoint-failed",
			fmt.Sprintf("checkpoint %s failed: %s", c.GetMeta().GetName(), why))}
	}
	if toRun {
		p.ledger.PutMachine(runs)
		a.Put = append(a.Put, runs)
	}
	p.act(a)
}

func (p *Planner) removeCheckpoint(c *catalogv1.Checkpoint) {
	next := proto.CloneOf(c)
	next.State, next.Reason = cpRemoving, ""
	p.st.Checkpoints.Put(c.GetMeta().GetId(), next)
	p.act(Action{Why: fmt.Sprintf("removing checkpoint %s", c.GetMeta().GetName()), Put: []proto.Message{next}})
}

// neededForResume reports whether any machine is waiting to resume from a checkpoint.
func (p *Planner) neededForResume(c *catalogv1.Checkpoint) bool {
	for range p.st.MachinesToResume(c.GetMeta().GetId()) {
		return true
	}
	return false
}

// beingSuspended reports whether a machine's memory is being saved for suspension.
func (p *Planner) beingSuspended(m *catalogv1.Machine) bool {
	return slices.ContainsFunc(workload.CheckpointsOf(p.st, m.GetMeta().GetId()), func(c *catalogv1.Checkpoint) bool {
		return record.ForSuspend(c) && record.BeingTaken(c)
	})
}

// discard removes a checkpoint's snapshots and memory volume, and then the checkpoint's record. A
// snapshot from which other volumes were cloned is kept until those volumes no longer need it.
func (p *Planner) discard(c *catalogv1.Checkpoint) {
	if p.neededForResume(c) {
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
		p.putVolume(v, next, "drops a checkpoint snapshot")
	}
	if v := p.st.Volumes.Get(c.GetMemoryVolumeId()); v != nil {
		left = true
		next := proto.CloneOf(v)
		next.Removing = true
		p.putVolume(v, next, "is no longer needed")
	}
	if left { // wait until the snapshots and the memory volume are gone
		p.wait()
		return
	}
	if c.GetState() == cpFailed && p.st.Machines.Get(c.GetMachineId()) != nil && !p.checkpointStateOlderThan(c, failedCheckpointTTL) {
		return
	}
	p.st.Checkpoints.Delete(c.GetMeta().GetId())
	p.act(Action{Why: fmt.Sprintf("checkpoint %s removed", c.GetMeta().GetName()), Delete: []proto.Message{c}})
}

// dropSnapshot removes a snapshot from volume v. A snapshot that was requested but never taken is
// deleted immediately. Any other snapshot is marked for removal once no volume uses it as its base.
func dropSnapshot(v *catalogv1.Volume, id uint32) {
	if s := record.Snapshot(v, id); record.Taken(s) {
		s.Removing = true
		return
	}
	v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s *argonv1.Snapshot) bool { return s.GetId() == id })
}

func (p *Planner) putVolume(old, next *catalogv1.Volume, what string) {
	if proto.Equal(old, next) {
		return
	}
	p.ledger.PutVolume(next)
	p.act(Action{Why: fmt.Sprintf("volume %s %s", next.GetMeta().GetName(), what), Put: []proto.Message{next}})
}

// schedule requests a checkpoint of a machine when one is due, and prunes the oldest scheduled
// checkpoints.
func (p *Planner) schedule(m *catalogv1.Machine) {
	every := m.GetSpec().GetCheckpointInterval().AsDuration()
	busy, ready := workload.PendingCheckpoint(p.st, m) != nil, []*catalogv1.Checkpoint{}
	due := p.due(m.GetStatus().GetSince(), every)
	for _, c := range workload.CheckpointsOf(p.st, m.GetMeta().GetId()) {
		if c.GetPurpose() != scheduled {
			continue
		}
		due = due && p.due(c.GetMeta().GetCreated(), every)
		if c.GetState() == cpReady && !p.neededForResume(c) {
			ready = append(ready, c)
		}
	}
	for keep := int(max(1, m.GetSpec().GetCheckpointsKept())); len(ready) > keep; ready = ready[1:] {
		p.removeCheckpoint(ready[0])
	}
	if every == 0 || busy || !record.Running(m) || !record.ToRun(m) || m.GetAssignment().GetMigration() != nil || !due {
		return
	}
	c, memory, err := workload.NewCheckpoint(p.st, m, "", scheduled, workload.CheckpointIDs{
		Checkpoint: catalog.NewID(), Memory: catalog.NewID(),
	}, p.now)
	if err != nil {
		p.wait()
		p.act(Action{Why: "scheduled checkpoint failed", EventOnly: true, Events: []*argonv1.Event{
			record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "checkpoint-failed", "create scheduled checkpoint: "+err.Error()),
		}})
		return
	}
	p.act(Action{
		Why:    fmt.Sprintf("checkpoint %s of machine %s is due", c.GetMeta().GetName(), m.GetMeta().GetName()),
		Create: []proto.Message{c, memory},
	})
}
