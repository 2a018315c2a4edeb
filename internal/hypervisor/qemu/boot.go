package qemu

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"path/filepath"
	"slices"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file sets a guest's boot order. At each reset the firmware receives the devices' boot
// indexes and tries the lowest first. Disks are indexed by position, starting at 1.

const bootFirst = 0

// fallbackBootIndex maps each kind of boot device other than a disk to its boot index. That index
// applies when the device is not first in the boot order.
var fallbackBootIndex = map[hypervisor.Boot]int{hypervisor.FromCD: 100, hypervisor.FromFloppy: 101, hypervisor.FromNetwork: 102}

// boot applies the boot order and starts a new guest.
func (g *guest) boot(ctx context.Context, s hypervisor.Spec) error {
	if first := cmp.Or(s.Model.BootOnce, s.Model.Boot); first != "" || !boardOf(s).IsPC() {
		// The reset also makes the firmware of other boards see the NICs that addTaps has added.
		for _, step := range []func() error{
			func() error { return g.swapFirstBootDevice(ctx, s, s.Model.Boot, first) },
			func() error { return g.Reset(ctx) }, // QEMU completes the reset before the next command
			func() error { return g.swapFirstBootDevice(ctx, s, first, s.Model.Boot) },
		} {
			if err := step(); err != nil {
				return fmt.Errorf("set boot device to %s: %w", first, err)
			}
		}
	}
	return g.Resume(ctx)
}

// swapFirstBootDevice replaces the first boot device, effective at the next reset.
func (g *guest) swapFirstBootDevice(ctx context.Context, s hypervisor.Spec, from, to hypervisor.Boot) error {
	if from == to {
		return nil
	}
	if err := g.setBootIndex(ctx, s, from, fallbackBootIndex[from]); err != nil {
		return err
	}
	return g.setBootIndex(ctx, s, to, bootFirst)
}

// setBootIndex sets a device's boot index. It does nothing for disks or for devices that the guest
// lacks.
func (g *guest) setBootIndex(ctx context.Context, s hypervisor.Spec, kind hypervisor.Boot, index int) error {
	device, name := "", "bootindex"
	switch {
	case kind == hypervisor.FromCD && s.Model.CDDrive:
		device = peripherals + cdID
	case kind == hypervisor.FromNetwork && slices.ContainsFunc(s.Networks, func(n hypervisor.Network) bool { return n.BootROM }):
		device = peripherals + nicID(0)
	case kind == hypervisor.FromFloppy && s.Model.FloppyDrive:
		var bus string
		err := g.monitor.executeWith(ctx, "qom-get", map[string]string{
			"path": peripherals + floppyID, "property": "parent_bus",
		}, &bus)
		if err != nil {
			return err
		}
		device, name = path.Dir(bus), "bootindexA" // the property belongs to the floppy controller
	default:
		return nil
	}
	return g.monitor.executeWith(ctx, "qom-set", map[string]any{"path": device, "property": name, "value": index}, nil)
}

// peripherals is the QOM path prefix of devices that have an ID.
const peripherals = "/machine/peripheral/"

// kernelArgs returns the arguments for a direct kernel boot. It copies the files to the guest's
// directory, because QEMU's user cannot read the originals.
func kernelArgs(s hypervisor.Spec) (args []string, err error) {
	for _, f := range []struct{ option, path string }{{"kernel", s.Kernel.Path}, {"initrd", s.Kernel.Initrd}} {
		if f.path == "" {
			continue
		}
		copied := filepath.Join(s.Dir, f.option)
		if err := copyFile(f.path, copied); err != nil {
			return nil, fmt.Errorf("copy the guest's %s: %w", f.option, err)
		}
		args = append(args, "-"+f.option, copied)
	}
	if s.Kernel.CommandLine != "" {
		args = append(args, "-append", s.Kernel.CommandLine)
	}
	return args, nil
}
