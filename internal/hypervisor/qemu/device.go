package qemu

import (
	"context"
	"errors"
	"fmt"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
)

// This file implements disk and NIC hotplug. The device list is always queried from QEMU rather
// than tracked from events, because a DEVICE_DELETED event may have been delivered to a previous
// daemon process.

// deviceIDs returns the set of IDs of the guest's named devices.
func (mon *monitor) deviceIDs(ctx context.Context) (map[string]bool, error) {
	types, err := mon.deviceTypes(ctx)
	names := map[string]bool{}
	for name := range types {
		names[name] = true
	}
	return names, err
}

// deviceTypes returns the QOM types of the guest's named devices, keyed by ID.
func (mon *monitor) deviceTypes(ctx context.Context) (map[string]string, error) {
	var list []struct {
		Name string `json:"name"`
		Type string `json:"type"`
	}
	if err := mon.executeWith(ctx, "qom-list", map[string]string{"path": "/machine/peripheral"}, &list); err != nil {
		return nil, err
	}
	types := map[string]string{}
	for _, one := range list {
		types[one.Name] = one.Type
	}
	return types, nil
}

// checkMigratable returns an error if the guest has a device whose state QEMU cannot save.
func (mon *monitor) checkMigratable(ctx context.Context) error {
	types, err := mon.deviceTypes(ctx)
	if err != nil {
		return err
	}
	for _, kind := range types {
		if kind == "child<nvme>" {
			return fmt.Errorf("guest %s: cannot save NVMe controller state: %w", mon.id, hypervisor.ErrUnsupported)
		}
	}
	return nil
}

// Devices implements hypervisor.Plugger.
func (g *guest) Devices(ctx context.Context) (hypervisor.Devices, error) {
	names, media, err := g.monitor.devicesAndMedia(ctx)
	if err != nil {
		return hypervisor.Devices{}, err
	}
	for node := range media {
		names[node] = true
	}
	nodes, err := g.monitor.nodes(ctx)
	if err != nil {
		return hypervisor.Devices{}, err
	}
	for slot := range hypervisor.MaxDisks {
		if _, is := nodes[storeNode(slot)]; is {
			names[diskNode(slot)] = true
		}
	}
	return hypervisor.Devices{
		Disks: slots(names, diskNode, hypervisor.MaxDisks), Networks: slots(names, nicID, hypervisor.MaxNetworks),
	}, nil
}

func slots(names map[string]bool, name func(int) string, limit int) (list []int) {
	for slot := range limit {
		if names[name(slot)] {
			list = append(list, slot)
		}
	}
	return list
}

// AddDisk implements hypervisor.Plugger.
func (g *guest) AddDisk(ctx context.Context, d hypervisor.Disk) error {
	if err := capabilities.CheckDisk(d); err != nil {
		return err
	}
	names, media, err := g.monitor.devicesAndMedia(ctx)
	if err != nil {
		return err
	}
	if names[diskNode(d.Slot)] || media[diskNode(d.Slot)] != "" {
		return fmt.Errorf("guest %s already has a disk in slot %d", g.id, d.Slot)
	}
	b, err := g.monitor.board(ctx)
	if err != nil {
		return err
	}
	if err := g.dropDisk(ctx, d.Slot); err != nil { // clean up after a previous disk
		return err
	}
	err = g.monitor.executeWith(ctx, "blockdev-add", throttleNode(d, servedNode(lowerNode(d.Slot), d)), nil)
	if err == nil && d.Iothread {
		err = g.monitor.executeWith(ctx, "object-add", map[string]string{"qom-type": "iothread", "id": iothreadID(d.Slot)}, nil)
	}
	switch {
	case err != nil:
	case inDrive(d):
		err = g.insert(ctx, names, d)
	default:
		err = g.monitor.executeWith(ctx, "device_add", b.diskDevice(d, d.Slot, chipsetOf(names)).args(), nil)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("attach disk: %w", err), g.dropDisk(ctx, d.Slot))
	}
	return nil
}

// dropDisk deletes the block nodes of a detached disk. QEMU releases them some time after the
// device is removed, so the deletion is retried.
func (g *guest) dropDisk(ctx context.Context, slot int) error {
	nodes, err := g.monitor.nodes(ctx)
	if err != nil {
		return err
	}
	if _, is := nodes[diskNode(slot)]; is {
		err := g.monitor.executeWith(ctx, "blockdev-del", map[string]string{"node-name": diskNode(slot)}, nil)
		for refused := (*qmp.Error)(nil); errors.As(err, &refused) && g.monitor.awaitChange(ctx) == nil; {
			err = g.monitor.executeWith(ctx, "blockdev-del", map[string]string{"node-name": diskNode(slot)}, nil)
		}
		if err != nil {
			return fmt.Errorf("disconnect disk %d: %w", slot, err)
		}
	}
	g.deleteConnections(ctx, slot, nodes)
	_ = g.monitor.executeWith(ctx, "object-del", map[string]string{"id": iothreadID(slot)}, nil) // the disk may have no iothread
	return nil
}

// RemoveDisk implements hypervisor.Plugger.
func (g *guest) RemoveDisk(ctx context.Context, slot int) error {
	_, media, err := g.monitor.devicesAndMedia(ctx)
	if err != nil {
		return err
	}
	if drive := media[diskNode(slot)]; drive != "" {
		err = g.eject(ctx, drive)
	} else {
		err = g.unplug(ctx, diskNode(slot))
	}
	if err != nil {
		return err
	}
	return g.dropDisk(ctx, slot)
}

// AddNetwork implements hypervisor.Plugger.
func (g *guest) AddNetwork(ctx context.Context, n hypervisor.Network) error {
	if err := capabilities.CheckNetwork(n); err != nil {
		return err
	}
	names, err := g.monitor.deviceIDs(ctx)
	if err != nil {
		return err
	}
	if names[nicID(n.Slot)] {
		return fmt.Errorf("guest %s already has a NIC in slot %d", g.id, n.Slot)
	}
	b, err := g.monitor.board(ctx)
	if err != nil {
		return err
	}
	g.dropNetwork(ctx, n.Slot) // clean up after a previous NIC
	args := map[string]any{"type": "user", "id": networkID(n.Slot)}
	if n.Slot > 0 {
		args["net"] = subnet(n.Slot)
	}
	if g.noOutbound {
		args["restrict"] = true
	}
	if n.Kind == hypervisor.Tap {
		if args, err = g.monitor.passTap(ctx, n, networkID(n.Slot)); err != nil {
			return fmt.Errorf("add network backend: %w", err)
		}
	}
	if err := g.monitor.executeWith(ctx, "netdev_add", args, nil); err != nil {
		return fmt.Errorf("add network backend: %w", err)
	}
	if err := g.monitor.executeWith(ctx, "device_add", b.networkDevice(n, chipsetOf(names)).args(), nil); err != nil {
		g.dropNetwork(context.WithoutCancel(ctx), n.Slot)
		return fmt.Errorf("attach NIC: %w", err)
	}
	return nil
}

// addTaps attaches the TAP-backed NICs to a guest that has not started running. QEMU is not allowed
// to open TAP devices itself, so addTaps passes the open file descriptors to QEMU. NIC hotplug
// works in the same way.
func (g *guest) addTaps(ctx context.Context, s hypervisor.Spec) error {
	add := g.AddNetwork
	if boardOf(s).Transport == hardware.NoVirtio {
		add = g.connectHub
	}
	for _, n := range s.Networks {
		if n.Kind == hypervisor.Tap {
			if err := add(ctx, n); err != nil {
				return err
			}
		}
	}
	return nil
}

// dropNetwork deletes the netdev backend of a detached NIC, if there is one.
func (g *guest) dropNetwork(ctx context.Context, slot int) {
	_ = g.monitor.executeWith(ctx, "netdev_del", map[string]string{"id": networkID(slot)}, nil)
}

// RemoveNetwork implements hypervisor.Plugger.
func (g *guest) RemoveNetwork(ctx context.Context, slot int) error {
	if err := g.unplug(ctx, nicID(slot)); err != nil {
		return err
	}
	g.dropNetwork(ctx, slot)
	return nil
}

// unplug asks the guest to release a device and waits until it has. It is safe to retry: QEMU
// either rejects the duplicate request or asks the guest again.
func (g *guest) unplug(ctx context.Context, id string) error {
	names, err := g.monitor.deviceIDs(ctx)
	if err != nil || !names[id] {
		return err
	}
	var refused *qmp.Error
	if err := g.monitor.executeWith(ctx, "device_del", map[string]string{"id": id}, nil); err != nil && !errors.As(err, &refused) {
		return err
	}
	for err != nil || names[id] {
		if err := g.monitor.awaitChange(ctx); ctx.Err() != nil {
			return fmt.Errorf("guest %s: %s: %w", g.id, id, hypervisor.ErrHeld)
		} else if err != nil {
			return fmt.Errorf("guest %s: wait for unplug of %s: %w", g.id, id, err)
		}
		if names, err = g.monitor.deviceIDs(ctx); err != nil && ctx.Err() == nil {
			return err
		}
	}
	return nil
}
