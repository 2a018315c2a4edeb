package machine

import (
	"fmt"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file decides what to do next with a machine that goes to another server
// while it runs: functions without effects. docs/decisions/0022 has the table of
// what can fail at each step.

const (
	preparing = argonv1.MigrationPhase_MIGRATION_PHASE_PREPARING
	copying   = argonv1.MigrationPhase_MIGRATION_PHASE_COPYING
)

// expected reports whether a guest here is the one that a machine on its way is to
// become. It may be here, and must not run.
func expected(m *argonv1.Machine, serverID string, g guestSeen) bool {
	return reconcile.MigratesTo(m, serverID) && m.GetAssignment().GetMigration().GetEpoch() == g.epoch
}

// awaitsState returns why no guest of this server waits for a state that another one
// sends; nil: the machine is that server's, and on its way here.
func awaitsState(st *catalog.State, serverID, from, guestID string) error {
	if st != nil {
		for m := range st.MachinesOn(serverID) {
			mig := m.GetAssignment().GetMigration()
			if reconcile.MigratesTo(m, serverID) && reconcile.AssignedTo(m, from) && mig.GetPhase() == copying && GuestID(m.GetMeta().GetId(), mig.GetEpoch()) == guestID {
				return nil
			}
		}
	}
	return fmt.Errorf("no guest %q is awaited here from server %s", guestID, from)
}

// goesOn reports whether a guest that stands still because of a migration, or has
// let go of its disks for one, is to run. It is the machine's own by the record,
// so no other is, or will be while this server holds its lease: one that has
// arrived because its coming was recorded; one that was sent because the order to
// send it is gone, and with it what could still have made the other one the
// machine's own. A later order is none to send it by.
func goesOn(m *argonv1.Machine, g guestSeen) bool {
	switch mig := m.GetAssignment().GetMigration(); {
	case g.phase.is == arriving:
		return true
	case mig != nil && (g.phase.of == "" || g.phase.of == mig.GetId()):
		return false
	}
	return handsOver(g) || g.status.State == hypervisor.Leaving || g.status.State == hypervisor.Left
}

// justArrived reports whether it is still to be written down that a machine that
// came here goes on.
func justArrived(m *argonv1.Machine, serverID string, g guestSeen) bool {
	last := m.GetAssignment().GetLastMigration()
	return reconcile.AssignedTo(m, serverID) && last.GetToServerId() == serverID && last.GetFailure() == "" && last.GetResumed() == nil &&
		g.adopted && !g.exited && !inTransit(g) && g.status.State != hypervisor.ShutDown
}

// beingSent reports whether a guest stands still for a moment because of what is
// done to send it.
func beingSent(m *argonv1.Machine, g guestSeen) bool {
	return m.GetAssignment().GetMigration() != nil && g.phase.of == m.GetAssignment().GetMigration().GetId() &&
		g.status.Reason == hypervisor.ByRequest
}

// inTransit reports whether nothing can be said of a guest: it stands still for a
// moment, or is not the machine's own yet.
func inTransit(g guestSeen) bool {
	switch g.status.State {
	case hypervisor.Receiving, hypervisor.Leaving, hypervisor.Left:
		return true
	}
	return g.phase.is == arriving || handsOver(g)
}

// handsOver reports whether a guest has let go of its disks to be sent. One whose
// process is halted can't be asked to stay, either: it is ended, as any other.
func handsOver(g guestSeen) bool {
	return g.phase.is == handingOver && g.status.State != hypervisor.Halted
}

// migrationStep is what the server that a machine runs on does next about its
// migration.
type migrationStep uint8

const (
	stay migrationStep = iota
	// send sends the guest, and makes the other one the machine's own.
	send
	// giveUp takes the order off the record.
	giveUp
)

func (s migrationStep) String() string { return [...]string{"stay", "send", "give up"}[s] }

// migrationSeen is what is known of a migration on the server that sends.
type migrationSeen struct {
	// guest is the machine's own; nil if it has none here.
	guest *guestSeen
	// sending: it is being sent by this run of the daemon.
	sending bool
	// unattached: not all of its disks are attached here yet; it came a moment
	// ago.
	unattached bool
	// target is the name of the server that it goes to.
	target      string
	targetAlive bool
	// lasts is for how long this run of the daemon has known of it.
	lasts time.Duration
}

// nextForMigration names the next step of the server that the machine runs on,
// and why it gives up.
func nextForMigration(m *argonv1.Machine, serverID string, seen migrationSeen, allowed bool) (step migrationStep, why string) {
	mig := m.GetAssignment().GetMigration()
	if mig == nil || !reconcile.AssignedTo(m, serverID) || !allowed {
		return stay, ""
	}
	// How long it may last is said by one server and kept by another, whose clock
	// may show another time: what counts is this server's stopwatch.
	limit := mig.GetDeadline().AsTime().Sub(mig.GetSince().AsTime())
	g := seen.guest
	switch {
	case mig.GetCancel():
		return giveUp, "it was cancelled"
	case !record.ToRunHere(m):
		return giveUp, "the machine is to stop"
	case !seen.targetAlive:
		return giveUp, fmt.Sprintf("server %s was lost", seen.target)
	case seen.lasts >= limit:
		return giveUp, fmt.Sprintf("it was not done after %v", limit.Round(time.Second))
	case g == nil || g.exited || g.status.State == hypervisor.ShutDown:
		return giveUp, "the guest has ended"
	case seen.sending:
		return send, ""
	case !g.adopted || goesOn(m, *g) || mig.GetPhase() == preparing:
		return stay, ""
	case mig.GetPhase() == copying && !inTransit(*g) && seen.unattached:
		return stay, ""
	case mig.GetPhase() == copying && !inTransit(*g):
		return send, ""
	}
	return giveUp, "the server that sent it was interrupted"
}
