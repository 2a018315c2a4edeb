package machine

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file decides about checkpoints, and about machines that go on from one:
// functions without effects.
//
// A checkpoint is taken by one run of one server's agent, from its beginning to
// its end, or not at all: what an earlier run has begun is given up. It counts
// from the change of the records on that says so; that of a machine which is
// suspended also makes the machine one that goes on from there, and the guest,
// which has stood still since its memory was saved, is killed only after that.
// So there is the guest or the memory, never none and never both.

const (
	cpWanted = argonv1.CheckpointState_CHECKPOINT_STATE_REQUESTED
	cpTaking = argonv1.CheckpointState_CHECKPOINT_STATE_TAKING
	cpReady  = argonv1.CheckpointState_CHECKPOINT_STATE_READY
)

// checkpointStep is what to do next with a checkpoint.
type checkpointStep uint8

const (
	letBe checkpointStep = iota
	take
	// abandon ends one that an earlier run has begun.
	abandon
)

func (s checkpointStep) String() string {
	return [...]string{"let be", "take", "abandon"}[s]
}

// nextForCheckpoint names a checkpoint's next step. begun: this run is taking it.
func nextForCheckpoint(c *argonv1.Checkpoint, m *argonv1.Machine, serverID string, seen machineSeen, begun, allowed bool) checkpointStep {
	switch {
	case begun && record.BeingTaken(c):
		return take
	case c.GetState() == cpTaking && c.GetServerId() == serverID:
		return abandon
	case c.GetState() == cpWanted && allowed && reconcile.AssignedTo(m, serverID) && canBeSaved(c, m, seen):
		return take
	}
	return letBe
}

// canBeSaved reports whether the machine's guest is here, runs, and is wanted so.
func canBeSaved(c *argonv1.Checkpoint, m *argonv1.Machine, seen machineSeen) bool {
	if m.GetRun().GetDesired() != record.WantedFor(c) || m.GetRun().GetResume() != nil || m.GetAssignment().GetMigration() != nil || len(seen.guests) != 1 || !seen.disks.ready {
		return false
	}
	g := seen.guests[0]
	return g.adopted && !g.exited && g.epoch == m.GetAssignment().GetEpoch() && g.phase.is == steady && g.status.State == hypervisor.Running
}

// nextForSleeper decides about a machine without a guest that is to go on from a
// checkpoint.
func nextForSleeper(m *argonv1.Machine, disks disksSeen) machineStep {
	switch {
	case !m.GetRun().GetResume().GetVerified():
		return check
	case disks.ready:
		return restore
	}
	return rest
}

// superseded reports whether the memory of a machine is in the store, so that a
// guest of it must not go on: it was saved for that, or was begun to be made of
// it and its maker is gone. A view that is behind still shows the order that the
// guest was made by.
func superseded(m *argonv1.Machine, g guestSeen) bool {
	return m.GetRun().GetResume() != nil && g.phase != guestPhase{restored, m.GetRun().GetResume().GetCheckpointId()}
}

// leftStanding reports whether a guest stands still and nobody is about to make it
// go on: whoever was is gone, or has failed.
func leftStanding(m *argonv1.Machine, g guestSeen) bool {
	return m.GetAssignment().GetMigration() == nil && (g.status.Reason == hypervisor.ByRequest || g.status.State == hypervisor.Left || neverRan(g))
}

// beingSuspended reports whether a machine's memory is being saved to suspend it, by
// whichever run of the daemon. Its guest may go on only once the record says that
// it was not: the change that says it was could still be on its way.
func beingSuspended(st *catalog.State, m *argonv1.Machine) bool {
	if !record.ToSuspend(m) {
		return false
	}
	c := machines.BeingSaved(st, m)
	return c.GetState() == cpTaking && record.ForSuspend(c)
}
