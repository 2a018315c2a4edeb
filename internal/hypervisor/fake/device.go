package fake

import (
	"context"
	"fmt"
	"slices"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file implements device hot-plugging and resizing.

// Devices implements hypervisor.Plugger.
func (g *Guest) Devices(ctx context.Context) (hypervisor.Devices, error) {
	if err := g.blockIfWedged(ctx); err != nil {
		return hypervisor.Devices{}, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	var has hypervisor.Devices
	for _, d := range g.spec.Disks {
		has.Disks = append(has.Disks, d.Slot)
	}
	for _, n := range g.spec.Networks {
		has.Networks = append(has.Networks, n.Slot)
	}
	slices.Sort(has.Disks)
	slices.Sort(has.Networks)
	return has, nil
}

// AddDisk implements hypervisor.Plugger.
func (g *Guest) AddDisk(_ context.Context, d hypervisor.Disk) error {
	if err := g.on.Capabilities().CheckDisk(d); err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if slices.ContainsFunc(g.spec.Disks, func(other hypervisor.Disk) bool { return other.Slot == d.Slot }) {
		return fmt.Errorf("disk slot %d is in use", d.Slot)
	}
	g.spec.Disks = append(g.spec.Disks, d)
	return nil
}

// AddNetwork implements hypervisor.Plugger.
func (g *Guest) AddNetwork(_ context.Context, n hypervisor.Network) error {
	if err := g.on.Capabilities().CheckNetwork(n); err != nil {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if slices.ContainsFunc(g.spec.Networks, func(other hypervisor.Network) bool { return other.Slot == n.Slot }) {
		return fmt.Errorf("NIC slot %d is in use", n.Slot)
	}
	g.spec.Networks = append(g.spec.Networks, n)
	return nil
}

// HoldDevices sets whether the guest refuses hot-unplug requests for devices and memory.
func (g *Guest) HoldDevices(clings bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.holdsDevices = clings
}

// RemoveDisk implements hypervisor.Plugger. If HoldDevices has made the guest refuse hot-unplug
// requests, it returns ErrHeld immediately.
func (g *Guest) RemoveDisk(_ context.Context, slot int) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.holdsDevices {
		return hypervisor.ErrHeld
	}
	g.spec.Disks = slices.DeleteFunc(g.spec.Disks, func(d hypervisor.Disk) bool { return d.Slot == slot })
	return nil
}

// RemoveNetwork implements hypervisor.Plugger.
func (g *Guest) RemoveNetwork(_ context.Context, slot int) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.holdsDevices {
		return hypervisor.ErrHeld
	}
	g.spec.Networks = slices.DeleteFunc(g.spec.Networks, func(n hypervisor.Network) bool { return n.Slot == slot })
	return nil
}

// Size implements hypervisor.Resizer.
func (g *Guest) Size(context.Context) (hypervisor.Size, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return hypervisor.Size{CPUs: g.spec.CPUs, MemoryBytes: g.spec.MemoryBytes}, nil
}

// Resize implements hypervisor.Resizer. If HoldDevices has made the guest refuse hot-unplug
// requests, the guest does not give memory back.
func (g *Guest) Resize(_ context.Context, to hypervisor.Size) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.spec.CPUs = max(g.spec.CPUs, to.CPUs)
	if g.holdsDevices && to.MemoryBytes < g.spec.MemoryBytes {
		return hypervisor.ErrRefused
	}
	g.spec.MemoryBytes = to.MemoryBytes
	return nil
}
