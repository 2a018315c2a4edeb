package machine

import (
	"fmt"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file contains the pure decision functions for live migration. docs/decisions/0022 lists what
// can fail at each step.

const (
	preparing = argonv1.MigrationPhase_MIGRATION_PHASE_PREPARING
	copying   = argonv1.MigrationPhase_MIGRATION_PHASE_COPYING
)

// isMigrationTarget reports whether a local guest is the target of the machine's current migration.
// Such a guest may exist but must not run.
func isMigrationTarget(m *catalogv1.Machine, serverID string, g guestSeen) bool {
	return reconcile.MigratesTo(m, serverID) && m.GetAssignment().GetMigration().GetEpoch() == g.epoch
}

// checkIncomingMigration returns nil if the machine is being migrated from the given server to the
// given guest on this server, and an error otherwise.
func checkIncomingMigration(st *catalog.State, serverID, from, guestID string) error {
	if st != nil {
		for m := range st.MachinesOn(serverID) {
			mig := m.GetAssignment().GetMigration()
			if reconcile.MigratesTo(m, serverID) && reconcile.AssignedTo(m, from) && mig.GetPhase() == copying &&
				GuestID(m.GetMeta().GetId(), mig.GetEpoch()) == guestID {
				return nil
			}
		}
	}
	return fmt.Errorf("guest %q is not expecting a migration from server %s", guestID, from)
}

// shouldResumeAfterMigration reports whether a guest should run again after a migration paused it
// or detached its disks. The caller has checked that the machine's record assigns the machine to
// this guest. No other guest can therefore own the machine while this server holds its lease.
//
// On the target server, the guest resumes because the handover was committed. On the source server,
// the guest resumes once its migration has been removed from the machine's record, because the
// handover can then no longer commit. The source guest resumes even if a newer migration has been
// requested since.
func shouldResumeAfterMigration(m *catalogv1.Machine, g guestSeen) bool {
	switch mig := m.GetAssignment().GetMigration(); {
	case g.phase.is == arriving:
		return true
	case mig != nil && (g.phase.of == "" || g.phase.of == mig.GetId()):
		return false
	}
	return handsOver(g) || g.status.State == hypervisor.Switchover || g.status.State == hypervisor.Migrated
}

// justArrived reports whether a machine has migrated to this server and the time at which it
// resumed is not recorded yet.
func justArrived(m *catalogv1.Machine, serverID string, g guestSeen) bool {
	last := m.GetAssignment().GetLastMigration()
	return reconcile.AssignedTo(m, serverID) && last.GetToServerId() == serverID && last.GetFailure() == "" && last.GetResumed() == nil &&
		g.adopted && !g.exited && !inTransit(g) && g.status.State != hypervisor.ShutDown
}

// beingSent reports whether a guest is paused briefly by its outgoing migration.
func beingSent(m *catalogv1.Machine, g guestSeen) bool {
	return m.GetAssignment().GetMigration() != nil && g.phase.of == m.GetAssignment().GetMigration().GetId() &&
		g.status.Reason == hypervisor.ByRequest
}

// inTransit reports whether the guest's status is meaningless because of a migration. On the source
// server, the guest is only briefly paused. On the target server, the guest does not own the
// machine yet.
func inTransit(g guestSeen) bool {
	switch g.status.State {
	case hypervisor.Receiving, hypervisor.Switchover, hypervisor.Migrated:
		return true
	}
	return g.phase.is == arriving || handsOver(g)
}

// longSwitchover reports whether the last step of an outgoing migration has paused the guest for too long to hide.
func longSwitchover(g guestSeen) bool {
	return g.longPause && (g.status.State == hypervisor.Switchover || g.status.State == hypervisor.Migrated)
}

// handsOver reports whether a guest has released its disks for a migration. It returns false if the
// guest's process is halted (stopped by a signal). Such a guest can neither finish nor cancel the
// migration, so it is killed like any other halted guest.
func handsOver(g guestSeen) bool {
	return g.phase.is == handingOver && g.status.State != hypervisor.Halted
}

// migrationStep is the source server's next action for a migration.
type migrationStep uint8

const (
	noMigrationStep migrationStep = iota
	// send transfers the guest and hands the machine over to the target.
	send
	// abortMigration removes the migration from the machine's record.
	abortMigration
)

func (s migrationStep) String() string { return [...]string{"none", "send", "abort"}[s] }

// migrationSeen is the state of a migration as observed on the source server.
type migrationSeen struct {
	// guest is the machine's current guest, or nil if it has none on this server.
	guest *guestSeen
	// sending is set if the current daemon process is sending the guest.
	sending bool
	// unattached is set if some of the machine's disks are not attached here yet, because the
	// machine has only just migrated to this server.
	unattached bool
	// target is the name of the target server.
	target      string
	targetAlive bool
	// elapsed is how long the current daemon process has known about the migration.
	elapsed time.Duration
}

// nextForMigration returns the source server's next step and, for abortMigration, the reason.
func nextForMigration(m *catalogv1.Machine, serverID string, seen migrationSeen, allowed bool) (step migrationStep, why string) {
	mig := m.GetAssignment().GetMigration()
	if mig == nil || !reconcile.AssignedTo(m, serverID) || !allowed {
		return noMigrationStep, ""
	}
	// The deadline was set by another server, whose clock may differ, so convert it to a duration
	// and measure that locally.
	limit := mig.GetDeadline().AsTime().Sub(mig.GetSince().AsTime())
	g := seen.guest
	switch {
	case mig.GetCancel():
		return abortMigration, "migration was canceled"
	case !record.ToRunHere(m):
		return abortMigration, "machine is stopping"
	case !seen.targetAlive:
		return abortMigration, fmt.Sprintf("server %s was lost", seen.target)
	case seen.elapsed >= limit:
		return abortMigration, fmt.Sprintf("migration timed out after %v", limit.Round(time.Second))
	case g == nil || g.exited || g.status.State == hypervisor.ShutDown:
		return abortMigration, "guest exited"
	case seen.sending:
		return send, ""
	case !g.adopted || shouldResumeAfterMigration(m, *g) || mig.GetPhase() == preparing:
		return noMigrationStep, ""
	case mig.GetPhase() == copying && !inTransit(*g) && seen.unattached:
		return noMigrationStep, ""
	case mig.GetPhase() == copying && !inTransit(*g):
		return send, ""
	}
	return abortMigration, "source server was interrupted"
}
