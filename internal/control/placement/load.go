package placement

import (
	"cmp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// Load is how full a server is: parts of the whole, from 0 on. CPUs count as they are
// promised, so all of them are given away at 1.
type Load struct {
	Server *argonv1.Server
	// Runs and Keeps: it may be given workloads, and replicas.
	Runs, Keeps  bool
	CPUs, Memory float64
	// Busy is how much of its processors was used lately.
	Busy float64
	// Resident and Network are what its workloads were last told to use of its memory and its card.
	Resident, Network float64
	// Disk is what lies there or is on its way, Promised what replicas there may grow to:
	// that can be more than there is.
	Disk, Promised float64
}

// Loads are those of all servers, by id.
func (l *Ledger) Loads() []Load {
	all := l.candidates()
	loads := make([]Load, len(all))
	for i := range all {
		c := &all[i]
		loads[i] = Load{Server: c.server, Runs: c.runs, Keeps: c.keeps, CPUs: c.running, Busy: float64(c.server.GetBusyPercent()) / 100, Memory: c.ram, Disk: c.full, Promised: c.promised}
		loads[i].Resident, loads[i].Network = UsedOf(l.st, c.server, l.st.Usage.Get(c.id()).GetWorkloads()...)
	}
	return loads
}

// ShareOf is which part of a server a workload takes.
func (l *Ledger) ShareOf(n Need, serverID string) (cpus, memory float64) {
	if i := l.at(serverID); i >= 0 {
		c := &l.all[i]
		return float64(n.CPUs) * c.perCPU, float64(n.MemoryOn(c.server)) * c.perByte
	}
	return 0, 0
}

// UsedOf is which part of a server's memory and of its card some workloads use, or would there.
func UsedOf(st *catalog.State, s *argonv1.Server, workloads ...*argonv1.WorkloadUsage) (memory, network float64) {
	for _, w := range workloads {
		memory += float64(w.GetMemoryBytes())
		network += float64(w.GetNetworkBytesPerSecond())
	}
	if network > 0 {
		network /= 2 * LinkSpeed(st, s.GetMeta().GetId()) // it counts both ways
	}
	return memory / float64(max(1, s.GetCapacity().GetMemoryBytes())), network
}

// usualLink is the speed of a card that does not say: 10 Gbit/s.
const usualLink = 10e9 / 8

// LinkSpeed is how many bytes a server's card carries in a second, each way.
func LinkSpeed(st *catalog.State, serverID string) float64 {
	return float64(cmp.Or(st.Usage.Get(serverID).GetLinkBytesPerSecond(), usualLink))
}

// Bar has some servers, by their places in Loads, take nothing until lift is called; nothing may be put
// into the ledger in between. It is for whole zones: to name each server in a demand would take longer
// than the choice.
func (l *Ledger) Bar(places []int) (lift func()) {
	all, were := l.candidates(), make([][2]bool, len(places))
	for n, i := range places {
		were[n] = [2]bool{all[i].runs, all[i].keeps}
		all[i].runs, all[i].keeps = false, false
	}
	return func() {
		for n, i := range places {
			all[i].runs, all[i].keeps = were[n][0], were[n][1]
		}
		clear(l.refused)
	}
}

// Settle looks now at the servers that something has changed on. Else each fork does that for itself,
// for as long as nothing is placed by this ledger.
func (l *Ledger) Settle() { _ = l.candidates() }
