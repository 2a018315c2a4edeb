package record

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// These are the values of Hardware.revision.
const (
	// RevisionWatchdog adds the watchdog, the panic device, the balloon and the Hyper-V enlightenments.
	RevisionWatchdog = 1
	// RevisionMultiqueue adds NIC queues, vhost-net, multifd, RTC catch-up, paravirtual spinlocks and TLB flushes.
	RevisionMultiqueue = 2
	// HardwareRevision is the revision of new guests.
	HardwareRevision = RevisionMultiqueue
)

// RevisionFits returns an error if a server's version of Argon is known to lack some of a running guest's devices.
func RevisionFits(h *argonv1.Hardware, s *argonv1.Server) error {
	if qemu := s.GetQemu(); qemu != nil && qemu.GetHardwareRevision() < h.GetRevision() {
		return errors.New("guest was started by a newer version of Argon: update the target server first")
	}
	return nil
}

// SystemUUID returns a machine's SMBIOS system UUID, in lower case.
func SystemUUID(m *catalogv1.Machine) string {
	return cmp.Or(strings.ToLower(m.GetSpec().GetSystemUuid()),
		uuid.NewSHA1(uuid.NameSpaceURL, []byte("argon:"+OriginalID(m))).String())
}

// HardwareOf returns the hardware that a machine's guest would have if it were started now.
func HardwareOf(m *catalogv1.Machine) *argonv1.Hardware {
	s := m.GetSpec()
	h := &argonv1.Hardware{
		Cpus: s.GetCpus(), MemoryBytes: s.GetMemoryBytes(), Seed: s.GetCloudInit() != nil,
		Disks: sequentialDevices(DesiredDisks(m)), Networks: sequentialDevices(macs(m)), BootOnce: m.GetRun().GetBootOnce(),
	}
	if s.GetMaxCpus() > s.GetCpus() {
		h.MaxCpus = s.GetMaxCpus()
	}
	if most := s.GetMaxMemoryBytes(); most >= s.GetMemoryBytes()+memoryStep {
		h.BootMemoryBytes, h.MaxMemoryBytes = s.GetMemoryBytes(), most-(most-s.GetMemoryBytes())%memoryStep
	}
	return h
}

// memoryStep is the granularity of memory hotplug, in bytes.
const memoryStep = 4 << 20

// Resized returns the vCPU count and memory size that a running guest should have. These are the
// values in the machine's spec if hot-plugging can reach them. Otherwise they are the guest's
// current values. vCPUs can be added but not removed (decision 64).
func Resized(m *catalogv1.Machine) (cpus uint32, memoryBytes uint64) {
	h, cpus, memoryBytes := m.GetAssignment().GetActiveHardware(), m.GetSpec().GetCpus(), m.GetSpec().GetMemoryBytes()
	if h == nil {
		return cpus, memoryBytes
	}
	if cpus < h.GetCpus() || cpus > h.GetMaxCpus() {
		cpus = h.GetCpus()
	}
	if floor := h.GetBootMemoryBytes(); memoryBytes < floor || memoryBytes > h.GetMaxMemoryBytes() || (memoryBytes-floor)%memoryStep != 0 {
		memoryBytes = h.GetMemoryBytes()
	}
	return cpus, memoryBytes
}

func sequentialDevices(ids []string) []*argonv1.Device {
	var list []*argonv1.Device
	for i, id := range ids {
		list = append(list, &argonv1.Device{Id: id, Slot: uint32(i)})
	}
	return list
}

func macs(m *catalogv1.Machine) []string {
	var list []string
	for _, n := range m.GetSpec().GetNetworks() {
		list = append(list, n.GetMac())
	}
	return list
}

// InterfaceWithMAC returns the interface that has a MAC address, or nil.
func InterfaceWithMAC(list []*argonv1.NetworkInterface, mac string) *argonv1.NetworkInterface {
	for _, n := range list {
		if n.GetMac() == mac {
			return n
		}
	}
	return nil
}

// DesiredDisks returns the volumes that a machine should have, excluding those being detached.
func DesiredDisks(m *catalogv1.Machine) []string {
	return slices.DeleteFunc(slices.Clone(m.GetSpec().GetVolumeIds()), func(id string) bool {
		return slices.Contains(m.GetRun().GetDetaching(), id)
	})
}

// EffectiveHardware returns the recorded hardware of a machine's guest. The caller owns the result.
func EffectiveHardware(m *catalogv1.Machine) *argonv1.Hardware {
	h := proto.CloneOf(m.GetAssignment().GetActiveHardware())
	if h == nil {
		h = HardwareOf(m)
	}
	if len(h.GetDisks()) == 0 { // no slots are recorded, so the devices occupy consecutive slots
		h.Disks, h.Networks = sequentialDevices(m.GetSpec().GetVolumeIds()), sequentialDevices(macs(m))
	}
	return h
}

// AsStarted returns a machine record that describes the guest as it is currently running. The
// record omits spec changes that are in progress or that await a restart. This matters for a new
// guest that takes over this guest's memory, because both guests must have the same hardware. A removed NIC that
// the guest has kept appears only in the active hardware. If the guest has no other NIC, the spec keeps its list.
func AsStarted(m *catalogv1.Machine) *catalogv1.Machine {
	if m == nil || m.GetAssignment().GetActiveHardware() == nil {
		return m
	}
	h := EffectiveHardware(m)
	m = proto.CloneOf(m)
	m.Assignment.ActiveHardware = h
	m.Spec.Cpus, m.Spec.MemoryBytes = h.GetCpus(), h.GetMemoryBytes()
	wanted := m.GetSpec().GetNetworks()
	m.Spec.VolumeIds, m.Run.Detaching, m.Spec.Networks = deviceIDs(h.GetDisks()), nil, nil
	for _, d := range h.GetNetworks() {
		if nic := InterfaceWithMAC(wanted, d.GetId()); nic != nil {
			m.Spec.Networks = append(m.Spec.Networks, nic)
		}
	}
	if len(m.GetSpec().GetNetworks()) == 0 { // An empty list in a spec would stand for one NIC with user-mode networking.
		m.Spec.Networks = wanted
	}
	switch {
	case !h.GetSeed():
		m.Spec.CloudInit = nil
	case m.GetSpec().GetCloudInit() == nil:
		m.Spec.CloudInit = &argonv1.CloudInit{} // an empty value is enough to record that the guest has a seed disk
	}
	return m
}

// HardwareAt returns the hardware that m's guest has when it resumes from checkpoint c. The
// checkpoint belongs to m, or to the machine from which m was cloned.
func HardwareAt(m *catalogv1.Machine, c *catalogv1.Checkpoint) *argonv1.Hardware {
	h := EffectiveHardware(c.GetMachine())
	if c.GetMachineId() == m.GetMeta().GetId() {
		return h
	}
	rename(h.GetDisks(), m.GetSpec().GetVolumeIds())
	removed := func(d *argonv1.Device) bool { return !slices.Contains(macs(c.GetMachine()), d.GetId()) }
	rename(slices.DeleteFunc(slices.Clone(h.GetNetworks()), removed), macs(m))
	return h
}

// rename replaces the devices' IDs with the corresponding entries of ids.
func rename(devices []*argonv1.Device, ids []string) {
	for i, d := range devices {
		if i < len(ids) {
			d.Id = ids[i]
		}
	}
}

// Change lists what must be hotplugged and unplugged for a running guest to have the desired disks
// and NICs. Disks are identified by volume ID and NICs by MAC address.
type Change struct {
	Attach, Detach      []string
	AddNICs, RemoveNICs []string
	// Resize is true if the guest's vCPUs or memory differ from the result of Resized.
	Resize bool
}

// None reports whether the change is empty.
func (c Change) None() bool {
	return len(c.Attach)+len(c.Detach)+len(c.AddNICs)+len(c.RemoveNICs) == 0 && !c.Resize
}

// PendingChange returns the difference between a guest's hardware and its machine's spec.
func PendingChange(m *catalogv1.Machine) Change {
	h := EffectiveHardware(m)
	disks, nics := deviceIDs(h.GetDisks()), deviceIDs(h.GetNetworks())
	c := Change{Attach: without(DesiredDisks(m), disks), Detach: slices.Clone(m.GetRun().GetDetaching())}
	cpus, memory := Resized(m)
	c.Resize = cpus != h.GetCpus() || memory != h.GetMemoryBytes()
	if wanted := macs(m); len(wanted) > 0 {
		c.AddNICs, c.RemoveNICs = without(wanted, nics), without(nics, wanted)
	}
	return c
}

// EndDetaching completes any pending disk detachments by removing those disks from the machine's
// record. It is for a machine whose guest no longer exists.
func EndDetaching(m *catalogv1.Machine) {
	m.Spec.VolumeIds, m.Run.Detaching = DesiredDisks(m), nil
}

func deviceIDs(list []*argonv1.Device) []string {
	var ids []string
	for _, d := range list {
		ids = append(ids, d.GetId())
	}
	return ids
}

func without(list, taken []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(s string) bool { return slices.Contains(taken, s) })
}
