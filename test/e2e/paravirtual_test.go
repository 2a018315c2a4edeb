package e2e_test

import (
	"path/filepath"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestParavirtualDevices checks that the queues of a NIC and the balloon work, also after a live migration and
// a restart of the daemon.
func TestParavirtualDevices(t *testing.T) {
	t.Parallel()
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "network", "create", "shop", "--subnet", "10.77.0.0/24")
	c.Argon(s, "machine", "create", "web", "--image", "tiny", "--memory", "256MiB", "--cpus", "2", "--network", "shop",
		"--on", s.Name)
	c.Console(s, "web").Expect("web has address 10.77.0.")
	checkQueuesAndBalloon(c, s)
	c.Migrate(s, "web", c.S(2))
	must(t, c.S(2).Reload())
	c.Eventually("the new daemon serves the machine", func() bool {
		_, err := c.S(2).Exec(t.Context(), "machine", "screenshot", "web", filepath.Join(t.TempDir(), "screen.png"))
		return err == nil
	})
	checkQueuesAndBalloon(c, c.S(2))
}

func checkQueuesAndBalloon(c *harness.Cluster, home *devcluster.Server) {
	c.T.Helper()
	console := c.Console(home, "web")
	if !console.Succeeds("ls /sys/class/net/eth0/queues/rx-1 && taskset 1 ping -c 1 10.77.0.1 && taskset 2 ping -c 1 10.77.0.1") {
		c.T.Fatalf("the NIC lacks a working queue for each vCPU:\n%s", console.Output())
	}
	mebibytes := func(metric string) float64 {
		return harness.NumberAfter(c.Metrics(home), `argon_workload_`+metric+`\{.*"web".*\} `) / (1 << 20)
	}
	var guest, host float64
	read := func() { guest, host = mebibytes("memory_bytes"), mebibytes("host_memory_bytes") }
	// QEMU itself needs more memory than this.
	const margin = 32
	c.Eventually("the guest reports its memory", func() bool { read(); return guest > 0 && guest < host-margin })
	idle := guest
	// The file is much larger than the margin, because a guest returns only large contiguous blocks.
	if !console.Succeeds("mount -o remount,size=160m /run && dd if=/dev/zero of=/run/big bs=1M count=128") {
		c.T.Fatalf("the guest cannot fill its memory:\n%s", console.Output())
	}
	c.Eventually("the guest reports the file", func() bool { read(); return guest > idle+margin })
	full := host
	console.Succeeds("rm /run/big")
	c.Eventually("the guest has returned the memory", func() bool { read(); return guest < idle+margin && host < full-margin })
}
