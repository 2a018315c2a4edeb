package placement

import (
	"cmp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// Load is a server's utilization, as fractions of its capacity. CPUs include overcommit, so 1 means
// that all vCPUs are allocated.
type Load struct {
	Server *argonv1.Server
	// Runs is true if the server accepts workloads, and Keeps is true if it accepts replicas.
	Runs, Keeps  bool
	CPUs, Memory float64
	// Busy is the recent utilization of the server's CPUs.
	Busy float64
	// Resident and Network are the last reported memory and NIC usage of the server's workloads.
	Resident, Network float64
	// Disk is the disk space that is in use or about to be used. Promised is the space that the
	// server's replicas would use at their full size, and can exceed the server's capacity.
	Disk, Promised float64
}

// Loads returns the loads of all servers in ID order.
func (l *Ledger) Loads() []Load {
	all := l.candidates()
	loads := make([]Load, len(all))
	for i := range all {
		c := &all[i]
		loads[i] = Load{
			Server: c.server, Runs: c.runs, Keeps: c.keeps, CPUs: c.running,
			Busy: float64(c.server.GetBusyPercent()) / 100, Memory: c.ram, Disk: c.full, Promised: c.promised,
		}
		loads[i].Resident, loads[i].Network = UsedOf(l.st, c.server, l.st.Usage.Get(c.id()).GetWorkloads()...)
	}
	return loads
}

// ShareOf returns the fractions of a server's CPUs and memory that a workload needs.
func (l *Ledger) ShareOf(n Need, serverID string) (cpus, memory float64) {
	if i := l.at(serverID); i >= 0 {
		c := &l.all[i]
		return float64(n.CPUs) * c.perCPU, float64(n.MemoryOn(c.server)) * c.perByte
	}
	return 0, 0
}

// UsedOf returns the fractions of a server's memory and NIC bandwidth that the given workloads use,
// or would use on that server.
func UsedOf(st *catalog.State, s *argonv1.Server, workloads ...*argonv1.WorkloadUsage) (memory, network float64) {
	for _, w := range workloads {
		memory += float64(w.GetMemoryBytes())
		network += float64(w.GetNetworkBytesPerSecond())
	}
	if network > 0 {
		network /= 2 * LinkSpeed(st, s.GetMeta().GetId()) // usage counts both directions
	}
	return memory / float64(max(1, s.GetCapacity().GetMemoryBytes())), network
}

// defaultLinkSpeed is the assumed speed of a NIC that reports none: 10 Gbit/s, in bytes per second.
const defaultLinkSpeed = 10e9 / 8

// LinkSpeed returns the speed of a server's NIC in bytes per second, in each direction.
func LinkSpeed(st *catalog.State, serverID string) float64 {
	return float64(cmp.Or(st.Usage.Get(serverID).GetLinkBytesPerSecond(), defaultLinkSpeed))
}

// Exclude makes servers ineligible for placement until the returned function is called. The servers
// are given by their indexes in the result of Loads. The ledger must not be modified while they are
// excluded. Exclude is meant for whole zones, where listing each server in a Demand would cost more
// than the placement itself.
func (l *Ledger) Exclude(places []int) (lift func()) {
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

// Settle recomputes the capacity of changed servers now instead of at the next placement. Without
// it, every fork of the ledger would repeat that work.
func (l *Ledger) Settle() { _ = l.candidates() }
