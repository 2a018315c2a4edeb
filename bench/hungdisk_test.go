package bench_test

import (
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// BenchmarkHungDisk simulates a hang of the disk that stores a server's volumes, and measures the
// guest's longest write stall. The -rounds flag sets the number of repetitions.
func BenchmarkHungDisk(b *testing.B) {
	harness.NeedRoot(b)
	c := harness.Up(b, devcluster.Options{Servers: 3, VolumeDisk: 2 << 30})
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(b))
	for _, row := range []struct {
		name string
		own  bool // hang the disk of the machine's own server
		what devcluster.Hang
	}{
		{"another server's file system blocks writes", false, devcluster.HangsFileSystem},
		{"another server's disk hangs", false, devcluster.HangsDevice},
		{"the local server's file system blocks writes", true, devcluster.HangsFileSystem},
		{"the local server's disk hangs", true, devcluster.HangsDevice},
	} {
		b.Run(row.name, func(b *testing.B) {
			c := c.For(b)
			var stalls []time.Duration
			for range *rounds {
				c.Argon(s, "machine", "create", "m", "--image", "tiny", "--memory", "128MiB", "--replicas", "3", "--publish", "8080:80")
				home := c.ByName(c.Running(s, "m"))
				bad := c.Other(home.Name)
				if row.own {
					bad = home
				}
				stalls = append(stalls, longestStall(b, c, home, bad, row.what))
				c.Argon(home, "machine", "rm", "m", "--force")
			}
			report(b, row.name+" → longest guest write stall", stalls)
		})
	}
}

// longestStall hangs a disk and returns the duration of the guest's slowest write.
func longestStall(b *testing.B, c *harness.Cluster, home, bad *devcluster.Server, what devcluster.Hang) time.Duration {
	w := c.Watch(8080, home)
	defer w.Stop()
	until := func(n uint64) { c.Eventually("the guest's counter advances", func() bool { return w.Highest() >= n }) }
	until(10)
	c.Healthy(home, "m")
	must(b, bad.HangDisk(b.Context(), what))
	from := w.Highest()
	time.Sleep(200 * time.Millisecond) // let earlier responses arrive
	until(from + 30)
	last, _ := w.Last()
	must(b, bad.FreeDisk(b.Context()))
	b.Logf("disk of %s hung: longest write stall %v", bad.Name, last.Stall)
	c.Healthy(home, "m")
	return last.Stall
}
