package qemu

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
)

// This file manages disks. Each disk has two block nodes: the guest device uses a throttle node,
// which sits on an NBD node connected to the volume's socket.

// diskNode returns the name of the throttle node for slot i.
func diskNode(i int) string { return fmt.Sprintf("disk%d", i) }

// nodeOf returns the name of a volume's throttle block node in QEMU. Firmware and TPM volumes get a
// different name prefix. They have no guest device, so the prefix is the only way to recognize
// them.
func nodeOf(d hypervisor.Disk) string {
	if isStore(d) {
		return storeNode(d.Slot)
	}
	return diskNode(d.Slot)
}

func storeNode(i int) string { return fmt.Sprintf("store%d", i) }

// isStore reports whether a volume holds firmware or TPM state.
func isStore(d hypervisor.Disk) bool {
	return d.Bus == hypervisor.FirmwareStore || d.Bus == hypervisor.TPMStore || d.Bus == hypervisor.Idle
}

// diskIn returns the guest's volume that is attached to the given bus. The bus must be one of the
// CD drive, the floppy drive, the firmware state and the TPM state.
func diskIn(s hypervisor.Spec, bus hypervisor.Bus) (d hypervisor.Disk, has bool) {
	i := slices.IndexFunc(s.Disks, func(d hypervisor.Disk) bool { return d.Bus == bus })
	if i < 0 {
		return d, false
	}
	return s.Disks[i], true
}

// volumeNode returns the options of the NBD node. The node reconnects automatically after losing
// the volume's socket and retries in-flight requests.
func volumeNode(name string, d hypervisor.Disk) map[string]any {
	return map[string]any{
		"driver": "nbd", "node-name": name, "read-only": inDrive(d),
		"server": map[string]string{"type": "unix", "path": d.Socket},
		"export": d.Export, "discard": "unmap",
		"cache":           map[string]bool{"direct": true},
		"reconnect-delay": int64(reconnectTimeout / time.Second),
		"open-timeout":    int64(openTimeout / time.Second),
	}
}

// servedNode returns the options of an NBD block node for a volume whose socket is already
// accepting connections. It omits the open-timeout option, because a running guest would stall
// while QEMU waited for the socket.
func servedNode(name string, d hypervisor.Disk) map[string]any {
	node := volumeNode(name, d)
	delete(node, "open-timeout")
	return node
}

// throttleNode returns the options of a disk's throttle block node. The file argument specifies the
// underlying NBD node, either by its options or by its name.
func throttleNode(d hypervisor.Disk, file any) map[string]any {
	if d.Bytes > 0 {
		file = map[string]any{"driver": "raw", "size": d.Bytes, "file": file}
	}
	return map[string]any{
		"driver": "throttle", "node-name": nodeOf(d), "read-only": inDrive(d), "throttle-group": throttleID, "file": file,
		"discard": "unmap", "cache": map[string]bool{"direct": true},
	}
}

// diskArgs returns the QEMU arguments that connect to a volume. diskDevice then attaches the volume
// to the guest. If the volume runs out of space, QEMU pauses the guest instead of returning an I/O
// error, unless ReportErrors is set.
//
// The disk geometry is a fixed placeholder, so that QEMU does not read the disk at startup to guess
// the geometry. That read would block on the destination of a live migration, where the disk is
// unreadable until the migration completes.
func diskArgs(d hypervisor.Disk) ([]string, error) {
	backend, err := json.Marshal(throttleNode(d, volumeNode(lowerNode(d.Slot), d)))
	if err != nil {
		return nil, fmt.Errorf("disk %d: %w", d.Slot, err)
	}
	args := []string{"-blockdev", string(backend)}
	if d.Iothread {
		args = append(args, "-object", "iothread,id="+iothreadID(d.Slot))
	}
	return args, nil
}

// lowerNode returns the name of a disk's initial NBD node.
func lowerNode(slot int) string { return diskNode(slot) + "-nbd" }

// diskDevice returns the properties of the QEMU device that presents a disk to the guest. The
// device's ID is the name of the disk's block node.
func (b board) diskDevice(d hypervisor.Disk, n int, chipset hypervisor.Chipset) properties {
	onError := "stop"
	if d.ReportErrors {
		onError = "report"
	}
	p := append(b.diskOn(d, n, chipset),
		property{"id", diskNode(d.Slot)}, property{"drive", diskNode(d.Slot)}, property{"serial", d.Serial},
		property{"bootindex", d.Slot + 1}, property{"write-cache", "on"})
	if d.Iothread {
		p = append(p, property{"iothread", iothreadID(d.Slot)})
	}
	if d.Bus == hypervisor.NVMe { // NVMe supports none of the remaining properties
		return p
	}
	return append(p, property{"werror", onError}, property{"rerror", onError}, property{"cyls", 16383},
		property{"heads", 16}, property{"secs", 63})
}

// GrowDisk implements hypervisor.Grower. QEMU's NBD block node keeps the size that it saw when it
// connected (nbd_co_truncate in QEMU's block/nbd.c). GrowDisk therefore opens a new NBD connection,
// moves the disk's throttle node onto it, and then resizes the throttle node.
func (g *guest) GrowDisk(ctx context.Context, d hypervisor.Disk, bytes int64) error {
	if inDrive(d) || isStore(d) {
		return nil
	}
	i := d.Slot
	sizes, err := g.monitor.nodes(ctx)
	if err != nil {
		return err
	}
	if sizes[diskNode(i)] >= bytes {
		return nil
	}
	fresh := freshNode(i, sizes)
	if err := g.monitor.executeWith(ctx, "blockdev-add", servedNode(fresh, d), nil); err != nil {
		return fmt.Errorf("connect to resized volume: %w", err)
	}
	if d.Iothread {
		err = g.run.withoutIothreads(ctx, func() error { return g.reopenOn(ctx, d, fresh) })
	} else {
		err = g.reopenOn(ctx, d, fresh)
	}
	if err == nil {
		err = g.monitor.executeWith(ctx, "block_resize", map[string]any{"node-name": diskNode(i), "size": bytes}, nil)
	}
	if err != nil {
		return fmt.Errorf("resize guest disk: %w", err)
	}
	// Delete the disk's earlier NBD block nodes, including any left by an interrupted attempt to
	// grow the disk. The original node, which was defined on QEMU's command line, is deleted by
	// QEMU automatically.
	g.deleteConnections(ctx, i, sizes)
	return nil
}

// reopenOn moves a disk's throttle node onto another NBD node.
func (g *guest) reopenOn(ctx context.Context, d hypervisor.Disk, lower string) error {
	err := g.monitor.executeWith(ctx, "blockdev-reopen", map[string]any{"options": []any{throttleNode(d, lower)}}, nil)
	if refused := (*qmp.Error)(nil); errors.As(err, &refused) {
		_ = g.monitor.executeWith(ctx, "blockdev-del", map[string]string{"node-name": lower}, nil)
		return fmt.Errorf("guest %s: reopen disk: %w: %w", g.id, hypervisor.ErrUnsupported, err)
	}
	return err
}

// deleteConnections deletes a disk's unused NBD nodes.
func (g *guest) deleteConnections(ctx context.Context, i int, nodes map[string]int64) {
	for name := range nodes {
		if strings.HasPrefix(name, diskNode(i)+"-nbd-") {
			_ = g.monitor.executeWith(ctx, "blockdev-del", map[string]string{"node-name": name}, nil)
		}
	}
}

// freshNode returns an unused name for a disk's next NBD node.
func freshNode(i int, taken map[string]int64) string {
	for n := 1; ; n++ {
		name := fmt.Sprintf("%s-nbd-%d", diskNode(i), n)
		if _, is := taken[name]; !is {
			return name
		}
	}
}

// nodes returns the sizes of all block nodes in bytes, keyed by name.
func (mon *monitor) nodes(ctx context.Context) (map[string]int64, error) {
	var list []struct {
		Name  string `json:"node-name"`
		Image struct {
			Bytes int64 `json:"virtual-size"`
		} `json:"image"`
	}
	if err := mon.executeWith(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &list); err != nil {
		return nil, err
	}
	sizes := map[string]int64{}
	for _, n := range list {
		sizes[n.Name] = n.Image.Bytes
	}
	return sizes, nil
}
