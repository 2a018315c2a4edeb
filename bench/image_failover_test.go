package bench_test

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// BenchmarkImageFailover measures the time from the placement of an app on a server that has never run it until the app runs
// there, for a small and a large image.
func BenchmarkImageFailover(b *testing.B) {
	harness.NeedRoot(b)
	for _, megabytes := range []int{1, 500} {
		b.Run(fmt.Sprint(megabytes, "MB"), func(b *testing.B) {
			const script = `mkdir root; cp $(command -v busybox) root; head -c ${0}M /dev/urandom | (cd root; split -a 4 -b 32K)
				tar -C root -cf root.tar .; rm -r root`
			build := exec.Command("sh", "-ec", script, fmt.Sprint(megabytes))
			build.Dir = b.TempDir()
			must(b, build.Run())
			c := harness.Up(b, devcluster.Options{Servers: 3, Netns: true})
			s := c.S(1)
			c.Argon(s, "image", "import", "box", build.Dir+"/root.tar", "--format", "app")
			c.Argon(s, "app", "run", "db", "--image", "box", "--volume", "data:/data,size=64MiB", "--timeout", "10m",
				"--", "/busybox", "sleep", "9999")
			home := c.ByName(c.Running(s, "db-1"))
			time.Sleep(35 * time.Second) // The status does not warn of a target that has only just started.
			c.Eventually("the target is ready", func() bool { return !strings.Contains(c.Argon(s, "status"), "would be slow") })

			other, killed := c.Other(home.Name), time.Now()
			must(b, home.Kill(b.Context()))
			c.Running(other, "db-1", home.Name)
			m, err := c.Machine(other, "db-1")
			must(b, err)
			placed, started := c.Events(other, "instance-placed", killed)[0].GetTime().AsTime(), m.GetStatus().GetSince().AsTime()
			b.Logf("| %d MB | %.2f s from the placement | %.2f s from the failure |",
				megabytes, started.Sub(placed).Seconds(), started.Sub(killed).Seconds())
		})
	}
}
