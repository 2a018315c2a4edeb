package harness

import (
	"net/netip"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/answers"
)

// WatchLAN watches addresses in the network outside that the servers' bridges lead to, until
// the test ends, and fails it if two hosts answer for one at the same time.
func (c *Cluster) WatchLAN(ips ...netip.Addr) *answers.Watch {
	c.T.Helper()
	w := answers.Begin(c.T, c.AtClients, devcluster.LANDevice, ips...)
	c.T.Cleanup(func() {
		for ip, hosts := range w.Several() {
			c.T.Errorf("two hosts answer for %s at the same time: %s", ip, hosts)
		}
	})
	return w
}
