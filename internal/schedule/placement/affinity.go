package placement

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// affinityGroup is a set of workloads that must either be spread out, across zones first and then
// servers, or be placed together.
type affinityGroup struct {
	spread
	// on holds the number of the group's workloads on each server, indexed like the ledger's list
	// of servers.
	on []int32
}

// antiAffinityKey and affinityKey return the map key for the anti-affinity or affinity group with
// the given name. The instances of an app also form a group, whose key is the app's ID. These
// functions add a prefix to the name, so that it cannot collide with an app ID.
func antiAffinityKey(word string) string { return prefixed("anti-affinity/", word) }
func affinityKey(word string) string     { return prefixed("affinity/", word) }

func prefixed(with, word string) string {
	if word == "" {
		return ""
	}
	return with + word
}

// keysOf returns the keys of the groups that a machine belongs to.
func keysOf(m *catalogv1.Machine) [3]string {
	return [3]string{m.GetInstanceOf().GetAppId(), antiAffinityKey(record.AntiAffinityGroup(m)), affinityKey(record.AffinityGroup(m))}
}

// groupFor returns the current group for a key, or nil if the key is empty.
func (l *Ledger) groupFor(key string) *affinityGroup {
	if a := l.groups[key]; a != nil || key == "" {
		return a
	}
	a := &affinityGroup{spread: spread{zones: l.zones}, on: make([]int32, len(l.all))}
	l.groups[key] = a
	for m := range l.st.MachinesInGroup(key) {
		l.countIn(a, m.GetAssignment().GetServerId(), 1)
	}
	return a
}

// count updates the group counts for a machine that is added (n = 1) or removed (n = -1).
func (l *Ledger) count(m *catalogv1.Machine, n int32) {
	if len(l.groups) == 0 {
		return
	}
	for _, key := range keysOf(m) {
		if a := l.groups[key]; a != nil {
			l.countIn(a, m.GetAssignment().GetServerId(), n)
		}
	}
}

func (l *Ledger) countIn(a *affinityGroup, serverID string, n int32) {
	if i := l.at(serverID); i >= 0 {
		a.on[i] += n
		a.add(l.all[i].zone, n)
	}
}

// without temporarily removes a workload from its own affinity and anti-affinity groups, so that it
// is not compared with itself. The returned function restores it.
func (l *Ledger) without(t *chooser) (back func()) {
	count := func(n int32) {
		for _, a := range []*affinityGroup{t.spreadGroup, t.colocateGroup} {
			if a != nil && t.At != "" {
				l.countIn(a, t.At, n)
			}
		}
	}
	count(-1)
	return func() { count(1) }
}

// RanksWorse reports whether the first server is a worse place for a workload than the second
// server. It compares only anti-affinity, affinity, and whether each server has the network bridges
// that carry external traffic to the workload.
func (l *Ledger) RanksWorse(d Demand, there, here string) bool {
	_ = l.candidates()
	d.Volumes, d.Prepared = nil, ""
	t := l.chooser(&d)
	defer l.without(t)()
	i, j := l.at(there), l.at(here)
	if i < 0 || j < 0 {
		return true
	}
	var x, y rank
	t.rank(&l.all[i], &x)
	t.rank(&l.all[j], &y)
	x.load, y.load = 0, 0
	return y.less(&x)
}
