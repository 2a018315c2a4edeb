package placement

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file accounts for the host resources that machines do not share: pinned CPUs, huge pages and
// devices. Few machines have any, so their use is computed on demand instead of in the Ledger.

// dedicatedConditions returns the conditions for a machine's dedicated resources. Resources that
// the machine already holds count as free. m may be nil.
func dedicatedConditions(st *catalog.State, m *catalogv1.Machine) (must []condition) {
	for _, r := range dedicatedResources(st, m) {
		must = append(must, condition{
			func(c *candidate) bool { return r.freeOn(c.server) }, fmt.Errorf("no available server has %s", r.name),
		})
	}
	return must
}

// CheckDedicated returns an error if a server cannot provide a machine's dedicated resources.
func CheckDedicated(st *catalog.State, m *catalogv1.Machine, s *argonv1.Server) error {
	for _, r := range dedicatedResources(st, m) {
		if !r.freeOn(s) {
			return fmt.Errorf("the server does not have %s", r.name)
		}
	}
	return nil
}

type dedicatedResource struct {
	name   string
	freeOn func(*argonv1.Server) bool
}

func dedicatedResources(st *catalog.State, m *catalogv1.Machine) (list []dedicatedResource) {
	add := func(name string, freeOn func(*catalog.State, *catalogv1.Machine, *argonv1.Server) bool) {
		list = append(list, dedicatedResource{name, func(s *argonv1.Server) bool { return freeOn(st, m, s) }})
	}
	spec := m.GetSpec()
	if spec.GetCpuset() != "" {
		add("CPUs "+spec.GetCpuset()+" online and free of other pinned machines", hasFreeCPUs)
	}
	if page := spec.GetHugePageBytes(); page != 0 {
		add(fmt.Sprintf("%s free in huge pages of %s", humanize.IBytes(spec.GetMemoryBytes()), humanize.IBytes(page)), hasFreeHugePages)
	}
	if pools := spec.GetDevicePools(); len(pools) > 0 {
		add("a free device from pool "+strings.Join(pools, " and one from pool "), hasFreeDevices)
	}
	return list
}

// neighbors returns the machines other than m that are assigned or migrating to a server.
func neighbors(st *catalog.State, m *catalogv1.Machine, s *argonv1.Server) []*catalogv1.Machine {
	all := slices.Collect(st.MachinesOn(s.GetMeta().GetId()))
	return slices.DeleteFunc(all, func(o *catalogv1.Machine) bool { return o.GetMeta().GetId() == m.GetMeta().GetId() })
}

func hasFreeCPUs(st *catalog.State, m *catalogv1.Machine, s *argonv1.Server) bool {
	// Specs have been validated, and a server with an invalid list has no CPUs to offer.
	wanted, _ := hardware.ParseCPUSet(m.GetSpec().GetCpuset())
	free, _ := hardware.ParseCPUSet(s.GetInventory().GetCpuset())
	for _, o := range neighbors(st, m, s) {
		if list := o.GetSpec().GetCpuset(); list != "" {
			taken, _ := hardware.ParseCPUSet(list)
			free = free.Difference(taken)
		}
	}
	return wanted.IsSubsetOf(free)
}

func hasFreeHugePages(st *catalog.State, m *catalogv1.Machine, s *argonv1.Server) bool {
	page, needed := m.GetSpec().GetHugePageBytes(), m.GetSpec().GetMemoryBytes()
	for _, o := range neighbors(st, m, s) {
		if o.GetSpec().GetHugePageBytes() == page {
			needed += o.GetSpec().GetMemoryBytes()
		}
	}
	return slices.ContainsFunc(s.GetInventory().GetHugePages(), func(p *argonv1.HugePages) bool {
		return p.GetPageBytes() == page && p.GetTotalBytes() >= needed
	})
}

// hugePageMemory returns the memory that a server has reserved for huge pages. Other workloads
// cannot use it even while it is free.
func hugePageMemory(s *argonv1.Server) (sum uint64) {
	for _, p := range s.GetInventory().GetHugePages() {
		sum += p.GetTotalBytes()
	}
	return sum
}

func hasFreeDevices(st *catalog.State, m *catalogv1.Machine, s *argonv1.Server) bool {
	return AllocateDevices(st, m, s) != nil
}

// DevicePool returns the named pool, or nil.
func DevicePool(st *catalog.State, name string) *catalogv1.DevicePool {
	return catalog.NamedIn(&st.DevicePools, "", name)
}

// InPool reports whether a server's device belongs to a pool, which may be nil.
func InPool(pool *catalogv1.DevicePool, s *argonv1.Server, d *argonv1.HostDevice) bool {
	ids, at, server := pool.GetSpec().GetPciIds(), pool.GetSpec().GetLocations(), s.GetMeta().GetName()
	if d.GetBus() == argonv1.DeviceBus_DEVICE_BUS_USB {
		ids = pool.GetSpec().GetUsbIds()
	}
	return slices.Contains(ids, d.GetId()) &&
		(len(at) == 0 || slices.Contains(at, server) || slices.Contains(at, server+"/"+d.GetAddress()))
}

// HoldsDevice reports whether a device of the machine's server is allocated to the machine.
func HoldsDevice(m *catalogv1.Machine, d *argonv1.HostDevice) bool {
	return slices.ContainsFunc(m.GetAssignment().GetDevices(), func(h *argonv1.HostDevice) bool {
		return h.GetAddress() == d.GetAddress() && h.GetId() == d.GetId()
	})
}

// usableDevices returns a server's devices that neither the host nor a machine other than m uses.
func usableDevices(st *catalog.State, m *catalogv1.Machine, s *argonv1.Server) []*argonv1.HostDevice {
	others := neighbors(st, m, s)
	return slices.DeleteFunc(slices.Clone(s.GetInventory().GetDevices()), func(d *argonv1.HostDevice) bool {
		return d.GetProblem() != "" || slices.ContainsFunc(others, func(o *catalogv1.Machine) bool { return HoldsDevice(o, d) })
	})
}

// KeepsDedicated reports whether a machine's server can still provide its dedicated resources,
// including the very devices that are allocated to it.
func KeepsDedicated(st *catalog.State, m *catalogv1.Machine) bool {
	s := st.Servers.Get(m.GetAssignment().GetServerId())
	held := slices.DeleteFunc(usableDevices(st, m, s), func(d *argonv1.HostDevice) bool { return !HoldsDevice(m, d) })
	return len(held) == len(m.GetSpec().GetDevicePools()) && CheckDedicated(st, m, s) == nil
}

// AllocateDevices chooses one of a server's devices for each of a machine's pools. It returns nil if
// there are too few. Pools may overlap, so it computes a bipartite matching (Kuhn's algorithm).
func AllocateDevices(st *catalog.State, m *catalogv1.Machine, s *argonv1.Server) []*argonv1.HostDevice {
	pools := m.GetSpec().GetDevicePools()
	if len(pools) == 0 {
		return nil
	}
	usable, chosen := usableDevices(st, m, s), make([]*argonv1.HostDevice, len(pools))
	var match func(i int, tried map[*argonv1.HostDevice]bool) bool
	match = func(i int, tried map[*argonv1.HostDevice]bool) bool {
		pool := DevicePool(st, pools[i])
		for _, d := range usable {
			if tried[d] || !InPool(pool, s, d) {
				continue
			}
			tried[d] = true
			if rival := slices.Index(chosen, d); rival < 0 || match(rival, tried) {
				chosen[i] = d
				return true
			}
		}
		return false
	}
	for i := range slices.Backward(pools) { // The last match displaces the others, so this keeps the devices in order.
		if !match(i, map[*argonv1.HostDevice]bool{}) {
			return nil
		}
	}
	for i, d := range chosen {
		chosen[i] = &argonv1.HostDevice{Bus: d.GetBus(), Address: d.GetAddress(), Id: d.GetId()}
	}
	return chosen
}
