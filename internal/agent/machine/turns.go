package machine

import (
	"slices"
	"time"
)

// This file decides whose guests are started now, where many are to be at once: a
// server that takes over forty machines must not have forty boot in one second.

// BootTime is for how long a guest that is being started keeps others waiting. Its
// firmware and its kernel take a processor whole in their first seconds.
const BootTime = 2 * time.Second

// turns chooses whose guests are started now, of the machines that wait for it: the
// oldest first, so that no more than limit are started within BootTime. begun has when
// that was last done for others. limit 0: there is none.
func turns(waiting []string, begun []time.Time, limit int, now time.Time) []string {
	waiting = slices.Sorted(slices.Values(waiting)) // ids are in the order of creation
	if limit == 0 {
		return waiting
	}
	for _, at := range begun {
		if now.Sub(at) < BootTime {
			limit--
		}
	}
	return waiting[:min(len(waiting), max(limit, 0))]
}

// planStarts adds the starts whose turn it is.
func (p *Pass) planStarts() {
	var begun []time.Time
	for id, local := range p.rc.table.machines {
		if _, waits := p.starts[id]; !waits {
			begun = append(begun, local.begunAt)
		}
	}
	waiting := make([]string, 0, len(p.starts))
	for id := range p.starts {
		waiting = append(waiting, id)
	}
	for _, id := range turns(waiting, begun, p.rc.startLimit, p.plan.Now) {
		p.rc.table.machines[id].begunAt = p.plan.Now
		p.plan.Add("machine/"+id, p.starts[id])
	}
}
