package machine

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file delays a machine's start until the machines that precede it in its project's start
// order are running (docs/decisions/0103).

// startOrderTimeout is how long a machine waits for each earlier position in the start order, in
// addition to that position's delay.
const startOrderTimeout = 2 * time.Minute

// orderWait tracks one wait for the start order. The zero value means that no wait has begun.
type orderWait struct {
	since time.Time
	// over keeps a start from being canceled if an earlier machine restarts just then.
	over bool
}

// startOrder evaluates the start order at one moment.
type startOrder struct {
	st  *catalog.State
	now time.Time
	// stale reports whether a machine's status may describe a guest that no longer exists.
	stale func(*catalogv1.Machine) bool
}

// blocker explains why a machine that has already waited for the given time must not start yet. It
// returns "" if the machine may start. The timeouts add up, so that the machines behind a broken
// one still start in order. They also bound the effect of another server's wrong clock.
func (o startOrder) blocker(m *catalogv1.Machine, waited time.Duration) string {
	positions := map[uint32][]*catalogv1.Machine{}
	for e := range o.st.MachinesWithStartOrder(m.GetMeta().GetProject()) {
		if record.StartsBefore(e, m) && record.ToRun(e) && !record.HeldByShutdown(o.st.Cluster, e) {
			positions[e.GetSpec().GetStartOrder()] = append(positions[e.GetSpec().GetStartOrder()], e)
		}
	}
	var timeout time.Duration
	for _, position := range slices.Sorted(maps.Keys(positions)) {
		var why string
		var delay time.Duration
		for _, e := range positions[position] {
			why, delay = cmp.Or(why, o.awaited(e)), max(delay, e.GetSpec().GetStartDelay().AsDuration())
		}
		if timeout += startOrderTimeout + delay; why != "" && waited < timeout {
			return why
		}
	}
	return ""
}

// awaited explains why later machines must wait for m, or returns "".
func (o startOrder) awaited(m *catalogv1.Machine) string {
	a, state, age := m.GetAssignment(), m.GetStatus().GetState(), o.now.Sub(m.GetStatus().GetSince().AsTime())
	switch delay := m.GetSpec().GetStartDelay().AsDuration(); {
	case state == stateFailed, state == statePending && age >= startOrderTimeout:
		return ""
	case !record.Arrived(m) || record.Leaving(a) || !o.st.Leases.Has(a.GetServerId()) || o.stale(m):
		return "waiting for machine " + m.GetMeta().GetName() + ", which is earlier in the start order"
	case delay > 0 && age < delay:
		return fmt.Sprintf("waiting for the start delay of machine %s (%v)", m.GetMeta().GetName(), delay)
	}
	return ""
}

// startOrderBlocker explains why a machine must not start yet, or returns "".
func (p *Pass) startOrderBlocker(m *catalogv1.Machine, local *machine) string {
	if len(local.guests) > 0 || !p.plan.Allowed || record.IsInstance(m) || !record.ToRunHere(m) ||
		!reconcile.AssignedTo(m, p.rc.ServerID) {
		local.orderWait = orderWait{}
		return ""
	}
	w := &local.orderWait
	if w.over {
		return ""
	}
	w.since = cmp.Or(w.since, p.plan.Now)
	why := startOrder{p.plan.State, p.plan.Now, p.staleStatus}.blocker(m, p.plan.Now.Sub(w.since))
	w.over = why == ""
	return why
}

// staleStatus reports whether a machine may appear to be running only because its status predates a
// power failure. Another server corrects the status or loses its lease within two lease periods.
func (p *Pass) staleStatus(m *catalogv1.Machine) bool {
	if reconcile.AssignedTo(m, p.rc.ServerID) {
		local := p.rc.table.machines[m.GetMeta().GetId()]
		return local == nil || len(local.guests) == 0
	}
	since := p.rc.table.firstLeased
	return m.GetStatus().GetSince().AsTime().Before(since) && p.plan.Now.Sub(since) < 2*record.Lease(p.plan.State.Cluster.GetSettings())
}
