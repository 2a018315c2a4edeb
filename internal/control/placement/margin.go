package placement

import (
	"fmt"
	"slices"
)

// Margin shows without trying that there is room for the workloads of lost servers. Trying every
// two of a hundred servers would take minutes.
//
// A workload finds no place only if others have taken, on each server that suits it, the memory or the
// CPUs that there are beyond its own need. If all that is lost is too little for that, it finds one in
// whatever order they are placed.
type Margin struct {
	ledger *Ledger
	// kinds has one of all demands that are met by the same servers.
	kinds map[kindOfDemand]Demand
	// cpus and memory are what each server's workloads would take elsewhere, by its place.
	cpus, memory []float64
}

type kindOfDemand struct {
	Need
	only, conditions string
}

// Margin is one without workloads. The ledger must stay as it is.
func (l *Ledger) Margin() *Margin {
	n := len(l.candidates())
	return &Margin{ledger: l, kinds: map[kindOfDemand]Demand{}, cpus: make([]float64, n), memory: make([]float64, n)}
}

// Add counts a workload that needs another server if its own is lost.
func (m *Margin) Add(d Demand) {
	must, only, _ := d.conditions(m.ledger.st) // Covers sees the error
	kind := kindOfDemand{Need: d.Need, only: only}
	for _, c := range must {
		kind.conditions += c.none.Error()
	}
	if d.Started != nil { // its condition does not say which processors
		kind.conditions += fmt.Sprint(d.Started)
	}
	m.kinds[kind] = d
	if i := m.ledger.at(d.At); i >= 0 {
		m.cpus[i] += float64(d.CPUs)
		m.memory[i] += float64(d.MemoryBytes + max(d.OverheadBytes, d.EmulatedBytes))
	}
}

// Effort is how many servers Covers compares.
func (m *Margin) Effort() int { return len(m.kinds) * len(m.cpus) }

// Covers reports whether there surely is room when any n of some groups of servers are lost. If not,
// there may still be.
func (m *Margin) Covers(groups [][]string, n int) bool {
	places := make([][]int, len(groups))
	for g, ids := range groups {
		for _, id := range ids {
			places[g] = append(places[g], m.ledger.at(id))
		}
	}
	// sums are of the n groups that have most of something, and of the others.
	sums := func(of func(place int) float64) (most, rest float64) {
		each := make([]float64, len(places))
		for g := range places {
			for _, i := range places[g] {
				each[g] += of(i)
			}
		}
		slices.Sort(each)
		for g, x := range each {
			if g < len(each)-n {
				rest += x
			} else {
				most += x
			}
		}
		return most, rest
	}
	cpus, _ := sums(func(i int) float64 { return m.cpus[i] })
	memory, _ := sums(func(i int) float64 { return m.memory[i] })
	for _, d := range m.kinds {
		must, only, err := d.conditions(m.ledger.st)
		if err != nil || only != "" {
			return false
		}
		t := &chooser{Demand: &d, memory: [2]uint64{d.MemoryBytes + d.EmulatedBytes, d.MemoryBytes + d.OverheadBytes}, at: -1}
		// To bar a server takes this part of the lost CPUs or of the lost memory. There are two wholes.
		_, parts := sums(func(i int) float64 {
			c := &m.ledger.all[i]
			if !t.fits(c, must) {
				return 0
			}
			return min(float64(c.cpus-d.CPUs)/max(1, cpus), float64(c.memory-t.takes(c))/max(1, memory))
		})
		if parts <= 2 {
			return false
		}
	}
	return true
}
