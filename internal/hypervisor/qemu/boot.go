package qemu

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file says what a guest boots from. Its firmware is told the order at each reset: by the devices'
// boot indexes, the lowest first. Disks have theirs by their place, from 1 on.

const bootFirst = 0

// bootLater are the indexes of the others while they do not come first.
var bootLater = map[hypervisor.Boot]int{hypervisor.FromCD: 100, hypervisor.FromFloppy: 101, hypervisor.FromNetwork: 102}

// boot lets a new guest begin.
func (g *guest) boot(ctx context.Context, s hypervisor.Spec) error {
	if first := cmp.Or(s.Model.BootOnce, s.Model.Boot); first != "" {
		for _, step := range []func() error{
			func() error { return g.putFirst(ctx, s, s.Model.Boot, first) },
			func() error { return g.Reset(ctx) }, // QEMU carries it out before the next command
			func() error { return g.putFirst(ctx, s, first, s.Model.Boot) },
		} {
			if err := step(); err != nil {
				return fmt.Errorf("have the guest boot from its %s: %w", first, err)
			}
		}
	}
	return g.Resume(ctx)
}

// putFirst has one device take the first place from another, from the next reset on.
func (g *guest) putFirst(ctx context.Context, s hypervisor.Spec, was, is hypervisor.Boot) error {
	if was == is {
		return nil
	}
	if err := g.setBootIndex(ctx, s, was, bootLater[was]); err != nil {
		return err
	}
	return g.setBootIndex(ctx, s, is, bootFirst)
}

// setBootIndex leaves disks, and what the guest does not have.
func (g *guest) setBootIndex(ctx context.Context, s hypervisor.Spec, of hypervisor.Boot, index int) error {
	device, name := "", "bootindex"
	switch {
	case of == hypervisor.FromCD && s.Model.CDDrive:
		device = peripherals + cdID
	case of == hypervisor.FromNetwork && slices.ContainsFunc(s.Networks, func(n hypervisor.Network) bool { return n.BootROM }):
		device = peripherals + nicID(0)
	case of == hypervisor.FromFloppy && s.Model.FloppyDrive:
		var bus string
		if err := g.executeWith(ctx, "qom-get", map[string]string{"path": peripherals + floppyID, "property": "parent_bus"}, &bus); err != nil {
			return err
		}
		device, name = path.Dir(bus), "bootindexA" // its controller has it
	default:
		return nil
	}
	return g.executeWith(ctx, "qom-set", map[string]any{"path": device, "property": name, "value": index}, nil)
}

// peripherals is where QEMU has the devices with names.
const peripherals = "/machine/peripheral/"
