package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file hot-plugs and unplugs the disks and NICs of running guests.
//
// The machine's record lists every device that could be present in the guest. A device is added to
// the list before it is plugged in, and stays in the list until the guest has released it.
// Migrations and checkpoints depend on this list. They start only if the guest has exactly the
// recorded devices, and the list does not change while they run. A volume is detached from this
// server only after the machine's record shows that the guest has released the disk.

// hotplug adds, removes and resizes the devices of running guests.
type hotplug struct {
	reconcile.Env
	table    *guestTable
	launcher *launcher
	volumes  Volumes
}

const (
	// unplugTimeoutTicks is the time that a guest is given to release a device. hotplugRetryTicks
	// is the interval between hot-plug attempts. Both are multiples of the agent's tick
	// (agent.Options.Tick).
	unplugTimeoutTicks = 5
	hotplugRetryTicks  = 10
)

// errChanging is returned when an operation that depends on a guest's devices must wait for a
// device change.
var errChanging = errors.New("a disk or NIC change is in progress: try again in a moment")

// changeGuest reconciles a guest's devices with the desired state. Changes that fail are reported
// in the machine's status and retried.
func (hp *hotplug) changeGuest(ctx context.Context, m *catalogv1.Machine, g *guest) error {
	select {
	case g.changing <- struct{}{}:
		defer func() { <-g.changing }()
	default:
		return reconcile.ErrStale
	}
	removed, err := hp.changeDevices(ctx, m, g)
	switch {
	case errors.Is(err, reconcile.ErrStale), ctx.Err() != nil:
		return err
	case errors.Is(err, hypervisor.ErrUnsupported) && record.PendingChange(m).None():
		err = nil
	}
	hp.table.update(func() {
		// A guest may still release a device after the unplug request has been withdrawn.
		g.hardware.unplugPending = errors.Is(err, hypervisor.ErrHeld) || g.hardware.unplugPending && !removed
		g.hardware.recheck, g.hardware.after, g.hardware.detail = err != nil || g.hardware.unplugPending, time.Time{}, ""
		if err != nil {
			g.hardware.detail = strings.ReplaceAll(err.Error(), "\n", "; ")
		}
		if g.hardware.unsupported = (record.Change{}); errors.Is(err, hypervisor.ErrUnsupported) {
			g.hardware.unsupported = record.PendingChange(m)
		}
		if g.hardware.recheck {
			g.hardware.after = hp.Now().Add(hotplugRetryTicks * hp.Tick)
		}
	})
	if err != nil {
		hp.Log.Warn("failed to change guest devices; will retry", "machine", m.GetMeta().GetName(), "err", err)
	}
	return nil
}

// changeDevices applies the pending device changes. Its boolean result reports whether the guest
// released every device that it was asked to release.
func (hp *hotplug) changeDevices(ctx context.Context, m *catalogv1.Machine, g *guest) (removed bool, err error) {
	m, err = hp.matchDevices(ctx, m, g)
	if err != nil {
		return false, err
	}
	var failed []error
	c := record.PendingChange(m)
	for _, d := range record.EffectiveHardware(m).GetDisks() {
		if slices.Contains(c.Detach, d.GetId()) {
			failed = append(failed, hp.removeDevice(ctx, "disk "+hp.volumeName(d.GetId()), g.plugger.RemoveDisk, d))
		}
	}
	for _, d := range record.EffectiveHardware(m).GetNetworks() {
		if slices.Contains(c.RemoveNICs, d.GetId()) {
			failed = append(failed, hp.removeDevice(ctx, "NIC "+d.GetId(), g.plugger.RemoveNetwork, d))
		}
	}
	if len(c.Detach)+len(c.RemoveNICs) > 0 {
		removed = errors.Join(failed...) == nil
		if m, err = hp.matchDevices(ctx, m, g); err != nil {
			return removed, err
		}
	}
	for _, id := range c.Attach {
		failed = append(failed, hp.plugDisk(ctx, m, g, id))
	}
	for _, mac := range c.AddNICs {
		failed = append(failed, hp.plugNIC(ctx, m, g, mac))
	}
	return removed, errors.Join(append(failed, hp.resize(ctx, m, g))...)
}

// resizer returns the guest's Resizer, or nil if the guest was not started with capacity for more
// vCPUs or memory.
func (g *guest) resizer(h *argonv1.Hardware) hypervisor.Resizer {
	if h.GetMaxCpus() == 0 && h.GetMaxMemoryBytes() == 0 {
		return nil
	}
	r, _ := g.handle.(hypervisor.Resizer)
	return r
}

// resize changes a guest's vCPUs and memory to the desired size and records the resulting size.
func (hp *hotplug) resize(ctx context.Context, m *catalogv1.Machine, g *guest) error {
	r := g.resizer(record.EffectiveHardware(m))
	if r == nil {
		if record.PendingChange(m).Resize {
			return hypervisor.ErrUnsupported
		}
		return nil
	}
	cpus, memory := record.Resized(m)
	waiting, enough := context.WithTimeout(ctx, unplugTimeoutTicks*hp.Tick)
	defer enough()
	refused := r.Resize(waiting, hypervisor.Size{CPUs: int(cpus), MemoryBytes: int64(memory)})
	bounded, cancel := withHypervisorTimeout(ctx, hp.Tick)
	defer cancel()
	has, err := r.Size(bounded)
	if err != nil {
		return err
	}
	_, err = hp.recordDevices(ctx, m, func(now *catalogv1.Machine) error {
		h := now.GetAssignment().GetActiveHardware()
		if has == sizeOf(h) {
			return catalog.ErrUnchanged
		}
		h.Cpus, h.MemoryBytes = uint32(has.CPUs), uint64(has.MemoryBytes)
		return nil
	})
	return errors.Join(refused, err)
}

func sizeOf(h *argonv1.Hardware) hypervisor.Size {
	return hypervisor.Size{CPUs: int(h.GetCpus()), MemoryBytes: int64(h.GetMemoryBytes())}
}

func (hp *hotplug) removeDevice(ctx context.Context, what string, remove func(context.Context, int) error, d *argonv1.Device) error {
	ctx, cancel := context.WithTimeout(ctx, unplugTimeoutTicks*hp.Tick)
	defer cancel()
	if err := remove(ctx, int(d.GetSlot())); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// devices returns the devices that are plugged into the guest.
func (g *guest) devices(ctx context.Context) (hypervisor.Devices, error) {
	if g.plugger == nil {
		return hypervisor.Devices{}, hypervisor.ErrUnsupported
	}
	return g.plugger.Devices(ctx)
}

func (hp *hotplug) volumeName(id string) string {
	return cmp.Or(hp.View.State().Volumes.Get(id).GetMeta().GetName(), id)
}

// matchDevices updates the machine's record by removing the devices that are not present in the
// guest.
func (hp *hotplug) matchDevices(ctx context.Context, m *catalogv1.Machine, g *guest) (*catalogv1.Machine, error) {
	bounded, cancel := withHypervisorTimeout(ctx, hp.Tick)
	defer cancel()
	has, err := g.devices(bounded)
	if err != nil {
		return nil, err
	}
	return hp.recordDevices(ctx, m, func(now *catalogv1.Machine) error {
		h := record.EffectiveHardware(now)
		gone := func(slots []int) func(*argonv1.Device) bool {
			return func(d *argonv1.Device) bool { return !slices.Contains(slots, int(d.GetSlot())) }
		}
		disks, nics := len(h.GetDisks()), len(h.GetNetworks())
		h.Disks, h.Networks = slices.DeleteFunc(h.Disks, gone(has.Disks)), slices.DeleteFunc(h.Networks, gone(has.Networks))
		released := slices.DeleteFunc(slices.Clone(now.GetRun().GetDetaching()), func(id string) bool {
			return slices.ContainsFunc(h.GetDisks(), func(d *argonv1.Device) bool { return d.GetId() == id })
		})
		if len(h.GetDisks()) == disks && len(h.GetNetworks()) == nics && len(released) == 0 {
			return catalog.ErrUnchanged
		}
		let := func(id string) bool { return slices.Contains(released, id) }
		now.Assignment.ActiveHardware, now.Spec.VolumeIds, now.Run.Detaching = h,
			slices.DeleteFunc(now.GetSpec().GetVolumeIds(), let), slices.DeleteFunc(now.GetRun().GetDetaching(), let)
		return nil
	})
}

// recordDevices updates the devices in a machine's record.
func (hp *hotplug) recordDevices(
	ctx context.Context, m *catalogv1.Machine, change func(*catalogv1.Machine) error,
) (*catalogv1.Machine, error) {
	ctx, cancel := reconcile.WriteContext(ctx, hp.Store)
	defer cancel()
	now, err := hp.Store.Machines.Update(ctx, m.GetMeta().GetId(), func(now *catalogv1.Machine) error {
		if !reconcile.AssignedAt(now, hp.ServerID, m.GetAssignment().GetEpoch()) ||
			now.GetAssignment().GetMigration() != nil || now.GetRun().GetResume() != nil {
			return reconcile.ErrStale
		}
		return change(now)
	})
	if err != nil {
		return nil, reconcile.UpdateError("save the devices of machine "+m.GetMeta().GetName()+" in the catalog", err)
	}
	return now, nil
}

// plugDisk hot-plugs a disk if its volume is ready on this server.
func (hp *hotplug) plugDisk(ctx context.Context, m *catalogv1.Machine, g *guest, id string) error {
	if _, serves, _ := hp.volumes.Disk(id, m.GetMeta().GetId()); !serves {
		return nil
	}
	return hp.plugDevice(ctx, m, g, id, hypervisor.MaxDisks, diskList, func(ctx context.Context, d *argonv1.Device) error {
		disk, err := hp.launcher.diskOf(m, d)
		if err == nil {
			err = g.plugger.AddDisk(ctx, disk)
		}
		if err != nil {
			return fmt.Errorf("hot-plug disk %s: %w", hp.volumeName(id), err)
		}
		return nil
	})
}

func (hp *hotplug) plugNIC(ctx context.Context, m *catalogv1.Machine, g *guest, mac string) error {
	return hp.plugDevice(ctx, m, g, mac, hypervisor.MaxNetworks, nicList, func(ctx context.Context, d *argonv1.Device) error {
		n, err := hp.launcher.connect(m, d, g.networkKind())
		if err != nil {
			return err
		}
		defer closeDevices(n)
		if err := g.plugger.AddNetwork(ctx, n); err != nil {
			return fmt.Errorf("hot-plug NIC %s: %w", mac, err)
		}
		return nil
	})
}

func diskList(h *argonv1.Hardware) *[]*argonv1.Device { return &h.Disks }

func nicList(h *argonv1.Hardware) *[]*argonv1.Device { return &h.Networks }

// plugDevice records a device in the first free slot and then hot-plugs it.
func (hp *hotplug) plugDevice(
	ctx context.Context, m *catalogv1.Machine, g *guest, id string, maxSlots int,
	list func(*argonv1.Hardware) *[]*argonv1.Device, add func(context.Context, *argonv1.Device) error,
) error {
	var d *argonv1.Device
	_, err := hp.recordDevices(ctx, m, func(now *catalogv1.Machine) error {
		c := record.PendingChange(now)
		h := record.EffectiveHardware(now)
		devices := list(h)
		slot := freeSlot(*devices, maxSlots)
		switch {
		case !slices.Contains(c.Attach, id) && !slices.Contains(c.AddNICs, id):
			return reconcile.ErrStale
		case slot < 0:
			return errors.New("no free hot-plug slot until the guest releases a device")
		}
		d = &argonv1.Device{Id: id, Slot: uint32(slot)}
		*devices = append(*devices, d)
		now.Assignment.ActiveHardware = h
		return nil
	})
	if err != nil {
		return err
	}
	bounded, cancel := withHypervisorTimeout(ctx, hp.Tick)
	defer cancel()
	if err := add(bounded, d); err != nil {
		_, match := hp.matchDevices(ctx, m, g)
		return errors.Join(err, match)
	}
	return nil
}

// freeSlot returns the lowest unused slot, or -1 if there is none.
func freeSlot(devices []*argonv1.Device, maxSlots int) int {
	for slot := range maxSlots {
		if !slices.ContainsFunc(devices, func(d *argonv1.Device) bool { return int(d.GetSlot()) == slot }) {
			return slot
		}
	}
	return -1
}

// lockDevices verifies that the guest has exactly the recorded devices and prevents device changes
// until unlock is called.
func (hp *hotplug) lockDevices(ctx context.Context, m *catalogv1.Machine, g *guest) (unlock func(), err error) {
	select {
	case g.changing <- struct{}{}:
	default:
		return nil, reconcile.ErrStale
	}
	defer func() {
		if err != nil {
			<-g.changing
		}
	}()
	now, err := hp.Store.Machines.Get(ctx, m.GetMeta().GetId())
	if err != nil {
		return nil, fmt.Errorf("read devices of machine %s: %w", m.GetMeta().GetName(), err)
	}
	h := record.EffectiveHardware(now)
	if !proto.Equal(h, record.EffectiveHardware(m)) {
		return nil, reconcile.ErrStale // The cached catalog view is behind the store and will catch up shortly.
	}
	bounded, cancel := withHypervisorTimeout(ctx, hp.Tick)
	defer cancel()
	has, err := g.devices(bounded)
	if errors.Is(err, hypervisor.ErrUnsupported) {
		has, err = hypervisor.Devices{Disks: slotsOf(h.GetDisks()), Networks: slotsOf(h.GetNetworks())}, nil
	}
	size := sizeOf(h)
	if r := g.resizer(h); r != nil && err == nil {
		size, err = r.Size(bounded)
	}
	if err != nil {
		return nil, fmt.Errorf("query guest devices: %w", err)
	}
	if size != sizeOf(h) || !slices.Equal(has.Disks, slotsOf(h.GetDisks())) ||
		len(h.GetNetworks()) > 0 && !slices.Equal(has.Networks, slotsOf(h.GetNetworks())) {
		hp.table.update(func() { g.hardware.recheck, g.hardware.after = true, time.Time{} })
		return nil, errChanging
	}
	return func() { <-g.changing }, nil
}

func slotsOf(devices []*argonv1.Device) []int {
	var list []int
	for _, d := range devices {
		list = append(list, int(d.GetSlot()))
	}
	slices.Sort(list)
	return list
}
