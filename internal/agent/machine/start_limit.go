package machine

import (
	"cmp"
	"maps"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file rate-limits guest starts, so that a server that takes over forty machines does not boot
// them all in the same second.

// BootTime is how long a starting guest counts against the start limit. A guest's firmware and
// kernel use a full CPU during their first seconds.
const BootTime = 2 * time.Second

// admitStarts returns the waiting machines that may start now, highest priority first and then
// oldest first. The limit argument is the maximum number of guests that may start within BootTime,
// or zero for no limit. The begun argument holds the last start times of the machines that are not
// waiting.
func admitStarts(waiting []string, priority func(id string) int, begun []time.Time, limit int, now time.Time) []string {
	waiting = slices.Sorted(slices.Values(waiting)) // IDs sort in creation order.
	slices.SortStableFunc(waiting, func(a, b string) int { return cmp.Compare(priority(b), priority(a)) })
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

// mayBeBooting reports whether a workload's last start can still count against the start limit. A
// container has no firmware or kernel, so it stops counting as soon as its guest exists.
func mayBeBooting(m *catalogv1.Machine, hasGuest bool) bool {
	return m.GetKind() != record.KindContainer || !hasGuest
}

// planStarts adds the start jobs that the start limit admits.
func (p *Pass) planStarts() {
	var begun []time.Time
	for id, local := range p.rc.table.machines {
		if _, waits := p.starts[id]; !waits && mayBeBooting(p.plan.State.Machines.Get(id), len(local.guests) > 0) {
			begun = append(begun, local.lastStart)
		}
	}
	waiting := slices.Collect(maps.Keys(p.starts))
	priority := func(id string) int { return record.Priority(p.plan.State.Machines.Get(id)) }
	for _, id := range admitStarts(waiting, priority, begun, p.rc.startLimit, p.plan.Now) {
		p.rc.table.machines[id].lastStart = p.plan.Now
		p.plan.Add("machine/"+id, p.starts[id])
	}
}
