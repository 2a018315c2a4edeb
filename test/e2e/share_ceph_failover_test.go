package e2e_test

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestCephShareFailover loses a server that runs the file server, the active metadata server, a
// monitor, an OSD and an instance with a lock. Another instance must get the lock and find the synced
// data, and a machine must keep its open file.
func TestCephShareFailover(t *testing.T) {
	c := startCephShare(t, 3)
	c.argon("image import nfs", harness.NFSImage(t))
	c.argon("machine create dev --image nfs --memory 160MiB --replicas 3 --share home:/mnt/home")
	for _, s := range c.Servers()[1:] {
		c.argon("server set " + s.Name + " --label name=" + s.Name)
		c.argon("app run on-"+s.Name+" "+shellImage(t)+" --on-label name="+s.Name+" --stop-timeout 1s --share home:/data -- sh -c",
			"until test -e /hold; do sleep 1; done; exec 3>/data/lock; flock 3; dd if=/hold of=/data/file conv=fsync; touch /locked; exec sleep 9999")
	}
	dev := newShareClient(c.Cluster, c.S(1), "dev")
	dev.mount(shareView(c.Cluster, c.S(1), "home"))
	ledger := dev.startLedger("/mnt/home", "dev")
	for _, fault := range []string{"kill", "pause", "isolate"} {
		c.loseServer(fault, ledger)
	}
	checkLedger(t, []*ledgerRun{ledger})
	if !slices.ContainsFunc(c.Servers(), func(s *devcluster.Server) bool {
		log, _ := os.ReadFile(s.LogPath())
		return strings.Contains(string(log), "evicting a CephFS client")
	}) {
		t.Error("no server evicted the lost clients")
	}
}

// loseServer injects a fault into the file server's server, and repairs the server afterwards.
func (c cephShare) loseServer(fault string, ledger *ledgerRun) {
	s := c.S(1)
	victim := c.ByName(c.Running(s, "home"))
	survivor := c.Other(s.Name, victim.Name)
	if c.Running(s, "dev") != survivor.Name {
		c.Migrate(s, "dev", survivor)
	}
	c.activateMDS(victim)
	holder, waiter := "on-"+victim.Name, "on-"+survivor.Name
	c.eventuallyIn(holder, "echo "+fault+" >/hold.new; mv /hold.new /hold; test -e /locked")
	c.eventuallyIn(waiter, "test ! -e /locked; touch /same-container")
	c.in(waiter, "! flock -n /data/lock true")
	ledger.awaitAcks()

	seen, lost := len(ledger.acks()), time.Now()
	repair := injectShareFault(c.T, victim, fault)
	c.in(waiter, "test -e /same-container; flock /data/lock grep "+fault+" /data/file")
	free := time.Since(lost).Round(time.Millisecond)
	ledger.awaitAcks()
	c.T.Logf("%s: %s %s: the lock was free after %v, and the machine stalled for %v", lost.Format(time.StampMilli), fault, victim.Name, free, ledger.longestStall(seen))

	must(c.T, repair())
	c.Alive(s, victim)
	c.Healthy(s, "nfs-home")
	c.Healthy(s, "dev")
}

// activateMDS fails metadata servers until the one on the given server is active and the others stand by.
func (c cephShare) activateMDS(on *devcluster.Server) {
	c.Eventually("the metadata server on "+on.Name+" is active", func() bool {
		status := c.ceph("mds stat")
		if !strings.Contains(status, "=up:active} 2 up:standby") || !strings.HasPrefix(c.ceph("health"), "HEALTH_OK") {
			return false
		}
		if !strings.Contains(status, on.Name+"=up:active") {
			c.ceph("mds fail shares:0")
			return false
		}
		return true
	})
}
