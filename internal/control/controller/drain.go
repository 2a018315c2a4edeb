package controller

import (
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/workload"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file empties servers that are drained. How a machine gets from one server
// to another is its agent's: the plan only gives the order, to go while it runs
// (Assignment.migration), or, where that can't be, to stop here and start elsewhere
// (Assignment.move), which it takes back once the machine has arrived.

// drained reports whether machines are to leave a server: it is to be emptied, or not for them.
func (p *Planner) drained(serverID string) bool {
	s := p.st.Servers.Get(serverID)
	return s.GetDrain() != nil || record.LacksRole(s, record.RoleCompute)
}

// emptied says why.
func emptied(s *argonv1.Server) string {
	if s.GetDrain() != nil {
		return "is drained"
	}
	return "runs no machines any more"
}

// badDisk reports whether a replica's disk is not used.
func (p *Planner) badDisk(r *argonv1.Replica) bool {
	return record.OnBadDisk(p.st.Servers.Get(r.GetServerId()), r)
}

// evacuated reports whether replicas are to leave a server, too.
func (p *Planner) evacuated(serverID string) bool { return evacuated(p.st.Servers.Get(serverID)) }

func evacuated(s *argonv1.Server) bool {
	return s.GetDrain().GetEvacuate() || record.LacksRole(s, record.RoleStore)
}

// beginMove orders a machine to leave, if there is a place for it and not too many
// are under way already. A machine that fits nowhere stays and runs.
func (p *Planner) beginMove(m *argonv1.Machine) {
	p.wait() // until it is on its way
	from := m.GetAssignment().GetServerId()
	server := p.st.Servers.Get(from)
	if p.moving(from) >= record.Parallel(server.GetDrain()) || record.Running(m) && machines.BeingSaved(p.st, m) != nil {
		return
	}
	if g := p.st.Apps.Get(m.GetInstanceOf().GetAppId()); g != nil && record.Well(m) && p.spare(g, slices.Collect(p.st.CopiesOf(g.GetMeta().GetId()))) < 1 {
		return // until others of it do what they should
	}
	if workload.ToldToStay(server, m.GetAssignment()) {
		p.stays(m, "its migration was cancelled: stop it, or migrate it again")
		return
	}
	next := proto.CloneOf(m)
	message := fmt.Sprintf("leaves server %s, which %s", p.name(from), emptied(server))
	to, err := p.whileItRuns(m)
	if err == nil {
		workload.OrderMigration(next.Assignment, catalog.NewID(), to, p.now, workload.MigrationTime)
		message += ", and runs on"
		p.putMachine(m, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-moves", message))
		return
	}
	if why := p.nowhere(m); why != "" {
		p.stays(m, why)
		return
	}
	workload.OrderMove(next.Assignment, p.now)
	message += fmt.Sprintf(": it is stopped here and started elsewhere, as %v", err)
	p.putMachine(m, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-moves", message))
}

// whileItRuns chooses the server that a machine can go to while it runs, or says
// why it can't. One attempt that failed is enough, unless it failed with the
// server that it went to.
func (p *Planner) whileItRuns(m *argonv1.Machine) (serverID string, err error) {
	failed := workload.FailedToLeave(p.st.Servers.Get(m.GetAssignment().GetServerId()), m.GetAssignment())
	switch {
	case record.IsContainer(m):
		return "", errors.New("it is a copy of a program")
	case !record.Running(m):
		return "", errors.New("it does not run")
	case !hardware.Moves(m.GetSpec().GetModel()):
		return "", errors.New("its disks are on NVMe")
	case failed != nil && placement.Alive(p.st, failed.GetToServerId()):
		return "", fmt.Errorf("its migration failed: %s", failed.GetFailure())
	}
	return machines.PlaceElsewhere(p.settled(m), m)
}

// nowhere says why a machine could not run elsewhere now; empty if it could.
func (p *Planner) nowhere(m *argonv1.Machine) string {
	if waits := p.waitsForDisk(m); waits != "" {
		return waits
	}
	if _, err := machines.Place(p.settled(m), m); err != nil {
		return err.Error()
	}
	return ""
}

// settled is the cluster as it will be once those on their way, but one, have a
// place: what they will take is not free.
func (p *Planner) settled(but *argonv1.Machine) *placement.Ledger {
	ledger := p.ledger.Fork()
	for m := range p.st.MachinesMoving() {
		if m.GetMeta().GetId() == but.GetMeta().GetId() || !record.Leaving(m.GetAssignment()) {
			continue
		}
		if to, err := machines.Place(ledger, m); err == nil {
			next := proto.CloneOf(m)
			next.Assignment.ServerId = to
			ledger.PutMachine(next)
		}
	}
	return ledger
}

// goBack takes the order back from a machine that was stopped, and now fits nowhere
// else: it starts again where it was.
func (p *Planner) goBack(m *argonv1.Machine, why string) {
	next := proto.CloneOf(m)
	next.Assignment.Move = nil
	message := fmt.Sprintf("starts again on server %s, which %s: %s", p.name(m.GetAssignment().GetServerId()), emptied(p.st.Servers.Get(m.GetAssignment().GetServerId())), why)
	p.putMachine(m, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-stays", message))
}

// moving counts the machines on their way from a server, running or not.
func (p *Planner) moving(from string) int {
	n := 0
	for range p.st.MachinesFrom(from) {
		n++
	}
	for m := range p.st.MachinesOn(from) {
		if m.GetAssignment().GetMigration() != nil && m.GetAssignment().GetServerId() == from && m.GetAssignment().GetMove().GetFromServerId() != from {
			n++
		}
	}
	return n
}

// stays tells why a machine can't leave a drained server, once.
func (p *Planner) stays(m *argonv1.Machine, why string) {
	message := fmt.Sprintf("stays on server %s, which %s: %s", p.name(m.GetAssignment().GetServerId()), emptied(p.st.Servers.Get(m.GetAssignment().GetServerId())), why)
	p.act(Action{
		Why: fmt.Sprintf("machine %s %s", m.GetMeta().GetName(), message), OnlyNews: true,
		Events: []*argonv1.Event{record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-stays", message)},
	})
}

// endMove takes the order back.
func (p *Planner) endMove(m *argonv1.Machine) {
	next := proto.CloneOf(m)
	next.Assignment.Move = nil
	message := fmt.Sprintf("moved from server %s to %s", p.name(m.GetAssignment().GetMove().GetFromServerId()), p.name(m.GetAssignment().GetServerId()))
	p.putMachine(m, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-moved", message))
}
