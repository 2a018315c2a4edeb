package placement

import (
	"cmp"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Preempt finds a server on which an unschedulable workload would fit if other machines were
// stopped, and returns that server and those machines. It prefers victims with the lowest priority,
// and then those with the least memory. mayStop reports whether a machine may be preempted. If the
// returned list is empty, there is no such server.
//
// The cost is linear in the number of machines on suitable servers.
func (l *Ledger) Preempt(d Demand, mayStop func(*catalogv1.Machine) bool) (serverID string, others []*catalogv1.Machine) {
	all := l.candidates()
	must, err := d.conditions(l.st)
	if err != nil {
		return "", nil
	}
	t, least := l.chooser(&d), preemptionCost{}
	for i := range all {
		c := &all[i]
		if d.On != "" && d.On != c.id() || !t.suits(c, must) {
			continue
		}
		stopped, cost := l.selectVictims(t, c, mayStop)
		if stopped != nil && (others == nil || cost.compare(least) < 0) {
			serverID, others, least = c.id(), stopped, cost
		}
	}
	return serverID, others
}

// preemptionCost is the cost of stopping a set of machines.
type preemptionCost struct {
	priority int // highest priority among the machines
	memory   uint64
}

func (a preemptionCost) compare(b preemptionCost) int {
	return cmp.Or(cmp.Compare(a.priority, b.priority), cmp.Compare(a.memory, b.memory))
}

// selectVictims returns the machines that must stop for the workload to fit on a server, or nil if
// preemption would not free enough.
func (l *Ledger) selectVictims(
	t *chooser, c *candidate, mayStop func(*catalogv1.Machine) bool,
) (stopped []*catalogv1.Machine, cost preemptionCost) {
	var there []*catalogv1.Machine
	for m := range l.st.MachinesOn(c.id()) {
		if m.GetAssignment().GetServerId() == c.id() && mayStop(m) && (!c.xen || isDomain(l.st, m, c.server) == t.usesXen(c)) {
			there = append(there, m)
		}
	}
	slices.SortStableFunc(there, func(a, b *catalogv1.Machine) int {
		return cmp.Or(cmp.Compare(record.Priority(a), record.Priority(b)),
			cmp.Compare(NeedOf(b).MemoryBytes, NeedOf(a).MemoryBytes))
	})
	cpus, memory := t.free(c)
	cost.priority = -1 << 31
	for _, m := range there {
		if cpus >= t.CPUs && memory >= t.memoryNeeded(c) {
			break
		}
		need := NeedOf(m)
		cpus += need.CPUs
		memory += need.MemoryOn(c.server)
		stopped = append(stopped, m)
		cost.priority, cost.memory = max(cost.priority, record.Priority(m)), cost.memory+need.MemoryBytes
	}
	if cpus < t.CPUs || memory < t.memoryNeeded(c) {
		return nil, cost
	}
	return stopped, cost
}
