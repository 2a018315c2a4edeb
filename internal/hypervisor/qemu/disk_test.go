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

// A disk grows while the guest uses it, more than once, and goes on being what
// it was; so it does in another run of the daemon, and when told twice.
func TestGrowDisk(t *testing.T) {
	t.Run("in the main loop", func(t *testing.T) { growDisk(t, false) })
	t.Run("with an iothread", func(t *testing.T) { growDisk(t, true) })
}

func growDisk(t *testing.T, iothread bool) {
	w := newWorld(t)
	w.spec.Disks[0].Iothread = iothread
	g := w.start()
	var thread string
	err := g.executeWith(t.Context(), "qom-get", map[string]string{"path": "/machine/peripheral/disk0", "property": "iothread"}, &thread)
	if err != nil || (thread != "") != iothread {
		t.Fatalf("its iothread is %q, %v", thread, err)
	}
	c := listen(t, g)
	c.hear("booted")
	stop := keepRunning(t, g)
	defer stop()
	for _, bytes := range []int64{2 << 20, 2 << 20, 5 << 20} {
		w.disk.Grow(bytes)
		if err := g.GrowDisk(t.Context(), w.spec.Disks[0], bytes); err != nil {
			t.Fatal(err)
		}
		sizes, err := g.nodes(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if sizes["disk0"] != bytes || len(sizes) != 2 {
			t.Errorf("QEMU has %v of disk0 with %d bytes, and one connection", slices.Sorted(maps.Keys(sizes)), bytes)
		}
		c.say("w")
		c.hear("W")
	}
	stop()
	// A size that the volume does not have is refused, and harms nothing.
	if err := g.GrowDisk(t.Context(), w.spec.Disks[0], 9<<20); err == nil {
		t.Error("the disk was told to have more than there is")
	}
	_ = w.nbd.Close()
	c.say("w")
	w.serveDisk()
	c.hear("W")
	if got := w.disk.Bytes()[512:1024]; !bytes.Equal(got, talker()) {
		t.Error("what the guest wrote is not on the disk")
	}
	w.disk.Grow(9 << 20)
	if err := g.GrowDisk(t.Context(), w.spec.Disks[0], 9<<20); err != nil {
		t.Error(err)
	}
}

// keepRunning asks how a guest does and resumes it, over and over, as its agent may at any time.
func keepRunning(t *testing.T, g *guest) (stop func()) {
	var over atomic.Bool
	var asking sync.WaitGroup
	asking.Go(func() {
		for !over.Load() {
			if s, err := g.Status(t.Context()); err == nil && s.State != hypervisor.Running {
				t.Errorf("it is seen as %v", s)
			}
			_ = g.Resume(t.Context())
		}
	})
	return func() { over.Store(true); asking.Wait() }
}

// A guest that is shown errors runs on after one; that its volume is attached anew is none.
func TestDiskShowsErrors(t *testing.T) {
	w := newWorld(t)
	_ = w.nbd.Close()
	w.spec.Disks[0].ShowErrors = true
	w.serveDisk()
	var closed atomic.Int32
	w.disk.Judge(func(r *volume.Request) error {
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
	c := listen(t, g)
	c.hear("booted")
	c.say("w")
	c.hear("W")
	if got := w.disk.Bytes()[512:1024]; !bytes.Equal(got, talker()) {
		t.Error("what the guest wrote is not on the disk")
	}
	c.say("w")
	for closed.Load() < 3 {
		time.Sleep(time.Millisecond)
	}
	c.say("x")
	c.hear("x")
	until(t, g, hypervisor.Status{State: hypervisor.Running})
}
