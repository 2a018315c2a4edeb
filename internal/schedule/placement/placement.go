// Package placement decides which server stores a replica and which server runs a workload.
//
// It consists of pure functions that map a demand and the catalog's capacity records to a server
// ID, or to an error that explains what did not fit. It uses no I/O, clocks or randomness. Package
// workload defines what a workload is and whether it should be placed at all.
//
// Every choice is deterministic: the same records give the same answer, so successive leaders do
// not undo each other's work.
package placement

import (
	"cmp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Alive reports whether a server holds its lease.
func Alive(st *catalog.State, serverID string) bool {
	return st.Leases.Get(serverID) != nil
}

// Allocated returns the resources allocated on a server. CPUs and memory cover every machine that
// is assigned or migrating to the server, whether or not it is running (the controller unassigns
// stopped machines). Memory also covers Ceph's daemons and reserved huge pages. Disk covers the
// full size of every replica and image copy, because each may grow to that size. Disk overcommit is
// unlimited.
func Allocated(st *catalog.State, serverID string) *argonv1.Resources {
	cpus, memory := allocatedCompute(st, st.Servers.Get(serverID), serverID)
	return &argonv1.Resources{Cpus: cpus, MemoryBytes: memory, DiskBytes: provisionedDisk(st, serverID)}
}

func allocatedCompute(st *catalog.State, s *argonv1.Server, serverID string) (cpus uint32, memory uint64) {
	for m := range st.MachinesOn(serverID) {
		cpus += m.GetSpec().GetCpus()
		memory += NeedOf(m).MemoryOn(s)
	}
	for m := range st.MachinesWithStandbyOn(serverID) {
		need := StandbyNeed(m)
		cpus, memory = cpus+need.CPUs, memory+need.MemoryOn(s)
	}
	return cpus, memory + hugePageMemory(s) + driver.Deployed(st).MemoryOn(s)
}

// provisionedDisk returns the disk space provisioned on a server: the full sizes of its replicas
// and image copies.
func provisionedDisk(st *catalog.State, serverID string) (sum uint64) {
	for v := range ReplicasOn(st, serverID) {
		sum += v.GetSizeBytes()
	}
	for i := range st.ImagesOn(serverID) {
		sum += i.GetSizeBytes()
	}
	return sum
}

// Free returns the resources that a server can still allocate: its capacity minus the reserve and
// minus what is in use. For CPUs and memory, "in use" is the allocated amount. For the disk, it is
// all data on the disk, including data that Argon did not write, plus data still to be copied
// there. CPUs are counted as vCPUs (record.CPUOvercommit).
//
// The reserve keeps a server working when its guests use their full allocation. The memory reserve
// is for the server's own processes and the page cache, and is a tenth of the memory, at most 2
// GiB. For the disk reserve, see Reserve.
func Free(st *catalog.State, serverID string) *argonv1.Resources {
	s := st.Servers.Get(serverID)
	if s == nil {
		return &argonv1.Resources{}
	}
	cpus, memory := allocatedCompute(st, s, serverID)
	cpus, memory = freeCompute(st, s, cpus, memory)
	return &argonv1.Resources{Cpus: cpus, MemoryBytes: memory, DiskBytes: freeStorage(s, incomingBytes(st, serverID))}
}

// freeCompute returns a server's remaining CPUs and memory, given the allocated amounts.
func freeCompute(st *catalog.State, s *argonv1.Server, cpus uint32, memory uint64) (uint32, uint64) {
	have := s.GetCapacity()
	allocatable := AllocatableMemory(s)
	if extra := record.MemoryOvercommit(st.Cluster.GetSettings()) - record.NoMemoryOvercommit; extra > 0 {
		// Huge pages and Ceph's memory are always in use, and cannot be overcommitted.
		allocatable += saturatingSub(allocatable, hugePageMemory(s), driver.Deployed(st).MemoryOn(s)) / 100 * uint64(extra)
	}
	return saturatingSub(have.GetCpus()*record.CPUOvercommit(st.Cluster.GetSettings()), cpus), saturatingSub(allocatable, memory)
}

// largestWorkload returns the most memory that one workload can get on a server. Overcommit does not raise it.
func largestWorkload(s *argonv1.Server) uint64 {
	return max(AllocatableMemory(s), s.GetCapacity().GetXenMemoryBytes())
}

// AllocatableMemory returns the memory that a server has for workloads, without overcommit.
func AllocatableMemory(s *argonv1.Server) uint64 {
	total := s.GetCapacity().GetMemoryBytes()
	return total - memoryReserve(total)
}

// memoryReserve returns the part of a host's memory that is never allocated to workloads.
func memoryReserve(total uint64) uint64 { return min(total/10, 2<<30) }

// freeStorage returns the disk space that a server has left once the given number of incoming bytes
// has been written.
func freeStorage(s *argonv1.Server, coming uint64) uint64 {
	disk := s.GetCapacity().GetDiskBytes()
	return saturatingSub(disk, Reserve(disk), s.GetUsed().GetDiskBytes(), coming)
}

// saturatingSub subtracts the remaining arguments from the first, stopping at zero. The result
// could otherwise underflow, because allocations can exceed capacity after a server comes back with
// fewer resources.
func saturatingSub[T uint32 | uint64](have T, parts ...T) T {
	for _, p := range parts {
		have -= min(have, p)
	}
	return have
}

// CanRunWorkloads reports whether a server accepts workloads, capacity permitting: it holds its
// lease, has the required role, and is not drained.
func CanRunWorkloads(st *catalog.State, serverID string) bool {
	return Alive(st, serverID) && record.AcceptsWorkloads(st.Servers.Get(serverID))
}

// CanStoreData is like CanRunWorkloads, for replicas and images.
func CanStoreData(st *catalog.State, serverID string) bool {
	return Alive(st, serverID) && record.AcceptsData(st.Servers.Get(serverID))
}

// byName orders servers by name and then by ID. The ID breaks ties: names are unique in the
// catalog, but a test or another caller may build a slice with duplicates.
func byName(a, b *candidate) int {
	return cmp.Or(cmp.Compare(a.name(), b.name()), cmp.Compare(a.id(), b.id()))
}
