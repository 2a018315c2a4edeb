package machine

import (
	"cmp"
	"maps"
	"math"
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

// turnMemory is how long a project's last start affects its place in the queue.
const turnMemory = 10 * time.Minute

// orderStarts sorts the waiting machines so that projects take turns, and none can keep the others from starting theirs. The
// project whose last start is oldest goes first. Otherwise the order is by priority, and then by age.
func orderStarts(waiting []*catalogv1.Machine, lastStart map[string]time.Time) {
	slices.SortFunc(waiting, func(a, b *catalogv1.Machine) int { // IDs sort in creation order.
		return cmp.Or(cmp.Compare(record.Priority(b), record.Priority(a)), cmp.Compare(a.GetMeta().GetId(), b.GetMeta().GetId()))
	})
	turn, queued := map[*catalogv1.Machine]int{}, map[string]int{}
	for _, m := range waiting {
		turn[m] = queued[m.GetMeta().GetProject()]
		queued[m.GetMeta().GetProject()]++
	}
	slices.SortStableFunc(waiting, func(a, b *catalogv1.Machine) int {
		return cmp.Or(cmp.Compare(turn[a], turn[b]), lastStart[a.GetMeta().GetProject()].Compare(lastStart[b.GetMeta().GetProject()]))
	})
}

// freeStarts returns how many machines may start now. The limit argument is the maximum number of guests that may start within
// BootTime, or zero for no limit. The started argument holds the last start times of the machines that are not waiting.
func freeStarts(started []time.Time, limit int, now time.Time) int {
	if limit == 0 {
		return math.MaxInt
	}
	for _, at := range started {
		if now.Sub(at) < BootTime {
			limit--
		}
	}
	return max(limit, 0)
}

// mayBeBooting reports whether a workload's last start can still count against the start limit. A
// container has no firmware or kernel, so it stops counting as soon as its guest exists.
func mayBeBooting(m *catalogv1.Machine, hasGuest bool) bool {
	return m.GetKind() != record.KindContainer || !hasGuest
}

// planStarts adds the start jobs that the start limit admits.
func (p *Pass) planStarts() {
	var started []time.Time
	for id, local := range p.rc.table.machines {
		if _, waits := p.starts[id]; !waits && mayBeBooting(p.plan.State.Machines.Get(id), len(local.guests) > 0) {
			started = append(started, local.lastStart)
		}
	}
	var waiting []*catalogv1.Machine
	for id := range p.starts {
		waiting = append(waiting, p.plan.State.Machines.Get(id))
	}
	maps.DeleteFunc(p.rc.lastStart, func(_ string, at time.Time) bool { return p.plan.Now.Sub(at) > turnMemory })
	orderStarts(waiting, p.rc.lastStart)
	admitted := min(len(waiting), freeStarts(started, p.rc.startLimit, p.plan.Now))
	for _, m := range waiting[:admitted] {
		id := m.GetMeta().GetId()
		p.rc.table.machines[id].lastStart, p.rc.lastStart[m.GetMeta().GetProject()] = p.plan.Now, p.plan.Now
		p.plan.Add("machine/"+id, p.starts[id])
	}
}
