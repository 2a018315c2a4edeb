package e2e_test

import (
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// What may happen to the disk that a server's volumes lie on: the machine goes on,
// wherever it runs, and so does whoever removes a volume.
func TestBadDisks(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	tell(t, devcluster.Options{Servers: 3, VolumeDisk: 1 << 30}, "3",
		story{"the file system of a replica hangs", func(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
			diskHangs(t, c, home, c.Other(home.Name), devcluster.HangsFileSystem)
		}},
		story{"the disk of a replica hangs", func(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
			diskHangs(t, c, home, c.Other(home.Name), devcluster.HangsDevice)
		}},
		story{"the file system below the machine hangs", func(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
			diskHangs(t, c, home, home, devcluster.HangsFileSystem)
		}},
		story{"the disk below the machine hangs", func(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
			diskHangs(t, c, home, home, devcluster.HangsDevice)
		}},
		story{"the disk of a replica fails", diskFails},
	)
}

// diskHangs lets the disk of a server hang until the machine has gone on, and a volume
// with a replica there was removed.
func diskHangs(t *testing.T, c *harness.Cluster, home, bad *devcluster.Server, what devcluster.Hang) {
	w := c.Watch(port, home)
	goesOn := worksWithout(t, c, home, w)
	must(t, bad.HangDisk(t.Context(), what))
	goesOn()
	must(t, bad.FreeDisk(t.Context()))
	wholeAgain(t, c, home, w)
}

// diskFails lets all that is asked of a disk fail; what was not synced there is lost.
func diskFails(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	bad := c.Other(home.Name)
	w := c.Watch(port, home)
	goesOn := worksWithout(t, c, home, w)
	must(t, bad.BreakDisk())
	goesOn()
	must(t, bad.Kill(t.Context()))
	must(t, bad.RepairDisk(t.Context()))
	must(t, bad.Start(t.Context()))
	wholeAgain(t, c, home, w)
}

// worksWithout makes a volume, and tells what must go on with a disk of no use.
func worksWithout(t *testing.T, c *harness.Cluster, home *devcluster.Server, w *harness.Watcher) func() {
	t.Helper()
	c.Argon(home, "volume", "create", "spare", "--size", "8MiB", "--replicas", "3")
	c.Healthy(home, "spare")
	counts(c, w, 10)
	return func() {
		t.Helper()
		counts(c, w, 1) // it may have been on its way
		counts(c, w, 20)
		c.Argon(home, "volume", "rm", "spare")
		c.Eventually("the volume is gone", func() bool { _, err := c.Volume(home, "spare"); return err != nil })
	}
}

// wholeAgain waits until all replicas are good, and reports whether the guest has
// noticed anything.
func wholeAgain(t *testing.T, c *harness.Cluster, home *devcluster.Server, w *harness.Watcher) {
	t.Helper()
	c.Healthy(home, machine)
	counts(c, w, 10)
	if boots, err := w.Boots(); err != nil || len(boots) != 1 {
		t.Errorf("the guest was booted %d times, %v", len(boots), err)
	}
}
