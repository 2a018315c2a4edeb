// Package placement decides which server keeps a replica and which one runs a
// workload.
//
// What lives here: pure functions from a demand, and the catalog's records of what
// servers have left, to a server's id or to an error that says what did not fit. What
// must not: I/O, clocks, randomness, what a workload is, and whether it should be placed
// at all (workload).
//
// Every choice is deterministic: the same records give the same answer, so
// that two leaders in a row do not undo each other's work.
package placement

import (
	"cmp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Alive reports whether a server holds its lease.
func Alive(st *catalog.State, serverID string) bool {
	return st.Leases.Get(serverID) != nil
}

// Allocated is what the records give away on a server: the CPUs and memory of
// every machine placed there, running or not (the controller takes a stopped
// machine off its server), or on its way there, and the full size of every
// replica and image copy there, as each may grow to it. Disk is promised
// without a limit.
func Allocated(st *catalog.State, serverID string) *argonv1.Resources {
	cpus, memory := allocatedToRun(st, st.Servers.Get(serverID), serverID)
	return &argonv1.Resources{Cpus: cpus, MemoryBytes: memory, DiskBytes: promisedDisk(st, serverID)}
}

func allocatedToRun(st *catalog.State, s *argonv1.Server, serverID string) (cpus uint32, memory uint64) {
	for m := range st.MachinesOn(serverID) {
		cpus += m.GetSpec().GetCpus()
		memory += NeedOf(m).MemoryOn(s)
	}
	return cpus, memory
}

// promisedDisk is the disk that records give away on a server.
func promisedDisk(st *catalog.State, serverID string) (sum uint64) {
	for v := range ReplicasOn(st, serverID) {
		sum += v.GetSizeBytes()
	}
	for i := range st.ImagesOn(serverID) {
		sum += i.GetSizeBytes()
	}
	return sum
}

// Free is what a server still has to give away: its capacity without the
// reserve and, of CPUs and memory, without what is allocated; of the disk,
// without what lies there, whoever put it there, and what is on its way. CPUs
// are virtual ones (record.CPUOvercommit).
//
// The reserve keeps a server working when its guests use all they were given:
// a tenth of the memory, at most 2 GiB, for the server's own processes and
// the page cache, and a part of the disk (Reserve).
func Free(st *catalog.State, serverID string) *argonv1.Resources {
	s := st.Servers.Get(serverID)
	if s == nil {
		return &argonv1.Resources{}
	}
	cpus, memory := allocatedToRun(st, s, serverID)
	cpus, memory = freeToRun(st, s, cpus, memory)
	return &argonv1.Resources{Cpus: cpus, MemoryBytes: memory, DiskBytes: freeToKeep(s, awaited(st, serverID))}
}

// freeToRun is what is left of a server's CPUs and memory when so much is given away.
func freeToRun(st *catalog.State, s *argonv1.Server, cpus uint32, memory uint64) (uint32, uint64) {
	have := s.GetCapacity()
	return less(have.GetCpus()*record.CPUOvercommit(st.Cluster.GetSettings()), cpus),
		less(have.GetMemoryBytes(), min(have.GetMemoryBytes()/10, 2<<30), memory)
}

// freeToKeep is what is left of its disk when so much more is to come there.
func freeToKeep(s *argonv1.Server, coming uint64) uint64 {
	disk := s.GetCapacity().GetDiskBytes()
	return less(disk, Reserve(disk), s.GetUsed().GetDiskBytes(), coming)
}

// less subtracts and stops at zero: records may give away more than there is,
// after a server came back smaller.
func less[T uint32 | uint64](have T, parts ...T) T {
	for _, p := range parts {
		have -= min(have, p)
	}
	return have
}

// Runs reports whether a server takes workloads, and Keeps whether it takes replicas and
// images, as far as there is room: it holds its lease, is for that, and is not drained.
func Runs(st *catalog.State, serverID string) bool {
	return Alive(st, serverID) && record.Runs(st.Servers.Get(serverID))
}

// Keeps is as Runs says.
func Keeps(st *catalog.State, serverID string) bool {
	return Alive(st, serverID) && record.Keeps(st.Servers.Get(serverID))
}

// byName orders by name, then by id: names are unique in the catalog, not in
// every slice that a test or a caller may make.
func byName(a, b *candidate) int {
	return cmp.Or(cmp.Compare(a.name(), b.name()), cmp.Compare(a.id(), b.id()))
}
