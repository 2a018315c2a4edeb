package e2e_test

import (
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// machineScenario is one of several scenarios that run in sequence against the same machine. It
// receives the server that runs the machine, and must leave the cluster in a state from which it
// recovers automatically.
type machineScenario struct {
	name string
	run  func(*testing.T, *harness.Cluster, *devcluster.Server)
}

// runScenarios runs scenarios on one cluster. Each starts with the machine running, all replicas in
// sync and all servers up.
func runScenarios(t *testing.T, o devcluster.Options, replicas string, scenarios ...machineScenario) {
	t.Helper()
	whole := harness.Up(t, o)
	startCounter(t, whole, replicas)
	for _, s := range scenarios {
		ok := t.Run(s.name, func(t *testing.T) {
			c := whole.For(t)
			must(t, c.WaitReady(t.Context()))
			home := c.ByName(c.Running(c.S(1), machine))
			c.Healthy(home, machine)
			awaitSingleGuest(c)
			s.run(t, c, home)
		})
		if !ok {
			return // later scenarios would fail too
		}
	}
}

// TestFailures injects failures of a machine's server and its processes. Link failures are tested
// separately.
func TestFailures(t *testing.T) {
	t.Parallel()
	runScenarios(t, devcluster.Options{Servers: 3}, "2",
		machineScenario{"daemon dies", daemonIsKilled},
		machineScenario{"daemon hangs", daemonHangs},
		machineScenario{"supervisor dies", supervisorIsKilled},
		machineScenario{"supervisor hangs", supervisorHangs},
		machineScenario{"guest dies", guestIsKilled},
		machineScenario{"server pauses", serverPauses},
		machineScenario{"server stops gracefully", serverStops},
		machineScenario{"servers die in turn", serversDieInTurn},
		machineScenario{"quorum is lost", quorumLost},
		machineScenario{"all servers die", allServersDie},
	)
}

// TestOtherServersFail injects failures that must not affect the machine.
func TestOtherServersFail(t *testing.T) {
	t.Parallel()
	runScenarios(t, devcluster.Options{Servers: 3}, "3",
		machineScenario{"a replica's server dies", replicaServerDies},
		machineScenario{"the leader dies", leaderIsKilled},
	)
}

// serversDieInTurn kills a server and all its processes while the machine on that server is
// writing. The machine must restart elsewhere with the last acknowledged counter value on its disk.
// The killed server must rejoin when it returns. The test then repeats these steps on the machine's
// new server, so that each failover depends on the previous resync.
func serversDieInTurn(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	w := c.Watch(port, c.Servers()...)
	for range 3 {
		awaitCount(c, w, 10)
		other := c.Other(home.Name)
		must(t, home.Kill(t.Context()))
		next := c.ByName(c.Running(other, machine, home.Name))
		awaitCount(c, w, 10)
		must(t, home.Start(t.Context()))
		home = next
		c.Healthy(home, machine)
		awaitSingleGuest(c)
	}
	awaitCount(c, w, 10)
}

// replicaServerDies kills a server that holds a replica but does not run the machine. The machine
// must keep running without a restart.
func replicaServerDies(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	w := c.Watch(port, home)
	awaitCount(c, w, 5)
	boot := lastBoot(t, w)

	lost := c.Other(home.Name)
	must(t, lost.Kill(t.Context()))
	awaitCount(c, w, 20)
	must(t, lost.Start(t.Context()))
	c.Healthy(home, machine)
	awaitCount(c, w, 5)
	if now := lastBoot(t, w); now != boot {
		t.Errorf("the guest was restarted: boot %s, then %s", boot, now)
	}
}

// allServersDie simulates a power failure of the whole cluster, followed by a restart.
func allServersDie(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	w := c.Watch(port, c.Servers()...)
	awaitCount(c, w, 10)
	for _, s := range c.Servers() {
		must(t, s.Kill(t.Context()))
	}
	for _, s := range c.Servers() {
		must(t, s.Start(t.Context()))
	}
	c.Running(home, machine)
	awaitCount(c, w, 10)
	c.Healthy(home, machine)
	awaitSingleGuest(c)
}

func lastBoot(t *testing.T, w *harness.Watcher) string {
	t.Helper()
	s, ok := w.Last()
	if !ok {
		t.Fatal("guest has not responded yet")
	}
	return s.Boot
}
