package e2e_test

import (
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestNetworkPartition injects network partitions around a machine's server.
func TestNetworkPartition(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	runScenarios(t, devcluster.Options{Servers: 3, Netns: true}, "2",
		machineScenario{"server partitioned", serverCutOff},
		machineScenario{"link between replicas cut", replicaLinkCut},
	)
}

// serverCutOff partitions a server while its machine writes. The remaining servers, which have
// quorum, restart the machine elsewhere, and the partitioned server must freeze its guest before
// that. After the partition heals, the frozen guest must be killed, and no acknowledged counter
// value may be lost.
func serverCutOff(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	other := c.Other(home.Name)
	w := c.Watch(port, other)
	awaitCount(c, w, 10)

	must(t, home.Cut(t.Context()))
	awaitExclusiveFailover(t, c, home)
	c.Running(other, machine, home.Name)
	awaitCount(c, w, 10)

	must(t, home.Heal(t.Context()))
	c.Healthy(other, machine)
	awaitSingleGuest(c)
	awaitCount(c, w, 10)
	checkBootOrder(t, w)
}

// awaitExclusiveFailover waits until a guest runs on a server other than the machine's original
// server (home), and checks that the original guest is frozen or has exited by then. All test
// servers share one kernel, so the test can tell whether two guests executed at the same time. The
// original must not execute again for the rest of the test.
func awaitExclusiveFailover(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	t.Helper()
	c.WatchExclusive(machine, 20*time.Millisecond)
	deadline := time.Now().Add(harness.Timeout)
	for time.Now().Before(deadline) {
		// Check the other servers first. If a guest still executes on the original server (home)
		// afterwards, the two guests ran at the same time.
		elsewhere := countGuests(c, home)
		here := len(executingGuests(t, home))
		switch {
		case elsewhere > 0 && here > 0:
			t.Fatalf("a second guest is running while the guest on %s still runs", home.Name)
		case elsewhere > 0:
			return
		}
		time.Sleep(3 * time.Millisecond)
	}
	t.Fatal("machine did not start on another server")
}

// checkBootOrder checks that the guest's boots did not overlap: once a later boot has reported a
// counter value, an earlier boot must never report one. It also compares the timestamps from the
// guest's own clock.
func checkBootOrder(t *testing.T, w *harness.Watcher) {
	t.Helper()
	last := make(map[string]time.Time)
	var boots []string
	for _, s := range w.Reports() {
		if _, ok := last[s.Boot]; !ok {
			boots = append(boots, s.Boot)
		}
		if s.Boot != boots[len(boots)-1] {
			t.Errorf("boot %s reported %d after a later boot had started", s.Boot, s.Count)
		}
		last[s.Boot] = s.Time
	}
	for i := 1; i < len(boots); i++ {
		if !last[boots[i-1]].Before(last[boots[i]]) {
			t.Errorf("boot %d last reported at %v by its clock, which is not before the next boot's %v", i, last[boots[i-1]], last[boots[i]])
		}
	}
}

// replicaLinkCut cuts only the link between the two servers that hold the replicas. The machine
// must keep running on one replica without a restart, and the replicas must be identical again
// after the link heals.
func replicaLinkCut(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	w := c.Watch(port, home)
	awaitCount(c, w, 10)
	boot := lastBoot(t, w)
	far := replicaElsewhere(t, c, home)

	must(t, home.Mute(t.Context(), far))
	must(t, far.Mute(t.Context(), home))
	c.Eventually("the unreachable replica leaves the in-sync set", func() bool {
		v, err := c.Volume(home, machine)
		return err == nil && v.GetStatus().GetHealth() != argonv1.VolumeHealth_VOLUME_HEALTH_HEALTHY
	})
	awaitCount(c, w, 10)
	must(t, home.Unmute(t.Context(), far))
	must(t, far.Unmute(t.Context(), home))
	c.Healthy(home, machine)
	awaitCount(c, w, 10)
	if now := lastBoot(t, w); now != boot {
		t.Errorf("the guest was restarted: boot %s, then %s", boot, now)
	}

	// Writes made while the link was cut must now be on the other replica.
	must(t, home.Kill(t.Context()))
	other := c.Other(home.Name)
	w2 := c.Watch(port, other)
	c.Running(other, machine, home.Name)
	c.Eventually("the guest responds", func() bool { return w2.Highest() > 0 })
	if s := w2.Reports()[0]; s.Count < w.Highest() {
		t.Errorf("guest reports count %d after it had acknowledged %d", s.Count, w.Highest())
	}
}

// replicaElsewhere returns a server that holds a replica of the machine's disk, other than the
// server that runs the machine (home).
func replicaElsewhere(t *testing.T, c *harness.Cluster, home *devcluster.Server) *devcluster.Server {
	t.Helper()
	v, err := c.Volume(home, machine)
	must(t, err)
	for _, r := range v.GetStatus().GetReplicas() {
		if s := c.ByID(home, r.GetServerId()); s != home {
			return s
		}
	}
	t.Fatalf("no server other than %s holds a replica", home.Name)
	return nil
}

// quorumLost kills a majority of the voters. One of them has a replica, so the guest is frozen.
// When the voters return, the guest must resume without a restart or data loss.
func quorumLost(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	w := c.Watch(port, c.Servers()...)
	awaitCount(c, w, 10)
	boot := lastBoot(t, w)
	var lost []*devcluster.Server
	for _, s := range c.Servers() {
		if s != home {
			lost = append(lost, s)
			must(t, s.Kill(t.Context()))
		}
	}
	c.Eventually("the guest is frozen when the lease expires", func() bool { return len(executingGuests(t, home)) == 0 })
	for _, s := range lost {
		must(t, s.Start(t.Context()))
	}
	c.Running(home, machine)
	awaitCount(c, w, 10)
	c.Healthy(home, machine)
	awaitSingleGuest(c)
	if now := lastBoot(t, w); now != boot {
		t.Errorf("the guest was restarted: boot %s, then %s", boot, now)
	}
}

// leaderIsKilled kills the leader at a time when the leader runs no machine. The test machine,
// which runs on another server, must not be restarted.
func leaderIsKilled(t *testing.T, c *harness.Cluster, home *devcluster.Server) {
	leader := leaderOf(c, home)
	for leader == home {
		// The machine runs on the leader. Kill that server, so that the machine fails over and a
		// new leader is elected. Repeat until the machine and the leader are on different servers.
		must(t, home.Kill(t.Context()))
		next := c.ByName(c.Running(c.Other(home.Name), machine, home.Name))
		must(t, home.Start(t.Context()))
		home = next
		c.Healthy(home, machine)
		leader = leaderOf(c, home)
	}
	w := c.Watch(port, home)
	awaitCount(c, w, 5)
	boot := lastBoot(t, w)
	must(t, leader.Kill(t.Context()))
	awaitCount(c, w, 20)
	if now := lastBoot(t, w); now != boot {
		t.Errorf("the guest was restarted: boot %s, then %s", boot, now)
	}
	must(t, leader.Start(t.Context()))
	c.Healthy(home, machine)
}

// leaderOf returns the leader as reported by server s.
func leaderOf(c *harness.Cluster, s *devcluster.Server) *devcluster.Server {
	c.T.Helper()
	id := ""
	c.Eventually("a leader is elected", func() bool {
		res, err := c.Status(s)
		id = res.GetLeaderId()
		return err == nil && id != ""
	})
	return c.ByID(s, id)
}
