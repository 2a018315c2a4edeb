package workload

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// This file computes which server and zone failures the cluster has the capacity to absorb.

// maxFailures is the largest number of simultaneous server failures considered.
const maxFailures = 3

// The failure simulation is limited by a budget of work units rather than by time, so that the same
// records always give the same result. One unit is the cost of evaluating one candidate server.
const (
	reserveEffort = 10_000_000
	// demandEffort is the cost, in budget units, of computing a machine's placement requirements.
	// moveEffort is the cost of placing the machine on another server.
	demandEffort, moveEffort = 200, 2000
	// marginEffort is the cost per server, in budget units, of a capacity check with
	// placement.Margin.
	marginEffort = 5
)

type verdict uint8

const (
	verdictFits verdict = iota
	verdictNoCapacity
	verdictUnknown
)

// reserve holds the state of a failure simulation.
type reserve struct {
	ledger *placement.Ledger
	// margin can prove that the cluster has the capacity to absorb a failure without simulating
	// that failure. It is nil if there are too many machines to examine them all.
	margin *placement.Margin
	left   int
}

// Reserve reports which server and zone failures the cluster has the capacity to absorb. It checks
// each failure either with a quick sufficient test (placement.Margin) or by simulation. The work is
// bounded, and a failure that could not be checked within the bound is reported as unknown.
func Reserve(l *placement.Ledger) *argonv1.SpareCapacity { return reserveWithin(l, reserveEffort) }

func reserveWithin(l *placement.Ledger, effort int) *argonv1.SpareCapacity {
	st := l.State()
	// A drained server may still have workloads.
	loads := slices.DeleteFunc(l.Loads(), func(s placement.Load) bool { return !s.Runs && s.Memory == 0 })
	// Try the most loaded servers first, because they reveal a shortage soonest.
	given := func(s placement.Load) float64 { return s.Memory * float64(s.Server.GetCapacity().GetMemoryBytes()) }
	slices.SortStableFunc(loads, func(a, b placement.Load) int { return cmp.Compare(given(b), given(a)) })
	var servers [][]string
	zones := map[string][]string{}
	for _, s := range loads {
		id := s.Server.GetMeta().GetId()
		zone, _, _ := strings.Cut(s.Server.GetZone(), "/")
		servers, zones[zone] = append(servers, []string{id}), append(zones[zone], id)
	}
	// If there are too many machines to compute a margin, use a small budget: the search can then only find
	// a failure that does not fit.
	t := &reserve{ledger: l, left: effort / 10}
	if demandCost := st.Machines.Len() * demandEffort; demandCost <= effort/2 {
		t.margin, t.left = l.Margin(), effort-demandCost
		for _, ids := range servers {
			for _, m := range displaced(st, ids) {
				t.margin.Add(Demand(st, m))
			}
		}
	}
	r := &argonv1.SpareCapacity{}
	more := t.oneMore(r, servers)
	t.zones(r, zones) // Spend the budget on zone failures before trying a second server failure, because zones matter more.
	for more && r.GetServers() < maxFailures {
		more = t.oneMore(r, servers)
	}
	return r
}

// oneMore reports whether the cluster can tolerate n+1 simultaneous server failures, where n is the
// count recorded in r. If so, oneMore increments that count.
func (t *reserve) oneMore(r *argonv1.SpareCapacity, servers [][]string) bool {
	n := int(r.GetServers()) + 1
	if n >= len(servers) {
		return false
	}
	if !t.covers(servers, n) {
		if v := t.tryAll(nil, servers, n); v != verdictFits {
			r.MoreUnknown = v == verdictUnknown
			return false
		}
	}
	r.Servers++
	return true
}

func (t *reserve) zones(r *argonv1.SpareCapacity, zones map[string][]string) {
	if len(zones) < 2 || t.covers(slices.Collect(maps.Values(zones)), 1) {
		return
	}
	for _, zone := range slices.Sorted(maps.Keys(zones)) {
		switch t.try(zones[zone]) {
		case verdictNoCapacity:
			r.CriticalZones = append(r.CriticalZones, cmp.Or(zone, "none"))
		case verdictUnknown:
			r.ZonesUnknown++
		case verdictFits:
		}
	}
}

func (t *reserve) covers(groups [][]string, n int) bool {
	return t.margin != nil && t.spend(marginEffort*t.margin.Effort()) && t.margin.Covers(groups, n)
}

// spend deducts effort from the budget and reports whether enough was left.
func (t *reserve) spend(effort int) bool {
	if effort > t.left {
		return false
	}
	t.left -= effort
	return true
}

// tryAll runs one failure simulation for each way of choosing n of the given server groups. In each
// simulation, the chosen groups fail together with the servers in the first argument.
func (t *reserve) tryAll(lost []string, others [][]string, n int) verdict {
	if n == 0 {
		return t.try(lost)
	}
	for i, ids := range others {
		if v := t.tryAll(slices.Concat(lost, ids), others[i+1:], n-1); v != verdictFits {
			return v
		}
	}
	return verdictFits
}

// try places the workloads of the lost servers on the remaining ones, in failover order.
func (t *reserve) try(lost []string) verdict {
	st := t.ledger.State()
	if !t.spend(moveEffort + st.Servers.Len()) {
		return verdictUnknown
	}
	list := displaced(st, lost)
	if !t.spend(len(list) * (moveEffort + st.Servers.Len()*(1+len(lost)/8))) {
		t.left = max(0, t.left-len(list)*demandEffort)
		return verdictUnknown
	}
	slices.SortFunc(list, func(a, b *catalogv1.Machine) int {
		return cmp.Or(cmp.Compare(record.Priority(b), record.Priority(a)), cmp.Compare(a.GetMeta().GetId(), b.GetMeta().GetId()))
	})
	l := t.ledger.Fork()
	for _, m := range list {
		d := Demand(l.State(), m)
		d.Not = lost
		to, err := l.Place(d)
		if err != nil {
			return verdictNoCapacity
		}
		Reassign(l, m, to)
	}
	return verdictFits
}

// displaced returns the machines that need another server if the given servers are lost. It omits
// low-priority machines and machines that cannot run on another server anyway.
func displaced(st *catalog.State, lost []string) (list []*catalogv1.Machine) {
	for _, id := range lost {
		for m := range st.MachinesOn(id) {
			tied := m.GetInstanceOf().GetServerId() != "" || HasLocalVolume(st, m)
			if m.GetAssignment().GetServerId() == id && record.ToRun(m) && record.Priority(m) >= 0 && !tied {
				list = append(list, m)
			}
		}
	}
	return list
}
