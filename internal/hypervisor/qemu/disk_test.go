package qemu

import (
	"bytes"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/volume"
)

// A disk can be grown repeatedly while in use and keeps its data. Growing is idempotent and also
// works after a daemon restart.
func TestGrowDisk(t *testing.T) {
	t.Run("in the main loop", func(t *testing.T) { growDisk(t, false) })
	t.Run("with an iothread", func(t *testing.T) { growDisk(t, true) })
}

func growDisk(t *testing.T, iothread bool) {
	w := newFixture(t)
	w.spec.Disks[0].Iothread = iothread
	g := w.start()
	var thread string
	err := g.monitor.executeWith(t.Context(), "qom-get", map[string]string{"path": "/machine/peripheral/disk0", "property": "iothread"}, &thread)
	if err != nil || (thread != "") != iothread {
		t.Fatalf("unexpected iothread %q, error %v", thread, err)
	}
	c := openConsole(t, g)
	c.expect("booted")
	stop := keepRunning(t, g)
	defer stop()
	for _, bytes := range []int64{2 << 20, 2 << 20, 5 << 20} {
		w.disk.Grow(bytes)
		if err := g.GrowDisk(t.Context(), w.spec.Disks[0], bytes); err != nil {
			t.Fatal(err)
		}
		sizes, err := g.monitor.nodes(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if sizes["disk0"] != bytes || len(sizes) != 2 {
			t.Errorf("block nodes are %v, want disk0 with %d bytes and one connection", slices.Sorted(maps.Keys(sizes)), bytes)
		}
		c.send("w")
		c.expect("W")
	}
	stop()
	// Growing beyond the volume's size fails and leaves the disk usable.
	if err := g.GrowDisk(t.Context(), w.spec.Disks[0], 9<<20); err == nil {
		t.Error("grew the disk beyond the volume's size")
	}
	_ = w.nbd.Close()
	c.send("w")
	w.serveDisk()
	c.expect("W")
	if got := w.disk.Bytes()[512:1024]; !bytes.Equal(got, testBootSector()) {
		t.Error("the guest's write is missing from the disk")
	}
	w.disk.Grow(9 << 20)
	if err := g.GrowDisk(t.Context(), w.spec.Disks[0], 9<<20); err != nil {
		t.Error(err)
	}
}

// keepRunning repeatedly queries and resumes the guest, as the server's agent may do at any time.
func keepRunning(t *testing.T, g *guest) (stop func()) {
	var over atomic.Bool
	var asking sync.WaitGroup
	asking.Go(func() {
		for !over.Load() {
			if s, err := g.Status(t.Context()); err == nil && s.State != hypervisor.Running {
				t.Errorf("guest status is %v, want running", s)
			}
			_ = g.Resume(t.Context())
		}
	})
	return func() { over.Store(true); asking.Wait() }
}

// With ReportErrors, a guest keeps running after an I/O error. Reattaching the volume does not count
// as an error.
func TestDiskShowsErrors(t *testing.T) {
	w := newFixture(t)
	_ = w.nbd.Close()
	w.spec.Disks[0].ReportErrors = true
	w.serveDisk()
	var closed atomic.Int32
	w.disk.SetHook(func(r *volume.Request) error {
		switch {
		case r.Op != volume.OpWrite:
			return nil
		case closed.Add(1) == 1:
			return volume.ErrClosed
		case closed.Load() == 2:
			return nil
		}
		return errors.New("broken")
	})
	g := w.start()
	c := openConsole(t, g)
	c.expect("booted")
	c.send("w")
	c.expect("W")
	if got := w.disk.Bytes()[512:1024]; !bytes.Equal(got, testBootSector()) {
		t.Error("the guest's write is missing from the disk")
	}
	c.send("w")
	for closed.Load() < 3 {
		time.Sleep(time.Millisecond)
	}
	c.send("x")
	c.expect("x")
	waitForStatus(t, g, hypervisor.Status{State: hypervisor.Running})
}
