package controller

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file implements machine priorities and preemption. When capacity is short, it decides which
// machines are placed first and which machines are stopped to free capacity.

// byPriority stably sorts machine IDs into planning order, highest priority first.
func (p *Planner) byPriority(ids []string) {
	order := make(map[string]int, len(ids))
	for _, id := range ids {
		order[id] = record.Priority(p.st.Machines.Get(id))
	}
	slices.SortStableFunc(ids, func(a, b string) int { return cmp.Compare(order[b], order[a]) })
}

// preemptFor stops lower-priority machines to free capacity for a machine that fits nowhere. It
// returns a description of what the machine is waiting for, or "" if preemption cannot help.
func (p *Planner) preemptFor(m *catalogv1.Machine) (waits string) {
	id, own := m.GetMeta().GetId(), record.Priority(m)
	if own < 0 || own == 0 && !p.st.AnyOfLowPriority() {
		return ""
	}
	var names []string
	for other := range p.st.MachinesMoving() {
		if other.GetAssignment().GetMove().GetPreemptedBy() == id {
			names = append(names, nameFor(m, other))
		}
	}
	if len(names) == 0 {
		_, others := p.ledger.Preempt(workload.Demand(p.st, m), func(o *catalogv1.Machine) bool {
			return outranks(m, o) && record.ToRun(o) && o.GetAssignment().GetMove() == nil && o.GetAssignment().GetMigration() == nil
		})
		for _, o := range others {
			p.preempt(o, m)
			names = append(names, nameFor(m, o))
		}
	}
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf("waiting for lower-priority %s to stop", strings.Join(names, ", "))
}

// outranks reports whether m may preempt other. Every editor can choose the highest priority, so a
// workload yields to another project only if its own priority is low.
func outranks(m, other *catalogv1.Machine) bool {
	rank := record.Priority(other)
	return rank < record.Priority(m) && (rank < 0 || other.GetMeta().GetProject() == m.GetMeta().GetProject())
}

func (p *Planner) preempt(o, to *catalogv1.Machine) {
	next := proto.CloneOf(o)
	workload.RequestRestart(next.Assignment, p.now)
	next.Assignment.Move.PreemptedBy = to.GetMeta().GetId()
	message := fmt.Sprintf("is preempted by higher-priority %s", nameFor(o, to))
	p.putMachine(o, next, message, record.MachineEvent(o, argonv1.Severity_SEVERITY_WARNING, "machine-preempted", message))
}

// unassignPreempted unassigns a preempted machine that has stopped. The machine is placed again
// once there is capacity, after any machines of higher priority.
func (p *Planner) unassignPreempted(m *catalogv1.Machine) {
	p.wait()
	next := proto.CloneOf(m)
	to := nameFor(m, p.st.Machines.Get(m.GetAssignment().GetMove().GetPreemptedBy()))
	workload.Unassign(next.Assignment)
	p.setStatus(next, argonv1.MachineState_MACHINE_STATE_PENDING, fmt.Sprintf("preempted by %s", cmp.Or(to, "another machine")))
	p.putMachine(m, next, "was preempted and released its server")
}

// nameFor returns the name of another workload for use in the status or the events of m.
func nameFor(m, other *catalogv1.Machine) string {
	if other != nil && other.GetMeta().GetProject() != m.GetMeta().GetProject() {
		return "work in another project"
	}
	return other.GetMeta().GetName()
}
