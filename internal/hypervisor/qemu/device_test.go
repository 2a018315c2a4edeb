package qemu

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/volume/nbd"
	"github.com/argon-cluster/argon/internal/volume/volumetest"
)

// TestDevices hot-plugs a disk and a NIC, and then tries to unplug them. The test guest has no
// hotplug support, so it releases neither device and keeps running, and the removal can be retried.
// test/e2e covers a guest that does release them.
func TestDevices(t *testing.T) {
	w := newFixture(t)
	more := volumetest.New(2<<20, 1)
	defer more.Close()
	d := hypervisor.Disk{Slot: 4, Socket: filepath.Join(w.dir, "more.nbd"), Export: "more", Serial: "s2", Iothread: true}
	s, err := nbd.Serve(t.Context(), nbd.Options{SocketPath: d.Socket, Device: more, Export: d.Export, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	g := w.start()
	c := openConsole(t, g)
	c.expect("booted")
	has := func(disks, networks []int) {
		t.Helper()
		got, err := g.Devices(t.Context())
		if err != nil || !slices.Equal(got.Disks, disks) || !slices.Equal(got.Networks, networks) {
			t.Errorf("Devices() = %v, %v; want disks %v and NICs %v", got, err, disks, networks)
		}
	}
	has([]int{0}, []int{0})
	nic := hypervisor.Network{Slot: 2, MAC: "52:54:00:00:00:07"}
	if err := errors.Join(g.AddDisk(t.Context(), d), g.AddNetwork(t.Context(), nic)); err != nil {
		t.Fatal(err)
	}
	has([]int{0, 4}, []int{0, 2})
	if err := g.AddDisk(t.Context(), d); err == nil {
		t.Error("added a second disk to the same slot")
	}
	if err := g.AddNetwork(t.Context(), nic); err == nil {
		t.Error("added a second NIC to the same slot")
	}
	more.Grow(3 << 20)
	if err := g.GrowDisk(t.Context(), d, 3<<20); err != nil {
		t.Error(err)
	}
	for range 2 {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		disk, network := g.RemoveDisk(ctx, d.Slot), g.RemoveNetwork(ctx, nic.Slot)
		cancel()
		if !errors.Is(disk, hypervisor.ErrHeld) || !errors.Is(network, hypervisor.ErrHeld) && !errors.Is(network, context.DeadlineExceeded) {
			t.Fatalf("got %v and %v", disk, network)
		}
	}
	has([]int{0, 4}, []int{0, 2})
	c.send("w")
	c.expect("W")
	// Removing an absent device succeeds, and adding a disk whose export does not exist fails.
	if err := errors.Join(g.RemoveDisk(t.Context(), 7), g.RemoveNetwork(t.Context(), 7)); err != nil {
		t.Error(err)
	}
	_ = s.Close()
	d.Slot, d.Export = 6, "nope"
	again, err := nbd.Serve(t.Context(), nbd.Options{SocketPath: d.Socket, Device: more, Export: "more", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer again.Close()
	if err := g.AddDisk(t.Context(), d); err == nil {
		t.Error("added a disk whose export does not exist")
	}
	has([]int{0, 4}, []int{0, 2})
}
