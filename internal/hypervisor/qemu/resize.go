package qemu

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/dustin/go-humanize"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file implements vCPU and memory hotplug. Extra memory comes from a virtio-mem device: the
// host sets a requested size, and the guest activates that much memory. vCPUs are added in slot
// order. A migrated or restored guest therefore gets the same slots just by starting with the same
// number of vCPUs.

const moreMemoryID = "more-memory"

func processors(s hypervisor.Spec) string {
	if s.Hotplug.CPUs == 0 {
		return strconv.Itoa(s.CPUs)
	}
	return fmt.Sprintf("%d,maxcpus=%d", s.CPUs, s.Hotplug.CPUs)
}

func memory(s hypervisor.Spec) string {
	if s.Hotplug.MemoryBytes == 0 {
		return fmt.Sprintf("%dk", s.MemoryBytes>>10)
	}
	return fmt.Sprintf("%dk,maxmem=%dk", s.Hotplug.BootMemoryBytes>>10, s.Hotplug.MemoryBytes>>10)
}

// randomArgs returns the arguments for the RNG device and for the virtio-mem device. The two share
// a PCI slot because no other slot is free.
func randomArgs(s hypervisor.Spec) []string {
	grows := s.Hotplug.MemoryBytes > 0
	args := []string{"-object", "rng-builtin,id=random", "-device", "virtio-rng-pci,rng=random," + sharedSlotAddr(slotRandom, grows)}
	if !grows {
		return args
	}
	return append(args,
		"-object", fmt.Sprintf("memory-backend-ram,id=more,reserve=off,size=%d", s.Hotplug.MemoryBytes-s.Hotplug.BootMemoryBytes),
		"-device", fmt.Sprintf("virtio-mem-pci,id=%s,memdev=more,block-size=2M,requested-size=%d,%s.1",
			moreMemoryID, s.MemoryBytes-s.Hotplug.BootMemoryBytes, addr(slotRandom)))
}

// cpuSlot is a hotpluggable vCPU slot. Path is empty while the slot is free.
type cpuSlot struct {
	Type  string         `json:"type"`
	Path  string         `json:"qom-path"`
	Props map[string]any `json:"props"`
}

// cpuSlots returns the number of vCPUs and the free slots, in hotplug order.
func (mon *monitor) cpuSlots(ctx context.Context) (taken int, free []cpuSlot, err error) {
	var all []cpuSlot
	if err := mon.execute(ctx, "query-hotpluggable-cpus", &all); err != nil {
		return 0, nil, err
	}
	slices.Reverse(all) // QEMU lists the slots in reverse order
	free = slices.DeleteFunc(slices.Clone(all), func(s cpuSlot) bool { return s.Path != "" })
	return len(all) - len(free), free, nil
}

// memorySizes holds a guest's boot memory, and the extra memory requested and actually plugged, in
// bytes.
type memorySizes struct{ boot, requested, plugged int64 }

func (mon *monitor) memorySizes(ctx context.Context) (memorySizes, error) {
	var summary struct {
		Base int64 `json:"base-memory"`
	}
	var devices []struct {
		Data struct {
			Offered int64 `json:"requested-size"`
			Taken   int64 `json:"size"`
		} `json:"data"`
	}
	err := errors.Join(mon.execute(ctx, "query-memory-size-summary", &summary), mon.execute(ctx, "query-memory-devices", &devices))
	if err != nil || len(devices) == 0 {
		return memorySizes{boot: summary.Base}, err
	}
	return memorySizes{summary.Base, devices[0].Data.Offered, devices[0].Data.Taken}, nil
}

// Size implements hypervisor.Resizer.
func (g *guest) Size(ctx context.Context) (hypervisor.Size, error) {
	cpus, _, err := g.monitor.cpuSlots(ctx)
	if err != nil {
		return hypervisor.Size{}, err
	}
	m, err := g.monitor.memorySizes(ctx)
	return hypervisor.Size{CPUs: cpus, MemoryBytes: m.boot + max(m.requested, m.plugged)}, err
}

// Resize implements hypervisor.Resizer.
func (g *guest) Resize(ctx context.Context, to hypervisor.Size) error {
	cpus, free, err := g.monitor.cpuSlots(ctx)
	if err != nil {
		return err
	}
	if to.CPUs > cpus+len(free) {
		return fmt.Errorf("guest %s has too few slots for %d vCPUs: %w", g.id, to.CPUs, hypervisor.ErrUnsupported)
	}
	for _, s := range free[:max(0, to.CPUs-cpus)] {
		s.Props["driver"] = s.Type
		if err := g.monitor.executeWith(ctx, "device_add", s.Props, nil); err != nil {
			return fmt.Errorf("add vCPU: %w", err)
		}
	}
	m, err := g.monitor.memorySizes(ctx)
	more := to.MemoryBytes - m.boot
	if err == nil && m.requested != more {
		err = g.monitor.executeWith(ctx, "qom-set", map[string]any{
			"path": peripherals + moreMemoryID, "property": "requested-size", "value": more,
		}, nil)
	}
	for err == nil && m.plugged != more {
		has := humanize.IBytes(uint64(m.boot + m.plugged))
		if err = g.monitor.awaitChange(ctx); err == nil {
			m, err = g.monitor.memorySizes(ctx)
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%w: the guest has %s of memory; "+
				"either that memory is in use and cannot be unplugged, or the guest has no virtio-mem driver",
				hypervisor.ErrRefused, has)
		}
	}
	return err
}
