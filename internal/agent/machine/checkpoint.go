package machine

import (
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file contains the pure decision functions for taking checkpoints and resuming from them.
//
// One daemon process takes a checkpoint from start to finish. If the daemon restarts in between,
// the checkpoint is abandoned. A checkpoint becomes valid with the transaction that marks it ready.
// For a suspend, that transaction also sets the machine to resume from the checkpoint. The guest
// stays paused from the time its memory is saved, and is killed only after the commit. At any time,
// therefore, either the guest or the saved memory holds the machine's state, but never both.

const (
	cpRequested = argonv1.CheckpointState_CHECKPOINT_STATE_REQUESTED
	cpTaking    = argonv1.CheckpointState_CHECKPOINT_STATE_TAKING
	cpReady     = argonv1.CheckpointState_CHECKPOINT_STATE_READY
)

// checkpointStep is the next action for a checkpoint.
type checkpointStep uint8

const (
	noCheckpointStep checkpointStep = iota
	take
	// abandon fails a checkpoint that an earlier run of the daemon started.
	abandon
	// decline fails a suspend whose guest has ended. The machine then handles the end as usual.
	decline
)

func (s checkpointStep) String() string {
	return [...]string{"none", "take", "abandon", "decline"}[s]
}

// nextForCheckpoint returns the next step for a checkpoint. The begun parameter is true if the
// current daemon process is taking the checkpoint.
func nextForCheckpoint(
	c *catalogv1.Checkpoint, m *catalogv1.Machine, serverID string, seen machineSeen, begun, allowed bool,
) checkpointStep {
	switch {
	case begun && record.BeingTaken(c):
		return take
	case c.GetState() == cpTaking && c.GetServerId() == serverID:
		return abandon
	case c.GetState() != cpRequested || !allowed || !reconcile.AssignedTo(m, serverID):
	case canBeSaved(c, m, seen):
		return take
	case record.ForSuspend(c) && !slices.ContainsFunc(seen.guests, func(g guestSeen) bool { return !g.exited }):
		return decline
	}
	return noCheckpointStep
}

// canBeSaved reports whether the machine's guest is running on this server and its desired state
// matches the checkpoint's purpose.
func canBeSaved(c *catalogv1.Checkpoint, m *catalogv1.Machine, seen machineSeen) bool {
	if m.GetRun().GetDesired() != record.DesiredFor(c) || m.GetRun().GetResume() != nil ||
		m.GetAssignment().GetMigration() != nil || len(seen.guests) != 1 || !seen.disks.ready {
		return false
	}
	g := seen.guests[0]
	return g.adopted && !g.exited && g.epoch == m.GetAssignment().GetEpoch() && g.phase.is == steady && g.status.State == hypervisor.Running
}

// nextForResume returns the next step for a machine that has no guest and should resume from a
// checkpoint.
func nextForResume(m *catalogv1.Machine, disks disksSeen) machineStep {
	switch {
	case !m.GetRun().GetResume().GetVerified():
		return check
	case disks.ready:
		return restore
	}
	return noMachineStep
}

// supersededByCheckpoint reports whether the machine must resume from its saved memory. If so, the
// guest g must not be unpaused.
//
// The result is true if the guest was saved for a suspend, or if its restore was interrupted. The
// result is false if the guest was fully restored from the requested checkpoint, even if the cached
// catalog view still shows the resume request.
func supersededByCheckpoint(m *catalogv1.Machine, g guestSeen) bool {
	return m.GetRun().GetResume() != nil && g.phase != guestPhase{restored, m.GetRun().GetResume().GetCheckpointId()}
}

// leftPaused reports whether a guest is paused and no job is about to resume it. This happens when
// the job that paused the guest fails, or when the daemon exits during that job.
func leftPaused(m *catalogv1.Machine, g guestSeen) bool {
	return m.GetAssignment().GetMigration() == nil &&
		(g.status.Reason == hypervisor.ByRequest || g.status.State == hypervisor.Migrated || neverRan(g))
}

// beingSuspended reports whether the catalog shows that the machine's memory is being saved for a
// suspend. This daemon process or an earlier one may have started the save. The guest must stay
// paused until the catalog shows that the suspend failed. Until then, a transaction that marks the
// suspend as successful could still be in flight.
func beingSuspended(st *catalog.State, m *catalogv1.Machine) bool {
	if !record.ToSuspend(m) {
		return false
	}
	c := workload.PendingCheckpoint(st, m)
	return c.GetState() == cpTaking && record.ForSuspend(c)
}
