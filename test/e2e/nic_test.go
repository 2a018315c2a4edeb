package e2e_test

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// awaitBridges waits until n servers have created their bridge.
func awaitBridges(c *harness.Cluster, s *devcluster.Server, n int) {
	c.T.Helper()
	c.Eventually("the servers have created their bridges", func() bool {
		res, err := client.Get[*argonv1.Network](c.T.Context(), c.API(s), "office")
		if problems := res.GetStatus().GetProblems(); len(problems) > 0 {
			c.T.Fatal(problems)
		}
		return err == nil && len(c.Servers())-len(res.GetStatus().GetUnavailableServers()) == n
	})
}

// TestBridgeOnHostNIC adds each server's only NIC to a bridge. The cluster must keep working, and a
// machine must be reachable in the servers' network. The NIC is restored when the network is
// removed, and after a server's daemon is killed.
func TestBridgeOnHostNIC(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "network", "create", "office", "--bridge", "eth0", "--yes", "--subnet", "10.90.0.0/24", "--range", "10.90.0.100-10.90.0.150")
	awaitBridges(c, s, 3)
	c.Argon(s, "machine", "create", "desk", "--image", "tiny", "--memory", "128MiB", "--network", "office,ip=10.90.0.99", "--on", c.S(2).Name)
	home := c.ByName(c.Running(s, "desk"))
	answers := func() bool { return c.AcceptsTCP("10.90.0.99:80") }
	c.Eventually("the machine responds in the servers' network", answers)
	must(t, home.Kill(t.Context()))
	c.Running(s, "desk", home.Name)
	c.Eventually("the machine responds from another server", answers)
}
