package harness

import (
	"net/netip"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/answers"
)

// WatchLAN monitors addresses on the external network that the servers' bridges connect to, until
// the test ends. It fails the test if two hosts answer for one address at the same time.
func (c *Cluster) WatchLAN(ips ...netip.Addr) *answers.Watch {
	c.T.Helper()
	w := answers.Begin(c.T, c.AtClients, devcluster.LANDevice, ips...)
	c.T.Cleanup(func() {
		for ip, hosts := range w.Conflicts() {
			c.T.Errorf("two hosts answer for %s at the same time: %s", ip, hosts)
		}
	})
	return w
}
