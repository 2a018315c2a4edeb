package controller

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file names and removes the standbys of fault-tolerant machines, and assigns a machine to its standby (docs/decisions/0130).

// maxStandbyDelay limits the wait for a new standby, which doubles with each failure after the first.
const maxStandbyDelay = 5 * time.Minute

// protect gives a machine the standby that it needs, and reports whether that has changed the record.
func (p *Planner) protect(m *catalogv1.Machine) bool {
	standby := record.StandbyOf(m)
	if standby == nil && !record.FaultTolerant(m.GetSpec()) || record.TakingOver(m) {
		return false
	}
	if !placement.Alive(p.st, m.GetAssignment().GetServerId()) {
		return false // The standby may be about to take over.
	}
	blocker := workload.StandbyBlocker(p.st, m)
	id, last := standby.GetServerId(), m.GetAssignment().GetUnprotected()
	if standby == nil {
		// The primary counts the loss of the standby's server as a failed stream, but that must not delay the next standby.
		if id = last.GetServerId(); id == "" || last.GetFailures() == 0 || !p.lost(id) {
			return blocker == "" && p.mayRetry(last) && p.addStandby(m)
		}
	}
	switch server := p.st.Servers.Get(id); {
	case server == nil || p.lost(id):
		blocker = fmt.Sprintf("server %s, which held its standby, is lost", p.name(id))
	case server.GetDrain() != nil || record.LacksRole(server, record.RoleCompute):
		blocker = fmt.Sprintf("server %s, which held its standby, %s", p.name(id), drainReason(server))
	case workload.CheckServerLabels(m, server) != nil:
		blocker = workload.CheckServerLabels(m, server).Error()
	case standby.GetPhase() == record.StandbyValid && record.ToRunHere(m) && !record.HasGuest(m):
		return false // The primary has lost the guest, and is about to report that.
	}
	if blocker == "" {
		return false
	}
	next := proto.CloneOf(m)
	if record.Unprotect(next, blocker, false, p.now); p.mustLeave(m) {
		next.Assignment.Unprotected.ServerId = m.GetAssignment().GetServerId()
	}
	p.putMachine(m, next, "has no standby: "+blocker, record.UnprotectedEvents(m, next)...)
	return true
}

func (p *Planner) mayRetry(last *catalogv1.Unprotected) bool {
	return last.GetFailures() < 2 || p.due(last.GetSince(), min(time.Second<<min(last.GetFailures()-2, 16), maxStandbyDelay))
}

func (p *Planner) addStandby(m *catalogv1.Machine) bool {
	next := proto.CloneOf(m)
	serverID, err := workload.PlaceStandby(p.ledger, m)
	switch {
	case err != nil:
		p.at(p.now.Truncate(time.Second).Add(time.Second))
		last := m.GetAssignment().GetUnprotected()
		if last.GetReason() == fieldlimit.Truncate(err.Error()) {
			return false
		}
		record.Unprotect(next, err.Error(), false, p.now)
		next.Assignment.Unprotected.Failures = last.GetFailures() // A hostile standby can make itself ineligible for a moment.
		p.putMachine(m, next, "has no standby: "+err.Error())
	case !m.GetStatus().GetTrackable():
		// The target of a migration is trackable. The attempt counts as a failure in case it is not.
		const why = "is migrating, because its guest was not started for fault tolerance"
		record.Unprotect(next, "it "+why, true, p.now)
		workload.RequestMigration(next.Assignment, catalog.NewID(), serverID, p.now, workload.DefaultMigrationTimeout)
		p.putMachine(m, next, why, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-moving", why))
	default:
		next.Assignment.Standby = &catalogv1.Standby{
			Id: catalog.NewID(), ServerId: serverID, Epoch: m.GetAssignment().GetEpoch(), Phase: record.StandbyNamed,
			Since: timestamppb.New(p.now), Acceleration: m.GetStatus().GetAcceleration(), MachineType: m.GetStatus().GetMachineType(),
		}
		p.putMachine(m, next, "gets a standby on "+p.name(serverID))
	}
	p.actions[len(p.actions)-1].untracked = true // Any server may have gained capacity.
	return true
}

// takeOver assigns a machine that has lost its guest to its standby, or waits for the standby's server. It returns false if the
// machine must boot instead. next is the record that the caller is preparing, and cause describes the loss.
func (p *Planner) takeOver(m, next *catalogv1.Machine, cause string, events []*argonv1.Event) bool {
	serverID := workload.TakeoverServer(m)
	if !p.st.Servers.Has(serverID) || p.lost(serverID) {
		return false
	}
	if !placement.Alive(p.st, serverID) { // The server is within a grace period.
		p.wait()
		return true
	}
	standby := next.GetAssignment().GetStandby()
	next.Assignment.FormerServerId = workload.PromisedServer(p.st, m)
	workload.Assign(next.Assignment, serverID)
	standby.Epoch, standby.Phase, standby.Since = next.GetAssignment().GetEpoch(), record.StandbyTakingOver, timestamppb.New(p.now)
	if next.Assignment.Standby = standby; next.GetFailoverTarget().GetServerId() == serverID {
		next.FailoverTarget = nil
	}
	to := "continuing on " + p.name(serverID)
	p.setStatus(next, argonv1.MachineState_MACHINE_STATE_PENDING, join(cause, to))
	events = append(events, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-placed", to))
	p.putMachine(m, next, "is "+to, events...)
	return true
}

// guestLost plans a machine whose primary has reported the loss of the guest's process.
func (p *Planner) guestLost(m *catalogv1.Machine) {
	const cause = "the guest's process has ended unexpectedly"
	next := proto.CloneOf(m)
	event := record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-lost", cause)
	if record.ToRun(m) && p.takeOver(m, next, cause, []*argonv1.Event{event}) {
		return
	}
	record.Unprotect(next, cause, false, p.now)
	p.putMachine(m, next, "has no standby: "+cause)
}
