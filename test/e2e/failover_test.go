package e2e_test

import (
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// machineScenario is one of several scenarios that run in sequence against the same machine. It
// receives the server that runs the machine, and must leave the cluster in a state from which it
// recovers automatically.
type story struct {
	name   string
	happen func(*testing.T, *harness.Cluster, *devcluster.Server)
}

// runScenarios runs scenarios on one cluster. Each starts with the machine running, all replicas in
// sync and all servers up.
func tell(t *testing.T, o devcluster.Options, replicas string, stories ...story) {
	t.Helper()
	whole := harness.Up(t, o)
	counting(t, whole, replicas)
	for _, s := range stories {
		ok := t.Run(s.name, func(t *testing.T) {
			c := whole.For(t)
			must(t, c.WaitReady(t.Context()))
			home := c.ByName(c.Running(c.S(1), machine))
			c.Healthy(home, machine)
			oneCopy(c)
			s.happen(t, c, home)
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
	tell(t, devcluster.Options{Servers: 3}, "2",
		story{"daemon dies", daemonIsKilled},
		story{"daemon hangs", daemonHangs},
		story{"supervisor dies", guardIsKilled},
		story{"supervisor hangs", guardHangs},
		story{"guest dies", guestIsKilled},
		story{"server pauses", serverPauses},
		story{"server stops gracefully", serverStops},
		story{"servers die in turn", serversDieInTurn},
		story{"quorum is lost", quorumLost},
		story{"all servers die", allServersDie},
	)
}

// TestOtherServersFail injects failures that must not affect the machine.
func TestOtherServersFail(t *testing.T) {
	t.Parallel()
	tell(t, devcluster.Options{Servers: 3}, "3",
		story{"a replica's server dies", replicaServerDies},
		story{"the leader dies", leaderIsKilled},
	)
}

// serversDieInTurn kills a server with all its processes while its machine writes. The machine must
// restart elsewhere with every acknowledged count, and the server must rejoin when it returns. This
// is repeated on the machine's new server, so that each failover depends on the previous resync.
func serversDieInTurn(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	w := c.Watch(port, c.Servers()...)
	for range 3 {
		counts(c, w, 10)
		other := c.Other(home.Name)
		must(t, home.Kill(t.Context()))
		next := c.ByName(c.Running(other, machine, home.Name))
		counts(c, w, 10)
		must(t, home.Start(t.Context()))
		home = next
		c.Healthy(home, machine)
		oneCopy(c)
	}
	counts(c, w, 10)
}

// replicaServerDies kills a server that holds a replica but does not run the machine. The machine
// must keep running without a restart.
func replicaServerDies(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	w := c.Watch(port, home)
	counts(c, w, 5)
	boot := lastBoot(t, w)

	lost := c.Other(home.Name)
	must(t, lost.Kill(t.Context()))
	counts(c, w, 20)
	must(t, lost.Start(t.Context()))
	c.Healthy(home, machine)
	counts(c, w, 5)
	if now := lastBoot(t, w); now != boot {
		t.Errorf("the guest was restarted: boot %s, then %s", boot, now)
	}
}

// allServersDie simulates a power failure of the whole cluster, followed by a restart.
func allServersDie(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	w := c.Watch(port, c.Servers()...)
	counts(c, w, 10)
	for _, s := range c.Servers() {
		must(t, s.Kill(t.Context()))
	}
	for _, s := range c.Servers() {
		must(t, s.Start(t.Context()))
	}
	c.Running(home, machine)
	counts(c, w, 10)
	c.Healthy(home, machine)
	oneCopy(c)
}

func lastBoot(t *testing.T, w *harness.Watcher) string {
	t.Helper()
	s, ok := w.Last()
	if !ok {
		t.Fatal("guest has not responded yet")
	}
	return s.Boot
}
