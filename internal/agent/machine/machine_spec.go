package machine

import (
	"cmp"
	"context"
	"fmt"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file builds the hypervisor spec of a guest.

// launcher prepares the directory, ports, disks and NICs of a new guest, and releases them afterwards.
type launcher struct {
	reconcile.Env
	table     *guestTable
	volumes   Volumes
	ports     Ports
	networks  Networks
	dirs      Dirs
	seeds     Seeds
	devices   Devices
	imagePath func(ctx context.Context, id string) (string, error)
	// faultTolerant is Options.FaultTolerant.
	faultTolerant bool
}

// hardwareOn returns a function that computes the hardware of a guest that boots now with the given
// acceleration. The function also pins the version of the machine type at the first start.
func (l *launcher) hardwareOn(
	accel hypervisor.Acceleration, qemu *argonv1.QemuSupport,
) func(*catalogv1.Machine) *argonv1.Hardware {
	return func(m *catalogv1.Machine) *argonv1.Hardware {
		record.EndDetaching(m)
		h, st := record.HardwareOf(m), l.View.State()
		h.Revision, h.Acceleration = record.HardwareRevision, accelerationOf(accel)
		m.Run.BootOnce = argonv1.BootFrom_BOOT_FROM_UNSPECIFIED
		for _, d := range h.GetDisks() {
			is := st.Volumes.Get(d.GetId()).GetMedium()
			h.CdDrive, h.FloppyDrive = h.CdDrive || is == argonv1.Medium_MEDIUM_CD, h.FloppyDrive || is == argonv1.Medium_MEDIUM_FLOPPY
		}
		recorded, model := st.Servers.Get(l.ServerID), m.GetSpec().GetModel()
		here := &argonv1.Server{CpuName: recorded.GetCpuName(), Qemu: qemu} // The view may predate the probe.
		isPC := kindOf(accel) == hypervisor.KindVM && hardware.BoardOf(model.GetArchitecture()).IsPC()
		if isPC && m.GetMachineVersion() == "" {
			if v := record.CommonMachineVersion(here, st.Servers.Values()); record.CanPin(v, l.ServerID, st.Servers.Values()) {
				m.MachineVersion = v
			}
		}
		switch {
		case accel == hypervisor.KVM && isPC:
			record.SetKVMProcessor(h, model, st.Cluster.GetSettings(), here, st.Servers.Values())
		case accel == hypervisor.KVM, accel == hypervisor.Xen:
			record.SetProcessor(h, argonv1.CpuLevel_CPU_LEVEL_HOST, here)
		}
		return h
	}
}

// spec builds the hypervisor spec of the machine's guest.
func (l *launcher) spec(ctx context.Context, m *catalogv1.Machine, g *guest) (hypervisor.Spec, error) {
	// For a migration or a restore, the acceleration comes from another server, which may be hostile.
	if !hardware.PlatformOf(m.GetSpec()).Allows(accelerationOf(g.acceleration)) {
		return hypervisor.Spec{}, fmt.Errorf("the machine's settings do not allow the acceleration %s", g.acceleration)
	}
	dir, err := l.dirs.Make(g.id)
	if err != nil {
		return hypervisor.Spec{}, err
	}
	ports, err := l.ports.Open(ctx, m, g.id)
	if err != nil {
		return hypervisor.Spec{}, fmt.Errorf("open published ports: %w", err)
	}
	spec := hypervisor.Spec{
		ID: g.id, Name: m.GetMeta().GetName(), CPUs: int(m.GetSpec().GetCpus()), MemoryBytes: int64(m.GetSpec().GetMemoryBytes()),
		Acceleration: g.acceleration, Limits: limitsOf(m), Ports: ports, Dir: dir,
		Firmware:   hypervisor.Firmware(record.FormatEnum(m.GetSpec().GetFirmware())),
		Generation: m.GetRun().GetGenerationId(), Container: containerOf(l.View.State(), m),
		MachineVersion: m.GetMachineVersion(), UUID: record.SystemUUID(m), MigrationConnections: hardware.MigrationConnections(m),
	}
	g.ports.set, g.secrets.notified = portsOf(m), secretsOf(m)
	g.hardware.reported = l.initialDiskSizes(m)
	h := record.EffectiveHardware(m)
	spec.Model, spec.Processor = hardware.Guest(m.GetSpec().GetModel(), h),
		hypervisor.Processor(cmp.Or(h.GetCpuModel(), record.FormatEnum(h.GetCpuLevel())))
	spec.CPUFeatures = h.GetCpuFeatures()
	spec.Hotplug = hypervisor.HotplugLimits{
		CPUs: int(h.GetMaxCpus()), MemoryBytes: int64(h.GetMaxMemoryBytes()),
		BootMemoryBytes: int64(h.GetBootMemoryBytes()),
	}
	spec.Trackable = l.faultTolerant && record.FaultTolerant(m.GetSpec()) && h.GetMaxMemoryBytes() == 0 &&
		hardware.ContinueObstacle(m.GetSpec()) == ""
	if m.GetSpec().GetCloudInit() != nil {
		whole, err := l.Store.WithCloudInit(ctx, m)
		if err != nil {
			return hypervisor.Spec{}, err
		}
		if spec.Seed, err = l.seeds.Write(ctx, dir, whole); err != nil {
			return hypervisor.Spec{}, err
		}
	}
	if spec.Disks, err = l.disksOf(m, h); err != nil {
		return hypervisor.Spec{}, err
	}
	if spec.Kernel, err = l.kernelOf(ctx, m); err != nil {
		return hypervisor.Spec{}, err
	}
	if err := l.dedicate(ctx, &spec, m); err != nil {
		return hypervisor.Spec{}, err
	}
	// Connect the NICs last, because plug opens devices that the caller must close.
	err = l.plug(&spec, m, h, g.networkKind())
	return spec, err
}

// kernelOf returns the local files for a machine's direct kernel boot, if it has one.
func (l *launcher) kernelOf(ctx context.Context, m *catalogv1.Machine) (_ hypervisor.Kernel, err error) {
	var paths [2]string
	for n, name := range record.BootImages(m) {
		i := catalog.NamedIn(&l.View.State().Images, m.GetMeta().GetProject(), name)
		if i == nil {
			return hypervisor.Kernel{}, fmt.Errorf("image %s for direct kernel boot no longer exists", name)
		}
		if paths[n], err = l.imagePath(ctx, i.GetMeta().GetId()); err != nil {
			return hypervisor.Kernel{}, err
		}
	}
	return hypervisor.Kernel{Path: paths[0], Initrd: paths[1], CommandLine: m.GetSpec().GetDirectBoot().GetCommandLine()}, nil
}

// disksOf returns the disks of a machine's guest.
func (l *launcher) disksOf(m *catalogv1.Machine, h *argonv1.Hardware) (disks []hypervisor.Disk, err error) {
	for _, d := range h.GetDisks() {
		disk, err := l.diskOf(m, d)
		if err != nil {
			return nil, err
		}
		if v := l.View.State().Volumes.Get(d.GetId()); record.IsContainer(m) && !record.Trusted(v) {
			return nil, record.UntrustedError(v)
		}
		disks = append(disks, disk)
	}
	return disks, nil
}

// diskSerial returns the serial number that a guest sees: the end of the volume ID, which is its
// random part.
func diskSerial(volumeID string) string {
	const most = 20
	return volumeID[max(0, len(volumeID)-most):]
}

// diskOf returns the guest disk for one of the machine's volumes that is attached on this server.
func (l *launcher) diskOf(m *catalogv1.Machine, d *argonv1.Device) (hypervisor.Disk, error) {
	disk, _, err := l.volumes.Disk(d.GetId(), m.GetMeta().GetId())
	if err != nil {
		return hypervisor.Disk{}, err
	}
	is := l.View.State().Volumes.Get(d.GetId())
	disk.Slot, disk.Bus, disk.Bytes = int(d.GetSlot()), hardware.Disk(m.GetSpec(), is.GetMedium()), int64(is.GetFloppyBytes())
	disk.Serial = diskSerial(cmp.Or(record.OriginalID(is), d.GetId()))
	disk.Iothread = disk.Bus == hypervisor.VirtIO && hardware.Iothreads(m.GetSpec().GetModel())
	return disk, nil
}

// recordStarting marks the machine as starting in the catalog, immediately before its guest is
// started. The write has two purposes. It stops the machine's record from showing the previous
// guest as running. It also prevents the start if the machine was moved or stopped in the meantime.
//
// recordStarting also calls the hardware callback and stores the result as the machine's active
// hardware. It returns the machine with that hardware applied.
func (l *launcher) recordStarting(
	ctx context.Context, id string, epoch uint64, hardware func(*catalogv1.Machine) *argonv1.Hardware,
) (*catalogv1.Machine, error) {
	m, err := l.Store.Machines.Update(ctx, id, func(m *catalogv1.Machine) error {
		if !reconcile.AssignedAt(m, l.ServerID, epoch) || !record.ToRunHere(m) {
			return reconcile.ErrStale
		}
		m.Assignment.ActiveHardware = hardware(m)
		m.Assignment.FormerServerId = "" // the volumes have been taken over
		m.Run.Paused = false
		observation{state: stateStarting}.apply(m, l.ServerID, l.Now())
		return nil
	})
	if err != nil {
		return nil, reconcile.UpdateError("mark the machine as starting in the catalog", err)
	}
	return record.AsStarted(m), nil
}

// cleanUp releases the ports and directory of a guest that has exited or failed to start.
func (l *launcher) cleanUp(g *guest) {
	l.ports.Close(g.id)
	l.releaseDevices(g.id)
	machineID, _, _ := ParseGuestID(g.id)
	l.dirs.Remove(g.id, machineID)
	l.table.mu.Lock()
	defer l.table.mu.Unlock()
	l.table.consoles[machineID] = true
}
