package qemu

import (
	"context"
	"errors"
	"fmt"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
)

// This file has a guest's drives for CDs and floppies, which are named as their buses are. A guest that has
// mounted a CD locks the drive; it is asked to let go then, as by the button at a real one.

const cdID, floppyID = string(hypervisor.CDDrive), string(hypervisor.FloppyDrive)

func inDrive(d hypervisor.Disk) bool {
	return d.Bus == hypervisor.CDDrive || d.Bus == hypervisor.FloppyDrive
}

// driveArgs: the CD drive is on the last place that the chipset itself has for disks, where every system looks.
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
		add(hypervisor.CDDrive, properties{{"driver", "ide-cd"}, {"bootindex", bootLater[hypervisor.FromCD]}, {"bus", bus}, {"unit", 0}}...)
	}
	if s.Model.FloppyDrive {
		if q35 { // the other has the controller by itself
			args = append(args, "-device", "isa-fdc")
		}
		args = append(args, "-global", fmt.Sprintf("isa-fdc.bootindexA=%d", bootLater[hypervisor.FromFloppy]))
		add(hypervisor.FloppyDrive, property{"driver", "floppy"})
	}
	return args
}

// media are the drives that are not empty, by the nodes in them.
func (g *guest) media(ctx context.Context, names map[string]bool) (map[string]string, error) {
	if !names[cdID] && !names[floppyID] {
		return nil, nil
	}
	var drives []struct {
		Device   string `json:"qdev"`
		Inserted struct {
			Node string `json:"node-name"`
		} `json:"inserted"`
	}
	if err := g.executeWith(ctx, "query-block", nil, &drives); err != nil {
		return nil, fmt.Errorf("look into the guest's drives: %w", err)
	}
	media := map[string]string{}
	for _, d := range drives {
		if (d.Device == cdID || d.Device == floppyID) && d.Inserted.Node != "" {
			media[d.Inserted.Node] = d.Device
		}
	}
	return media, nil
}

// insert puts a node into the empty drive.
func (g *guest) insert(ctx context.Context, names map[string]bool, d hypervisor.Disk) error {
	id := string(d.Bus)
	if !names[id] {
		return fmt.Errorf("guest %s has no %s drive until it is started again: %w", g.id, id, hypervisor.ErrUnsupported)
	}
	drive := map[string]string{"id": id}
	if err := g.executeWith(ctx, "blockdev-open-tray", drive, nil); err != nil {
		return err
	}
	if err := g.executeWith(ctx, "blockdev-insert-medium", map[string]string{"id": id, "node-name": diskNode(d.Slot)}, nil); err != nil {
		return err
	}
	return g.executeWith(ctx, "blockdev-close-tray", drive, nil)
}

// eject empties a drive as soon as the guest has opened it. hypervisor.ErrHeld if it does not.
func (g *guest) eject(ctx context.Context, id string) error {
	drive := map[string]string{"id": id}
	for {
		err := g.executeWith(ctx, "blockdev-open-tray", drive, nil)
		if err == nil {
			err = g.executeWith(ctx, "blockdev-remove-medium", drive, nil)
		}
		if err == nil {
			return g.executeWith(ctx, "blockdev-close-tray", drive, nil)
		}
		if refused := (*qmp.Error)(nil); !errors.As(err, &refused) {
			return err
		}
		if g.awaitNews(ctx) != nil {
			return fmt.Errorf("guest %s uses the CD: %w", g.id, hypervisor.ErrHeld)
		}
	}
}

// chipsetOf is that of a guest with these devices.
func chipsetOf(names map[string]bool) hypervisor.Chipset {
	if names[portID(0)] {
		return hypervisor.Q35
	}
	return hypervisor.PC
}
