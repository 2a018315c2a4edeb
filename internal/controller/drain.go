package controller

import (
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file moves machines off drained servers. The planner only requests each move, and the agents
// perform it. The planner requests a live migration (Assignment.migration) if possible. Otherwise
// it requests a stop followed by a start on another server (Assignment.move). It clears
// Assignment.move once the machine has arrived.

// mustLeave reports whether a machine must leave its server, because the server is being drained or
// lacks the compute role.
func (p *Planner) mustLeave(m *catalogv1.Machine) bool {
	s := p.st.Servers.Get(m.GetAssignment().GetServerId())
	return s.GetDrain() != nil || record.LacksRole(s, record.RoleCompute) && record.ServerMount(m.GetSpec()) == nil
}

// drainReason describes why machines must leave a server.
func drainReason(s *argonv1.Server) string {
	if s.GetDrain() != nil {
		return "is drained"
	}
	return "no longer has the compute role"
}

// evacuated reports whether replicas must leave a server, because it is being evacuated or lacks
// the store role.
func (p *Planner) evacuated(serverID string) bool {
	return driver.Evacuated(p.st.Servers.Get(serverID))
}

// beginMove starts moving a machine if another server can take it and the limit on concurrent moves
// allows it. A machine that fits nowhere else keeps running where it is.
func (p *Planner) beginMove(m *catalogv1.Machine) {
	p.wait() // replan this machine until the move has started
	from := m.GetAssignment().GetServerId()
	server := p.st.Servers.Get(from)
	if p.awaitsTarget(m) {
		return
	}
	if p.moving(from) >= record.Parallel(server.GetDrain()) || record.Running(m) && workload.PendingCheckpoint(p.st, m) != nil {
		return
	}
	app := p.st.Apps.Get(m.GetInstanceOf().GetAppId())
	if app != nil && record.Healthy(m) &&
		p.disruptionBudget(app, slices.Collect(p.st.InstancesOf(app.GetMeta().GetId()))) < 1 {
		return // wait until more of the app's instances are healthy
	}
	if workload.DrainMigrationCanceled(server, m.GetAssignment()) {
		p.reportCannotMove(m, "migration was cancelled; stop the machine or migrate it again")
		return
	}
	next := proto.CloneOf(m)
	message := fmt.Sprintf("is leaving server %s, which %s", p.name(from), drainReason(server))
	to, err := p.migrationTarget(m)
	if err == nil {
		workload.RequestMigration(next.Assignment, catalog.NewID(), to, p.now, workload.DefaultMigrationTimeout)
		message += ", by live migration"
		p.putMachine(m, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-moving", message))
		return
	}
	if why := p.unplaceableReason(m); why != "" {
		p.reportCannotMove(m, why)
		return
	}
	if app != nil && !p.drainConnections(m) {
		return
	}
	workload.RequestMove(next.Assignment, p.now)
	message += fmt.Sprintf(": restarting it on another server because %v", err)
	p.putMachine(m, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-moving", message))
}

// migrationTarget chooses the target server for a live migration. If the machine cannot be
// live-migrated, the error says why. A failed live migration is not retried, unless the target
// server of that attempt has gone down or an outage has interrupted the attempt.
func (p *Planner) migrationTarget(m *catalogv1.Machine) (serverID string, err error) {
	failed := workload.FailedDrainMigration(p.st.Servers.Get(m.GetAssignment().GetServerId()), m.GetAssignment())
	switch {
	case record.IsContainer(m):
		return "", errors.New("it is a container, which cannot be live-migrated")
	case !workload.CanSend(m):
		return "", errors.New("it is not running")
	case !hardware.Migratable(m.GetSpec()):
		return "", fmt.Errorf("it uses %s, which prevent live migration", hardware.MigrationObstacle(m.GetSpec()))
	case failed != nil && placement.Alive(p.st, failed.GetToServerId()) && !p.interruptedByOutage(failed):
		return "", fmt.Errorf("live migration failed: %s", failed.GetFailure())
	}
	return workload.PlaceElsewhere(p.projectedLedger(m), m)
}

// interruptedByOutage reports whether an outage has affected either server of a live migration since
// the controller requested it.
func (p *Planner) interruptedByOutage(r *argonv1.MigrationReport) bool {
	outage := later(p.seen.lastOutage(r.GetFromServerId()), p.seen.lastOutage(r.GetToServerId()))
	return r.GetSince() != nil && outage.After(r.GetSince().AsTime())
}

// unplaceableReason returns why a machine cannot currently run on another server, or "" if it can.
func (p *Planner) unplaceableReason(m *catalogv1.Machine) string {
	if waits := p.waitsForDisk(m); waits != "" {
		return waits
	}
	if _, err := workload.Place(p.projectedLedger(m), m); err != nil {
		return err.Error()
	}
	return ""
}

// projectedLedger returns the capacity that the servers will have once all machines that are
// currently moving have been placed. The machine in the "but" argument is left out. Capacity that
// the other moving machines will need is therefore not counted as free.
func (p *Planner) projectedLedger(but *catalogv1.Machine) *placement.Ledger {
	ledger := p.ledger.Fork()
	for m := range p.st.MachinesMoving() {
		if m.GetMeta().GetId() == but.GetMeta().GetId() || !record.Leaving(m.GetAssignment()) {
			continue
		}
		if to, err := workload.Place(ledger, m); err == nil {
			workload.Reassign(ledger, m, to)
		}
	}
	return ledger
}

// cancelMove cancels the move of a machine that was stopped in order to move it, but that no longer
// fits on any other server. The machine restarts on its original server.
func (p *Planner) cancelMove(m *catalogv1.Machine, why string) {
	next := proto.CloneOf(m)
	next.Assignment.Move = nil
	message := fmt.Sprintf("is restarting on server %s, which %s: %s",
		p.name(m.GetAssignment().GetServerId()), drainReason(p.st.Servers.Get(m.GetAssignment().GetServerId())), why)
	p.putMachine(m, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-not-moved", message))
}

// moving counts the machines that are moving off a server, whether or not they are running.
func (p *Planner) moving(from string) int {
	n := 0
	for range p.st.MachinesFrom(from) {
		n++
	}
	for m := range p.st.MachinesOn(from) {
		if m.GetAssignment().GetMigration() != nil && m.GetAssignment().GetServerId() == from &&
			m.GetAssignment().GetMove().GetFromServerId() != from {
			n++
		}
	}
	return n
}

// reportCannotMove emits a one-time event that explains why a machine cannot leave a drained
// server.
func (p *Planner) reportCannotMove(m *catalogv1.Machine, why string) {
	message := fmt.Sprintf("cannot leave server %s, which %s: %s",
		p.name(m.GetAssignment().GetServerId()), drainReason(p.st.Servers.Get(m.GetAssignment().GetServerId())), why)
	p.act(Action{
		Why: fmt.Sprintf("%s %s %s", record.Noun(m), m.GetMeta().GetName(), message), EventOnly: true,
		Events: []*argonv1.Event{record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-not-moved", message)},
	})
}

// endMove clears the move request of a machine that has arrived on its new server.
func (p *Planner) endMove(m *catalogv1.Machine) {
	next := proto.CloneOf(m)
	next.Assignment.Move = nil
	message := fmt.Sprintf("moved from server %s to %s",
		p.name(m.GetAssignment().GetMove().GetFromServerId()), p.name(m.GetAssignment().GetServerId()))
	p.putMachine(m, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-moved", message))
}
