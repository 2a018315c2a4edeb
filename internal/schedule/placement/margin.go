package placement

import (
	"fmt"
	"slices"

	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Margin proves, without simulating placement, that the remaining servers have capacity for the
// workloads of failed servers. Simulating the failure of every pair of a hundred servers would take
// minutes.
//
// The proof considers each workload that must restart elsewhere. Such a workload fails to fit only
// if the other restarting workloads first use up the memory or the CPUs of every eligible server.
// If those workloads together are too small to do that, the workload fits in any placement order.
type Margin struct {
	ledger *Ledger
	// kinds holds one representative Demand for each class of workloads. Two workloads are in the
	// same class if the same servers are eligible to run them.
	kinds map[kindOfDemand]Demand
	// cpus and memory hold, for each server, the resources that its workloads would need on other
	// servers if it failed. They are indexed like the ledger's list of servers.
	cpus, memory []float64
}

type kindOfDemand struct {
	Need
	only, conditions string
}

// Margin returns an empty Margin. The ledger must not change while the Margin is in use.
func (l *Ledger) Margin() *Margin {
	n := len(l.candidates())
	return &Margin{ledger: l, kinds: map[kindOfDemand]Demand{}, cpus: make([]float64, n), memory: make([]float64, n)}
}

// Add includes a workload that would have to restart on another server if its current server
// failed.
func (m *Margin) Add(d Demand) {
	must, _ := d.conditions(m.ledger.st) // Margin.Covers reports this error later.
	kind := kindOfDemand{Need: d.Need, only: d.On}
	for _, c := range must {
		kind.conditions += c.none.Error()
	}
	kind.conditions += record.FormatArchitectures(d.HostArchitectures)
	if d.Started != nil { // Add the active hardware to the key, because the error text does not identify the CPU model.
		kind.conditions += fmt.Sprint(d.Started)
	}
	m.kinds[kind] = d
	if i := m.ledger.at(d.At); i >= 0 {
		m.cpus[i] += float64(d.CPUs)
		m.memory[i] += float64(d.MemoryBytes + max(d.OverheadBytes, d.EmulatedBytes))
	}
}

// Effort returns the number of server comparisons that Covers performs.
func (m *Margin) Effort() int { return len(m.kinds) * len(m.cpus) }

// Covers reports whether there is guaranteed to be enough capacity if any n of the server groups
// are lost. A false result does not prove a shortage.
func (m *Margin) Covers(groups [][]string, n int) bool {
	places := make([][]int, len(groups))
	for g, ids := range groups {
		for _, id := range ids {
			places[g] = append(places[g], m.ledger.at(id))
		}
	}
	// sums totals a per-server quantity for each group. It returns the sum of the n largest group
	// totals, and the sum of the remaining ones.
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
		must, err := d.conditions(m.ledger.st)
		if err != nil || d.On != "" || d.Dedicated != nil { // The proof covers only CPUs and memory.
			return false
		}
		t := &chooser{Demand: &d, memory: [2]uint64{d.MemoryBytes + d.EmulatedBytes, d.MemoryBytes + d.OverheadBytes}, at: -1}
		// Check that the other workloads from the failed servers cannot fill every server and leave
		// no room for this workload. The cost of filling a server is the fraction of those
		// workloads' total CPUs, or of their total memory, that it would take, whichever is
		// smaller. Together the workloads can spend at most 2: all their CPUs plus all their
		// memory. If the costs of all servers add up to more than 2, this workload is certain to
		// fit.
		_, parts := sums(func(i int) float64 {
			c := &m.ledger.all[i]
			if !t.fits(c, must) {
				return 0
			}
			return min(float64(c.cpus-d.CPUs)/max(1, cpus), float64(t.freeMemory(c)-t.memoryNeeded(c))/max(1, memory))
		})
		if parts <= 2 {
			return false
		}
	}
	return true
}
