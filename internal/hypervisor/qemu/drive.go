package qemu

import (
	"context"
	"errors"
	"fmt"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
)

// This file manages CD and floppy drives. Each drive's QEMU device ID is its hypervisor.Bus name. A
// guest that has mounted a CD locks the drive. An eject request then only asks the guest to release
// the CD, like the eject button on a physical drive.

const cdID, floppyID = string(hypervisor.CDDrive), string(hypervisor.FloppyDrive)

func inDrive(d hypervisor.Disk) bool {
	return d.Bus == hypervisor.CDDrive || d.Bus == hypervisor.FloppyDrive
}

// driveArgs returns the arguments for the CD and floppy drives. The CD drive uses the last port of
// the chipset's built-in disk controller, which every OS probes.
func driveArgs(s hypervisor.Spec) (args []string) {
	add := func(bus hypervisor.Bus, p ...property) {
		if d, has := diskIn(s, bus); has {
			p = append(p, property{"drive", diskNode(d.Slot)})
		}
		args = append(args, "-device", properties(append(p, property{"id", string(bus)})).text())
	}
	q35 := s.Model.Chipset == hypervisor.Q35
	if bus := "ide.1"; s.Model.CDDrive {
		if q35 {
			bus = "ide.5"
		}
		add(hypervisor.CDDrive, properties{
			{"driver", "ide-cd"}, {"bootindex", fallbackBootIndex[hypervisor.FromCD]}, {"bus", bus}, {"unit", 0},
		}...)
	}
	if s.Model.FloppyDrive {
		if q35 { // the PC chipset has a built-in floppy controller
			args = append(args, "-device", "isa-fdc")
		}
		args = append(args, "-global", fmt.Sprintf("isa-fdc.bootindexA=%d", fallbackBootIndex[hypervisor.FromFloppy]))
		add(hypervisor.FloppyDrive, property{"driver", "floppy"})
	}
	return args
}

// devicesAndMedia returns the result of deviceIDs, and a map from the block node name of each inserted
// CD or floppy to its drive.
func (mon *monitor) devicesAndMedia(ctx context.Context) (names map[string]bool, media map[string]string, err error) {
	names, err = mon.deviceIDs(ctx)
	if err != nil || !names[cdID] && !names[floppyID] {
		return names, nil, err
	}
	var drives []struct {
		Device   string `json:"qdev"`
		Inserted struct {
			Node string `json:"node-name"`
		} `json:"inserted"`
	}
	if err := mon.executeWith(ctx, "query-block", nil, &drives); err != nil {
		return nil, nil, fmt.Errorf("query guest drives: %w", err)
	}
	media = map[string]string{}
	for _, d := range drives {
		if (d.Device == cdID || d.Device == floppyID) && d.Inserted.Node != "" {
			media[d.Inserted.Node] = d.Device
		}
	}
	return names, media, nil
}

// insert inserts a disk's node into its drive, which must be empty.
func (g *guest) insert(ctx context.Context, names map[string]bool, d hypervisor.Disk) error {
	id := string(d.Bus)
	if !names[id] {
		return fmt.Errorf("guest %s has no %s drive until it is restarted: %w", g.id, id, hypervisor.ErrUnsupported)
	}
	drive := map[string]string{"id": id}
	if err := g.monitor.executeWith(ctx, "blockdev-open-tray", drive, nil); err != nil {
		return err
	}
	if err := g.monitor.executeWith(ctx, "blockdev-insert-medium",
		map[string]string{"id": id, "node-name": diskNode(d.Slot)}, nil); err != nil {
		return err
	}
	return g.monitor.executeWith(ctx, "blockdev-close-tray", drive, nil)
}

// eject removes the medium once the guest has opened the tray. It returns hypervisor.ErrHeld if the
// guest does not open it.
func (g *guest) eject(ctx context.Context, id string) error {
	drive := map[string]string{"id": id}
	for {
		err := g.monitor.executeWith(ctx, "blockdev-open-tray", drive, nil)
		if err == nil {
			err = g.monitor.executeWith(ctx, "blockdev-remove-medium", drive, nil)
		}
		if err == nil {
			return g.monitor.executeWith(ctx, "blockdev-close-tray", drive, nil)
		}
		if refused := (*qmp.Error)(nil); !errors.As(err, &refused) {
			return err
		}
		if g.monitor.awaitChange(ctx) != nil {
			return fmt.Errorf("guest %s is using the CD: %w", g.id, hypervisor.ErrHeld)
		}
	}
}

// chipsetOf infers a guest's chipset from its device IDs.
func chipsetOf(names map[string]bool) hypervisor.Chipset {
	if names[portID(0)] {
		return hypervisor.Q35
	}
	return hypervisor.PC
}
