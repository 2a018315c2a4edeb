package agent

import (
	"cmp"
	"context"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file says what a guest is made of.

// hardwareOn is what a guest is made of that boots now.
func (a *Agent) hardwareOn(accel hypervisor.Acceleration) func(*argonv1.Machine) *argonv1.Hardware {
	return func(m *argonv1.Machine) *argonv1.Hardware {
		record.EndDetaching(m)
		h := record.HardwareOf(m)
		m.Run.BootOnce = argonv1.BootFrom_BOOT_FROM_UNSPECIFIED
		for _, d := range h.GetDisks() {
			is := a.View.State().Volumes.Get(d.GetId()).GetMedium()
			h.CdDrive, h.FloppyDrive = h.CdDrive || is == argonv1.Medium_MEDIUM_CD, h.FloppyDrive || is == argonv1.Medium_MEDIUM_FLOPPY
		}
		if st := a.View.State(); accel == hypervisor.KVM {
			record.SetProcessor(h, record.ProcessorNow(st.Cluster.GetSettings(), st.Servers.Values()), st.Servers.Get(a.ServerID))
			h.CpuModel = st.Cluster.GetSettings().GetCpuModel()
		}
		return h
	}
}

// spec is what the machine's guest is made of.
func (a *Agent) spec(ctx context.Context, m *argonv1.Machine, g *guest) (hypervisor.Spec, error) {
	dir, err := a.Dirs.Make(g.id)
	if err != nil {
		return hypervisor.Spec{}, fmt.Errorf("make the guest's directory: %w", err)
	}
	ports, err := a.Ports.Open(ctx, m, g.id)
	if err != nil {
		return hypervisor.Spec{}, fmt.Errorf("open its published ports: %w", err)
	}
	spec := hypervisor.Spec{
		ID: g.id, Name: m.GetMeta().GetName(), CPUs: int(m.GetSpec().GetCpus()), MemoryBytes: int64(m.GetSpec().GetMemoryBytes()),
		Acceleration: g.acceleration, Limits: limitsOf(m), Ports: ports, Dir: dir, Firmware: hypervisor.Firmware(record.Word(m.GetSpec().GetFirmware())),
		Generation: m.GetRun().GetGenerationId(), Container: containerOf(m),
	}
	g.ports.set, g.secrets.told = portsOf(m), secretsOf(m)
	g.hardware.reported = a.initialDiskSizes(m)
	h := record.InForce(m)
	spec.Model, spec.Processor = hardware.Guest(m.GetSpec().GetModel(), h), hypervisor.Processor(cmp.Or(h.GetCpuModel(), record.Word(h.GetCpuLevel())))
	spec.Room = hypervisor.Room{CPUs: int(h.GetMaxCpus()), MemoryBytes: int64(h.GetMaxMemoryBytes()), BootMemoryBytes: int64(h.GetBootMemoryBytes())}
	if m.GetSpec().GetCloudInit() != nil {
		whole, err := a.Store.Whole(ctx, m)
		if err != nil {
			return hypervisor.Spec{}, err
		}
		if spec.Seed, err = a.Seeds.Write(ctx, dir, whole); err != nil {
			return hypervisor.Spec{}, err
		}
	}
	if spec.Disks, err = a.disksOf(m, h); err != nil {
		return hypervisor.Spec{}, err
	}
	// Last, as the devices that it opens are the caller's to close.
	err = a.plug(&spec, m, h)
	return spec, err
}

// disksOf are the disks that a machine's guest is made of.
func (a *Agent) disksOf(m *argonv1.Machine, h *argonv1.Hardware) (disks []hypervisor.Disk, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, d := range h.GetDisks() {
		disk, err := a.diskOf(m, d)
		if err != nil {
			return nil, err
		}
		if v := a.View.State().Volumes.Get(d.GetId()); record.IsContainer(m) && !record.Trusted(v) {
			return nil, record.UntrustedError(v)
		}
		disks = append(disks, disk)
	}
	return disks, nil
}

// diskOf is a volume of a machine that is attached here, as its guest has it. The
// caller holds mu.
func (a *Agent) diskOf(m *argonv1.Machine, d *argonv1.Device) (hypervisor.Disk, error) {
	v := a.volumes[d.GetId()]
	if v == nil || v.attachment == nil || v.attached.machineID != m.GetMeta().GetId() {
		return hypervisor.Disk{}, ErrOvertaken
	}
	disk, is := v.attachment.Disk(), a.View.State().Volumes.Get(d.GetId())
	disk.Slot, disk.Bus, disk.Bytes = int(d.GetSlot()), hardware.Disk(m.GetSpec(), is.GetMedium()), int64(is.GetFloppyBytes())
	disk.Iothread = disk.Bus == hypervisor.VirtIO && hardware.Iothreads(m.GetSpec().GetModel())
	return disk, nil
}
