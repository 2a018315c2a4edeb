package machines

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// This file finds out which losses there is room for.

// mostLost is how many servers are taken for lost at once, at most.
const mostLost = 3

// Effort is counted, so that the same records give the same answer. To compare one server is 1.
const (
	reserveEffort = 10_000_000
	// lookEffort is that of a machine's demand, and moveEffort that of putting it elsewhere.
	lookEffort, moveEffort = 200, 2000
	// marginEffort is that of one server in a margin.
	marginEffort = 5
)

type verdict uint8

const (
	room verdict = iota
	noRoom
	unknown
)

// reserve is what is known while losses are tried.
type reserve struct {
	ledger *placement.Ledger
	// margin is nil if there are too many machines to look at all.
	margin *placement.Margin
	left   int
}

// Reserve says for which losses there is room. What it has neither tried nor shown by a margin, it
// says that it does not know.
func Reserve(l *placement.Ledger) *argonv1.SpareCapacity { return reserveWithin(l, reserveEffort) }

func reserveWithin(l *placement.Ledger, effort int) *argonv1.SpareCapacity {
	st := l.State()
	// A drained server may still run something.
	loads := slices.DeleteFunc(l.Loads(), func(s placement.Load) bool { return !s.Runs && s.Memory == 0 })
	// Who runs most is tried first: if there is no room, that shows soonest.
	given := func(s placement.Load) float64 { return s.Memory * float64(s.Server.GetCapacity().GetMemoryBytes()) }
	slices.SortStableFunc(loads, func(a, b placement.Load) int { return cmp.Compare(given(b), given(a)) })
	var servers [][]string
	zones := map[string][]string{}
	for _, s := range loads {
		id := s.Server.GetMeta().GetId()
		zone, _, _ := strings.Cut(s.Server.GetZone(), "/")
		servers, zones[zone] = append(servers, []string{id}), append(zones[zone], id)
	}
	t := &reserve{ledger: l, left: effort / 10} // of too many to try all, only a loss without room can be found
	if looks := st.Machines.Len() * lookEffort; looks <= effort/2 {
		t.margin, t.left = l.Margin(), effort-looks
		for _, ids := range servers {
			for _, m := range homeless(st, ids) {
				t.margin.Add(Demand(st, m))
			}
		}
	}
	r := &argonv1.SpareCapacity{}
	goesOn := t.oneMore(r, servers)
	t.zones(r, zones) // they matter more than a second server
	for goesOn && r.GetServers() < mostLost {
		goesOn = t.oneMore(r, servers)
	}
	return r
}

// oneMore counts one more server that may be lost, and reports whether it could.
func (t *reserve) oneMore(r *argonv1.SpareCapacity, servers [][]string) bool {
	n := int(r.GetServers()) + 1
	if n >= len(servers) {
		return false
	}
	if !t.covers(servers, n) {
		if v := t.tryAll(nil, servers, n); v != room {
			r.MoreUnknown = v == unknown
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
		case noRoom:
			r.CriticalZones = append(r.CriticalZones, cmp.Or(zone, "none"))
		case unknown:
			r.ZonesUnknown++
		case room:
		}
	}
}

func (t *reserve) covers(groups [][]string, n int) bool {
	return t.margin != nil && t.spend(marginEffort*t.margin.Effort()) && t.margin.Covers(groups, n)
}

// spend takes some of the effort, if so much is left.
func (t *reserve) spend(effort int) bool {
	if effort > t.left {
		return false
	}
	t.left -= effort
	return true
}

// tryAll tries the loss of some servers with each n of some others.
func (t *reserve) tryAll(lost []string, others [][]string, n int) verdict {
	if n == 0 {
		return t.try(lost)
	}
	for i, ids := range others {
		if v := t.tryAll(slices.Concat(lost, ids), others[i+1:], n-1); v != room {
			return v
		}
	}
	return room
}

// try places what runs on some servers on the others, in the order that a failover would.
func (t *reserve) try(lost []string) verdict {
	st := t.ledger.State()
	if !t.spend(moveEffort + st.Servers.Len()) {
		return unknown
	}
	list := homeless(st, lost)
	if !t.spend(len(list) * (moveEffort + st.Servers.Len()*(1+len(lost)/8))) {
		t.left = max(0, t.left-len(list)*lookEffort)
		return unknown
	}
	slices.SortFunc(list, func(a, b *argonv1.Machine) int {
		return cmp.Or(cmp.Compare(record.Priority(b), record.Priority(a)), cmp.Compare(a.GetMeta().GetId(), b.GetMeta().GetId()))
	})
	l := t.ledger.Fork()
	for _, m := range list {
		d := Demand(l.State(), m)
		d.Not = lost
		to, err := l.Place(d)
		if err != nil {
			return noRoom
		}
		next := proto.CloneOf(m)
		next.Assignment.ServerId = to
		l.PutMachine(next)
	}
	return room
}

// homeless is what needs another server when some are lost. What can't run elsewhere anyway does not
// count, nor what is of a low priority.
func homeless(st *catalog.State, lost []string) (list []*argonv1.Machine) {
	for _, id := range lost {
		for m := range st.MachinesOn(id) {
			tied := m.GetInstanceOf().GetServerId() != "" || placement.Reach(st, m.GetSpec().GetVolumeIds(), "") != nil
			if m.GetAssignment().GetServerId() == id && record.ToRun(m) && record.Priority(m) >= 0 && !tied {
				list = append(list, m)
			}
		}
	}
	return list
}
