package controller

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/workload"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
)

// This file is for when there is not room for all: who is placed first, and who is stopped
// for it.

// byPriority orders machines as they are planned for: what is to run first, then as before.
func (p *Planner) byPriority(ids []string) {
	order := make(map[string]int, len(ids))
	for _, id := range ids {
		order[id] = record.Priority(p.st.Machines.Get(id))
	}
	slices.SortStableFunc(ids, func(a, b string) int { return cmp.Compare(order[b], order[a]) })
}

// makeRoom has machines of lower priorities stop, so that one has room that fits nowhere. It
// returns what that waits for; empty: nothing helps it.
func (p *Planner) makeRoom(m *argonv1.Machine) (waits string) {
	id, own := m.GetMeta().GetId(), record.Priority(m)
	if own < 0 || own == 0 && !p.st.AnyOfLowPriority() {
		return ""
	}
	var names []string
	for other := range p.st.MachinesMoving() {
		if other.GetAssignment().GetMove().GetPreemptedBy() == id {
			names = append(names, other.GetMeta().GetName())
		}
	}
	if len(names) == 0 {
		_, others := p.ledger.Preempt(machines.Demand(p.st, m), func(o *argonv1.Machine) bool {
			return record.Priority(o) < own && record.ToRun(o) && o.GetAssignment().GetMove() == nil && o.GetAssignment().GetMigration() == nil
		})
		for _, o := range others {
			p.orderToYield(o, m)
			names = append(names, o.GetMeta().GetName())
		}
	}
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf("waits until %s, of a lower priority, has stopped", strings.Join(names, ", "))
}

func (p *Planner) orderToYield(o, to *argonv1.Machine) {
	next := proto.CloneOf(o)
	workload.OrderRestart(next.Assignment, p.now)
	next.Assignment.Move.PreemptedBy = to.GetMeta().GetId()
	message := fmt.Sprintf("is stopped so that %s has room, which is of a higher priority", to.GetMeta().GetName())
	p.putMachine(o, next, message, record.MachineEvent(o, argonv1.Severity_SEVERITY_WARNING, "machine-yields", message))
}

// yield takes a machine off its server that has stopped for another one. It is placed again once
// there is room: those of a higher priority come first.
func (p *Planner) yield(m *argonv1.Machine) {
	p.wait()
	next := proto.CloneOf(m)
	to := p.st.Machines.Get(m.GetAssignment().GetMove().GetPreemptedBy()).GetMeta().GetName()
	workload.Unassign(next.Assignment)
	p.setStatus(next, argonv1.MachineState_MACHINE_STATE_PENDING, fmt.Sprintf("it gave its room to %s", cmp.Or(to, "another one")))
	p.putMachine(m, next, "has stopped, and gives its room to another one")
}
