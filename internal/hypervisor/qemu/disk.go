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

// This file is about disks. To the guest's device a disk is a node that limits
// it; below that is the node that is connected to the volume's socket.

// diskNode names the upper node of a disk, by its place.
func diskNode(i int) string { return fmt.Sprintf("disk%d", i) }

// nodeOf names it of any volume: a store has no device to be found by.
func nodeOf(d hypervisor.Disk) string {
	if isStore(d) {
		return storeNode(d.Slot)
	}
	return diskNode(d.Slot)
}

func storeNode(i int) string { return fmt.Sprintf("store%d", i) }

// isStore reports whether a volume is where the guest's hardware remembers something.
func isStore(d hypervisor.Disk) bool {
	return d.Bus == hypervisor.FirmwareStore || d.Bus == hypervisor.TPMStore || d.Bus == hypervisor.Idle
}

// diskIn is a guest's volume in a drive or a store.
func diskIn(s hypervisor.Spec, bus hypervisor.Bus) (d hypervisor.Disk, has bool) {
	i := slices.IndexFunc(s.Disks, func(d hypervisor.Disk) bool { return d.Bus == bus })
	if i < 0 {
		return d, false
	}
	return s.Disks[i], true
}

// volumeNode is the lower one. It connects again by itself when the volume's
// socket was away, and repeats what was under way.
func volumeNode(name string, d hypervisor.Disk) map[string]any {
	return map[string]any{
		"driver": "nbd", "node-name": name, "read-only": inDrive(d),
		"server": map[string]string{"type": "unix", "path": d.Socket},
		"export": d.Export, "discard": "unmap",
		"cache":           map[string]bool{"direct": true},
		"reconnect-delay": int64(reconnectFor / time.Second),
		"open-timeout":    int64(openFor / time.Second),
	}
}

// servedNode is a lower one of a volume that serves already: a guest that runs stands
// still while QEMU waits for one.
func servedNode(name string, d hypervisor.Disk) map[string]any {
	node := volumeNode(name, d)
	delete(node, "open-timeout")
	return node
}

// limitedNode is the upper one; file is the lower one, or its name.
func limitedNode(d hypervisor.Disk, file any) map[string]any {
	if d.Bytes > 0 {
		file = map[string]any{"driver": "raw", "size": d.Bytes, "file": file}
	}
	return map[string]any{
		"driver": "throttle", "node-name": nodeOf(d), "read-only": inDrive(d), "throttle-group": throttleID, "file": file,
		"discard": "unmap", "cache": map[string]bool{"direct": true},
	}
}

// diskArgs connects to a volume, which diskDevice attaches. A full volume stops the guest instead of showing it
// an error, unless it is to see them. The geometry is the one that says nothing: QEMU would read the disk at
// its start to guess one, and the disk of a guest that comes from another server
// can't be read before it is here.
func diskArgs(d hypervisor.Disk) ([]string, error) {
	backend, err := json.Marshal(limitedNode(d, volumeNode(lowerNode(d.Slot), d)))
	if err != nil {
		return nil, fmt.Errorf("disk %d: %w", d.Slot, err)
	}
	args := []string{"-blockdev", string(backend)}
	if d.Iothread {
		args = append(args, "-object", "iothread,id="+iothreadID(d.Slot))
	}
	return args, nil
}

// lowerNode names the lower node of a disk at first.
func lowerNode(slot int) string { return diskNode(slot) + "-nbd" }

// diskDevice has the name of its node.
func diskDevice(d hypervisor.Disk, n int, chipset hypervisor.Chipset) properties {
	onError := "stop"
	if d.ShowErrors {
		onError = "report"
	}
	p := append(diskOn(d, n, chipset),
		property{"id", diskNode(d.Slot)}, property{"drive", diskNode(d.Slot)}, property{"serial", d.Serial},
		property{"bootindex", d.Slot + 1}, property{"write-cache", "on"})
	if d.Iothread {
		p = append(p, property{"iothread", iothreadID(d.Slot)})
	}
	if d.Bus == hypervisor.NVMe { // it has no more
		return p
	}
	return append(p, property{"werror", onError}, property{"rerror", onError}, property{"cyls", 16383}, property{"heads", 16}, property{"secs", 63})
}

// GrowDisk implements hypervisor.Plugger. A node that is connected to a volume
// keeps the size that it found (nbd_co_truncate in QEMU's block/nbd.c), so the
// limiting one is put on a new connection, and then told its size.
func (g *guest) GrowDisk(ctx context.Context, d hypervisor.Disk, bytes int64) error {
	if inDrive(d) || isStore(d) {
		return nil
	}
	i := d.Slot
	sizes, err := g.nodes(ctx)
	if err != nil {
		return err
	}
	if sizes[diskNode(i)] >= bytes {
		return nil
	}
	fresh := freshNode(i, sizes)
	if err := g.executeWith(ctx, "blockdev-add", servedNode(fresh, d), nil); err != nil {
		return fmt.Errorf("connect to the grown disk: %w", err)
	}
	if d.Iothread {
		err = g.withoutIothreads(ctx, func() error { return g.putOn(ctx, d, fresh) })
	} else {
		err = g.putOn(ctx, d, fresh)
	}
	if err == nil {
		err = g.executeWith(ctx, "block_resize", map[string]any{"node-name": diskNode(i), "size": bytes}, nil)
	}
	if err != nil {
		return fmt.Errorf("tell the guest of its grown disk: %w", err)
	}
	// The connections before are not needed, of attempts that were cut short
	// either; the first goes by itself.
	g.deleteConnections(ctx, i, sizes)
	return nil
}

// putOn puts a disk's upper node on another lower one.
func (g *guest) putOn(ctx context.Context, d hypervisor.Disk, lower string) error {
	err := g.executeWith(ctx, "blockdev-reopen", map[string]any{"options": []any{limitedNode(d, lower)}}, nil)
	if refused := (*qmp.Error)(nil); errors.As(err, &refused) {
		_ = g.executeWith(ctx, "blockdev-del", map[string]string{"node-name": lower}, nil)
		return fmt.Errorf("guest %s: %w", g.id, hypervisor.ErrOldGuest)
	}
	return err
}

// deleteConnections deletes those of a disk that it does not need.
func (g *guest) deleteConnections(ctx context.Context, i int, nodes map[string]int64) {
	for name := range nodes {
		if strings.HasPrefix(name, diskNode(i)+"-nbd-") {
			_ = g.executeWith(ctx, "blockdev-del", map[string]string{"node-name": name}, nil)
		}
	}
}

// freshNode is a name for a disk's next connection.
func freshNode(i int, taken map[string]int64) string {
	for n := 1; ; n++ {
		name := fmt.Sprintf("%s-nbd-%d", diskNode(i), n)
		if _, is := taken[name]; !is {
			return name
		}
	}
}

// nodes are the sizes of all block nodes, in bytes.
func (g *guest) nodes(ctx context.Context) (map[string]int64, error) {
	var list []struct {
		Name  string `json:"node-name"`
		Image struct {
			Bytes int64 `json:"virtual-size"`
		} `json:"image"`
	}
	if err := g.executeWith(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &list); err != nil {
		return nil, err
	}
	sizes := map[string]int64{}
	for _, n := range list {
		sizes[n.Name] = n.Image.Bytes
	}
	return sizes, nil
}
