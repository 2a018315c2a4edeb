package e2e_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/test/harness"
)

// nestedCluster has emulated servers, which run the machine "web". Commands go to s1, which is not emulated.
type nestedCluster struct {
	*harness.Cluster
	hosts []*harness.EmulatedHost
}

func (n *nestedCluster) argon(args ...string) string {
	n.T.Helper()
	began := time.Now()
	defer func() { n.T.Logf("%s: %v", strings.Join(args, " "), time.Since(began).Round(time.Second)) }()
	return n.Argon(n.S(1), args...)
}

// home returns the host that runs the machine, and the other of two hosts.
func (n *nestedCluster) home() (home, other *harness.EmulatedHost) {
	n.T.Helper()
	if n.Running(n.S(1), "web", "s1") == n.hosts[0].Name {
		return n.hosts[0], n.hosts[1]
	}
	return n.hosts[1], n.hosts[0]
}

// restoreCheckpoint takes the checkpoint "then", and restores it on the other server. It first runs a command that
// replaces the daemon, which must find the guest again. It returns a new watcher, because a restore takes the
// counter back.
func (n *nestedCluster) restoreCheckpoint(w *harness.Watcher, replaceDaemon string) *harness.Watcher {
	home, other := n.home()
	home.Run(replaceDaemon)
	time.Sleep(2 * n.WatchInterval)
	awaitBoot(n.Cluster, w, 1)
	before, _ := w.Last()
	n.T.Log(n.argon("machine", "checkpoint", "web", "--name", "then"))
	awaitBoot(n.Cluster, w, 1)
	w.Stop()
	n.argon("machine", "stop", "web")
	n.argon("machine", "resume", "web", "--from", "then", "--on", other.Name)
	w = n.Watch(8080, n.S(1))
	awaitBoot(n.Cluster, w, 1)
	after := w.Reports()[0]
	if now, _ := n.home(); now != other || after.Boot != before.Boot || after.Count < before.Count {
		n.T.Fatalf("restored %+v on %s, want the continuation of %+v on %s", after, now.Name, before, other.Name)
	}
	return w
}

// awaitLiveServer waits until a server is alive and its record satisfies ok.
func awaitLiveServer(c *harness.Cluster, name, condition string, ok func(*argonv1.Server) bool) {
	c.T.Helper()
	c.Eventually(fmt.Sprintf("server %s is alive and %s", name, condition), func() bool {
		status, _ := c.Status(c.S(1))
		return slices.ContainsFunc(status.GetServers(), func(v *argonv1.ServerView) bool {
			return v.GetAlive() && v.GetServer().GetMeta().GetName() == name && ok(v.GetServer())
		})
	})
}

func awaitCapability(c *harness.Cluster, name string, capability argonv1.Capability) {
	c.T.Helper()
	has := func(s *argonv1.Server) bool { return record.HasCapability(s, capability) }
	awaitLiveServer(c, name, "has "+capability.String(), has)
}

// awaitBoot waits until the guest has written more records in its nth boot. It fails the test if
// the guest has lost a record, or has answered from an earlier boot.
func awaitBoot(c *harness.Cluster, w *harness.Watcher, boot int) {
	c.T.Helper()
	from := w.Highest()
	c.Eventually(fmt.Sprintf("the guest counts in boot %d", boot), func() bool {
		boots, err := w.Boots()
		if err = cmp.Or(err, w.Err()); err != nil || len(boots) > boot {
			c.T.Fatalf("boot %d, want %d: %v", len(boots), boot, err)
		}
		return len(boots) == boot && w.Highest() > from+5
	})
}

// nestedFloatingIP is on the cluster's main network, which is where br0 leads on an emulated host.
const nestedFloatingIP = "10.90.0.50"

// addFloatingIP assigns nestedFloatingIP to the machine.
func (n *nestedCluster) addFloatingIP() {
	n.argon("network", "create", "office", "--bridge", "br0")
	n.argon("floating-ip", "create", "site", "--network", "office", "--ip", nestedFloatingIP, "--to", "web")
}
