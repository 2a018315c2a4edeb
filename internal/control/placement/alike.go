package placement

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// alike are workloads that are to lie apart, over servers, and over zones first, or that are to
// be together.
type alike struct {
	spread
	// on has how many each server runs, by its place among the candidates.
	on []int32
}

// What workloads are alike in is the id of their program, or a word that their machines say.
func apart(word string) string    { return prefixed("anti-affinity/", word) }
func together(word string) string { return prefixed("affinity/", word) }

func prefixed(with, word string) string {
	if word == "" {
		return ""
	}
	return with + word
}

// keysOf are those of one machine.
func keysOf(m *argonv1.Machine) [3]string {
	return [3]string{m.GetInstanceOf().GetAppId(), apart(m.GetSpec().GetAntiAffinity()), together(m.GetSpec().GetAffinity())}
}

// alikeTo are those that share something, as of now; nil if that is nothing.
func (l *Ledger) alikeTo(key string) *alike {
	if a := l.alike[key]; a != nil || key == "" {
		return a
	}
	a := &alike{spread: spread{zones: l.zones}, on: make([]int32, len(l.all))}
	l.alike[key] = a
	for m := range l.st.MachinesAlike(key) {
		l.countIn(a, m.GetAssignment().GetServerId(), 1)
	}
	return a
}

// count takes a machine into account that is put, or taken out.
func (l *Ledger) count(m *argonv1.Machine, n int32) {
	if len(l.alike) == 0 {
		return
	}
	for _, key := range keysOf(m) {
		if a := l.alike[key]; a != nil {
			l.countIn(a, m.GetAssignment().GetServerId(), n)
		}
	}
}

func (l *Ledger) countIn(a *alike, serverID string, n int32) {
	if i := l.at(serverID); i >= 0 {
		a.on[i] += n
		a.add(l.all[i].zone, n)
	}
}

// without takes a workload out of those that it is compared with, until it is put back: it counts
// for others, and not for itself.
func (l *Ledger) without(t *chooser) (back func()) {
	count := func(n int32) {
		for _, a := range []*alike{t.alike, t.company} {
			if a != nil && t.At != "" {
				l.countIn(a, t.At, n)
			}
		}
	}
	count(-1)
	return func() { count(1) }
}

// Closer reports whether a workload would be nearer to those that it is to lie apart from on one
// server than on another, or further from those that it is to be with, or from where others
// find it.
func (l *Ledger) Closer(d Demand, there, here string) bool {
	_ = l.candidates()
	d.Volumes = nil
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
