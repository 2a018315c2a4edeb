package e2e_test

import (
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestBadDisks injects faults into the disk that stores a server's volumes. The machine must keep
// running wherever it runs, and volume removal must still work.
func TestBadDisks(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	runScenarios(t, devcluster.Options{Servers: 3, VolumeDisk: 1 << 30}, "3",
		machineScenario{"the file system of a replica hangs", func(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
			diskHangs(t, c, home, c.Other(home.Name), devcluster.HangsFileSystem)
		}},
		machineScenario{"the disk of a replica hangs", func(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
			diskHangs(t, c, home, c.Other(home.Name), devcluster.HangsDevice)
		}},
		machineScenario{"the file system of the primary hangs", func(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
			diskHangs(t, c, home, home, devcluster.HangsFileSystem)
		}},
		machineScenario{"the disk of the primary hangs", func(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
			diskHangs(t, c, home, home, devcluster.HangsDevice)
		}},
		machineScenario{"the disk of a replica fails", diskFails},
	)
}

// diskHangs makes a server's disk hang. The hang lasts until the machine has made progress and a
// volume with a replica on that disk has been removed.
func diskHangs(t *testing.T, c *harness.Cluster, home, bad *devcluster.Server, what devcluster.Hang) {
	w := c.Watch(port, home)
	goesOn := prepareProgressCheck(t, c, home, w)
	must(t, bad.HangDisk(t.Context(), what))
	goesOn()
	must(t, bad.FreeDisk(t.Context()))
	awaitRecovery(t, c, home, w)
}

// diskFails fails all I/O to a disk. Unsynced writes are lost.
func diskFails(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	bad := c.Other(home.Name)
	w := c.Watch(port, home)
	goesOn := prepareProgressCheck(t, c, home, w)
	must(t, bad.BreakDisk())
	goesOn()
	must(t, bad.Kill(t.Context()))
	must(t, bad.RepairDisk(t.Context()))
	must(t, bad.Start(t.Context()))
	awaitRecovery(t, c, home, w)
}

// prepareProgressCheck creates a volume and returns a check function. That function verifies that,
// despite a bad disk, the guest keeps making progress and the volume can be removed.
func prepareProgressCheck(t *testing.T, c *harness.Cluster, home *devcluster.Server, w *harness.Watcher) func() {
	t.Helper()
	c.Argon(home, "volume", "create", "spare", "--size", "8MiB", "--replicas", "3")
	c.Healthy(home, "spare")
	awaitCount(c, w, 10)
	return func() {
		t.Helper()
		awaitCount(c, w, 1) // this response may have been sent before the fault, so it does not prove progress
		awaitCount(c, w, 20)
		c.Argon(home, "volume", "rm", "spare")
		c.Eventually("the volume is gone", func() bool { _, err := c.Volume(home, "spare"); return err != nil })
	}
}

// awaitRecovery waits until all replicas are healthy, and fails the test if the guest has rebooted.
func awaitRecovery(t *testing.T, c *harness.Cluster, home *devcluster.Server, w *harness.Watcher) {
	t.Helper()
	c.Healthy(home, machine)
	awaitCount(c, w, 10)
	if boots, err := w.Boots(); err != nil || len(boots) != 1 {
		t.Errorf("guest booted %d times, want 1 (error: %v)", len(boots), err)
	}
}
