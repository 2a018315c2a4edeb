package placement

import (
	"cmp"
	"fmt"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file matches workloads to architectures and hypervisors.

// memoryPools holds the free memory of a Xen server, in bytes. Xen domains use the memory outside
// dom0. Containers and QEMU processes use dom0's own memory.
type memoryPools struct{ dom0, domains uint64 }

func isXenServer(s *argonv1.Server) bool { return s.GetCapacity().GetXenMemoryBytes() > 0 }

// freePools returns the free memory of a Xen server.
func freePools(st *catalog.State, s *argonv1.Server) memoryPools {
	domains := s.GetCapacity().GetXenMemoryBytes()
	dom0 := saturatingSub(s.GetCapacity().GetMemoryBytes(), domains)
	free := memoryPools{dom0: saturatingSub(dom0, memoryReserve(dom0), driver.Deployed(st).MemoryOn(s)), domains: domains}
	for m := range st.MachinesOn(s.GetMeta().GetId()) {
		pool := free.of(isDomain(st, m, s))
		*pool = saturatingSub(*pool, NeedOf(m).MemoryOn(s))
	}
	return free
}

// of returns the pool that a Xen domain or another workload uses.
func (p *memoryPools) of(domain bool) *uint64 {
	if domain {
		return &p.domains
	}
	return &p.dom0
}

// isDomain reports whether a workload runs, or is about to run, on the server as a Xen domain.
func isDomain(st *catalog.State, m *catalogv1.Machine, s *argonv1.Server) bool {
	if status := m.GetStatus(); record.GuestIn(status.GetState()) && status.GetEpoch() == m.GetAssignment().GetEpoch() {
		return status.GetAcceleration() == argonv1.Acceleration_ACCELERATION_XEN
	}
	return NeedOf(m).Platform.UsesXen(s) && !HasFloppy(st, m)
}

// HasFloppy reports whether a floppy disk is inserted, which only QEMU's PC supports.
func HasFloppy(st *catalog.State, m *catalogv1.Machine) bool {
	return slices.ContainsFunc(m.GetSpec().GetVolumeIds(), func(id string) bool {
		return st.Volumes.Get(id).GetMedium() == argonv1.Medium_MEDIUM_FLOPPY
	})
}

// FreeFor is like Free, but counts only the memory that the given workload can use.
func FreeFor(st *catalog.State, serverID string, n Need) *argonv1.Resources {
	free, s := Free(st, serverID), st.Servers.Get(serverID)
	if isXenServer(s) {
		pools := freePools(st, s)
		free.MemoryBytes = *pools.of(n.Platform.UsesXen(s))
	}
	free.MemoryBytes = min(free.GetMemoryBytes(), largestWorkload(s))
	return free
}

// native reports whether a server has the architecture of the machine that is being placed.
func (d *Demand) native(c *candidate) bool {
	return cmp.Or(d.Platform.Architecture, record.X86) == c.architecture
}

func (d *Demand) isContainer() bool { return d.App != "" || d.SystemContainer }

// usesXen reports whether a server would run the workload as a Xen domain.
func (d *Demand) usesXen(c *candidate) bool { return c.xen && d.Platform.UsesXen(c.server) }

// freeMemory returns the free memory of a server that the workload could use.
func (d *Demand) freeMemory(c *candidate) uint64 {
	if c.xen {
		return *c.pools.of(d.usesXen(c))
	}
	return c.memory
}

// supports reports whether a server has an architecture and a hypervisor that suit the workload.
func (d *Demand) supports(c *candidate) bool {
	switch {
	case len(d.HostArchitectures) > 0 && !slices.Contains(d.HostArchitectures, c.architecture):
		return false
	case d.isContainer():
		return true
	case c.architecture == record.X86 && d.native(c) && !d.Platform.OnlyXen:
		return true // This is the common case, which must not read the server's record.
	}
	return d.Platform.RunsOn(c.server)
}

// mismatch returns 0 if a server has the platform that a machine prefers, 1 if the machine would run
// on the other hypervisor or in dom0, and 2 if the server would emulate a foreign architecture.
func (d *Demand) mismatch(c *candidate) int {
	switch {
	case d.isContainer():
		return 0
	case !d.native(c):
		return 2
	case d.Platform.PrefersXen && !d.usesXen(c), !d.Platform.PrefersXen && c.xen:
		return 1
	}
	return 0
}

// unsupportedError explains that no server suits the workload's platform.
func (d *Demand) unsupportedError() error {
	hosts := record.FormatArchitectures(d.HostArchitectures)
	switch {
	case d.isContainer():
		return fmt.Errorf("no available server has an architecture that the image supports (%s)", hosts)
	case hosts != "":
		return fmt.Errorf("no available %s server has %s", hosts, d.Platform.Requirement())
	}
	return fmt.Errorf("no available server has %s", d.Platform.Requirement())
}
