package e2e_test

import (
	"path/filepath"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
	"github.com/argon-cluster/argon/test/soak"
)

// Two of three voters are lost, and the third voter has all written data. The test recovers the
// cluster with the survivor as its only voter. The lost servers must be rejected when they return.
// The test then explicitly rejoins one of them, which must keep its replica. Finally, the test
// restores the catalog from a backup.
func TestQuorumLossRecovery(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3})
	left, back, gone := c.S(3), c.S(1), c.S(2)
	c.Argon(left, "volume", "create", "data", "--size", "16MiB", "--replicas", "3")
	c.Healthy(left, "data")
	l := soak.NewLedger(1, 0, 8<<20/soak.CellSize, 1)
	writeSome(t, c, left, l)
	status, err := c.Status(left)
	must(t, err)
	name := status.GetCluster().GetName()

	must(t, back.Kill(t.Context()))
	must(t, gone.Kill(t.Context()))
	if said := c.ArgonFails(left, "cluster", "recover", "--yes", name); !strings.Contains(said, "another server is using the directory") {
		t.Errorf("recover on a running server: %s", said)
	}
	must(t, left.Stop(t.Context()))
	if said := c.ArgonFails(left, "cluster", "recover", "--yes", "another"); !strings.Contains(said, "not confirmed") {
		t.Errorf("recover with the wrong cluster name: %s", said)
	}
	out, err := left.Command(t.Context(), "cluster", "recover", "--yes", name).CombinedOutput()
	must(t, err)
	for _, says := range []string{"they contain 3 servers (s1, s2, s3), 1 volume, 0 machines", "the only voter"} {
		if !strings.Contains(string(out), says) {
			t.Errorf("recover output does not contain %q:\n%s", says, out)
		}
	}
	must(t, left.Start(t.Context()))
	waitServerReady(c, left)
	awaitAdvice(c, left, "data", "may have a newer replica")
	c.Argon(left, "volume", "promote", "data", left.Name, "--accept-loss")
	verifyData(t, c, left, l)
	writeSome(t, c, left, l) // writes that the other servers never saw

	expectRejected(t, c, back, gone)
	rejoin(c, left, back)
	c.Eventually("the replica of "+back.Name+" is in sync again", func() bool { return inSync(c, left, "data") >= 2 })
	verifyData(t, c, back, l)

	file := filepath.Join(t.TempDir(), "catalog")
	c.Argon(left, "cluster", "backup", file)
	c.Argon(left, "volume", "create", "later", "--size", "1MiB", "--replicas", "1")
	must(t, back.Stop(t.Context()))
	must(t, left.Stop(t.Context()))
	c.Argon(left, "cluster", "restore", file, "--yes", name)
	must(t, left.Start(t.Context()))
	waitServerReady(c, left)
	if out := c.Argon(left, "volume", "ls"); !strings.Contains(out, "data") || strings.Contains(out, "later") {
		t.Errorf("volumes in the restored catalog:\n%s", out)
	}
	expectRejected(t, c, back)
	removeLost(c, left, back, gone)
	c.Eventually("the record is rebuilt", func() bool { return inSync(c, left, "data") == 1 })
	verifyData(t, c, left, l)
}

// The catalog is restored on the server with the stale replica, from a backup that predates writes, a resize, changes to
// the snapshots and two more volumes (D3).
func TestOldCatalogKeepsNewerData(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3})
	stale, current := c.S(1), c.S(2)
	c.Argon(stale, "volume", "create", "data", "--size", "16MiB", "--replicas", "3")
	c.Healthy(stale, "data")
	c.Argon(stale, "snapshot", "create", "data", "old")
	status, err := c.Status(stale)
	must(t, err)
	file := filepath.Join(t.TempDir(), "catalog")
	c.Argon(stale, "cluster", "backup", file)

	must(t, stale.Stop(t.Context()))
	c.Argon(current, "snapshot", "rm", "data", "old")
	l := soak.NewLedger(1, 0, 8<<20/soak.CellSize, 1)
	writeSome(t, c, current, l)
	c.Argon(current, "volume", "resize", "data", "32MiB")
	c.Argon(current, "snapshot", "create", "data", "new")
	c.Argon(current, "volume", "create", "clone", "--snapshot", "data/new")
	c.Argon(current, "volume", "create", "scratch", "--size", "1MiB", "--store", "local", "--on", current.Name)
	must(t, current.Kill(t.Context()))
	must(t, c.S(3).Kill(t.Context()))

	c.Argon(stale, "cluster", "restore", file, "--yes", status.GetCluster().GetName())
	must(t, stale.Start(t.Context()))
	waitServerReady(c, stale)
	awaitAdvice(c, stale, "data", "may have a newer replica")
	c.ArgonFails(stale, "volume", "connect", "data")
	c.ArgonFails(stale, "snapshot", "rollback", "data", "old")
	rejoin(c, stale, current)
	rejoin(c, stale, c.S(3))
	c.Healthy(stale, "data")
	verifyData(t, c, stale, l)
	if out := c.Argon(stale, "snapshot", "ls", "data"); strings.Contains(out, "old") || !strings.Contains(out, "recovered-2") {
		t.Errorf("snapshots:\n%s", out)
	}
	awaitAdvice(c, stale, "data", "32MiB")

	c.Eventually("the status offers the orphans", func() bool { return strings.Contains(c.Argon(stale, "status"), "store 2 volumes") })
	orphans := strings.Split(c.Argon(stale, "volume", "orphans"), "\n")[1:]
	c.Argon(stale, "volume", "rename", "data", "parent")
	for i, name := range []string{"data", "scratch"} {
		id := strings.Fields(orphans[i])[0]
		c.Argon(stale, "volume", "adopt", name, id)
		c.ArgonFails(stale, "volume", "adopt", "again", id)
		c.Healthy(stale, name)
	}
	c.Argon(stale, "volume", "rm", "parent", "scratch", "--yes")
	verifyData(t, c, stale, l)
}

// awaitAdvice waits until the description of a volume contains a text.
func awaitAdvice(c *harness.Cluster, s *devcluster.Server, volume, text string) {
	c.T.Helper()
	c.Eventually("volume "+volume+" shows "+text, func() bool { return strings.Contains(c.Argon(s, "volume", "show", volume), text) })
}

// removeLost removes servers by force, as soon as they count as lost.
func removeLost(c *harness.Cluster, at *devcluster.Server, lost ...*devcluster.Server) {
	c.T.Helper()
	for _, s := range lost {
		c.Eventually(s.Name+" is removed", func() bool {
			return at.Command(c.T.Context(), "server", "rm", s.Name, "--force", "--yes").Run() == nil
		})
	}
}

// writeSome writes to the volume "data" through a server and flushes it.
func writeSome(t *testing.T, c *harness.Cluster, s *devcluster.Server, l *soak.Ledger) {
	t.Helper()
	u := connectVolume(c, s, "data")
	defer u.disconnect()
	w := startLedgerWriters(t, l, u.Client)
	w.awaitRequests(c, 300)
	w.stop()
}

// verifyData checks the volume "data", read through a server, against the ledger.
func verifyData(t *testing.T, c *harness.Cluster, s *devcluster.Server, l *soak.Ledger) {
	t.Helper()
	u := connectVolume(c, s, "data")
	defer u.disconnect()
	if err := l.Verify(u.Client, func() {}); err != nil {
		t.Errorf("%s: %v", s.Name, err)
	}
}

func waitServerReady(c *harness.Cluster, s *devcluster.Server) {
	c.T.Helper()
	c.Eventually(s.Name+" is ready", func() bool {
		res, err := c.Status(s)
		return err == nil && res.GetState() == argonv1.ClusterState_CLUSTER_STATE_READY
	})
}

// expectRejected starts servers and checks that they exit and refuse to start again.
func expectRejected(t *testing.T, c *harness.Cluster, all ...*devcluster.Server) {
	t.Helper()
	for _, s := range all {
		if err := s.Start(t.Context()); err != nil {
			t.Logf("%s: %v", s.Name, err) // the server may be rejected before it responds
		}
	}
	for _, s := range all {
		c.Eventually(s.Name+" has exited", func() bool {
			pids, err := s.PIDs(devcluster.Supervisor)
			return err == nil && len(pids) == 0
		})
		if err := s.Start(t.Context()); err == nil || !strings.Contains(err.Error(), "recovered without this server") {
			t.Errorf("restart %s: got %v, want a rejection", s.Name, err)
		}
	}
}

// rejoin makes server s join the cluster again. The "at" argument is the cluster member through
// which s joins.
func rejoin(c *harness.Cluster, at, s *devcluster.Server) {
	c.T.Helper()
	token, err := c.API(at).Cluster.CreateToken(c.T.Context(), &argonv1.CreateTokenRequest{})
	must(c.T, err)
	c.Argon(s, "cluster", "rejoin", at.Address, token.GetToken())
	must(c.T, s.Start(c.T.Context()))
	waitServerReady(c, s)
}
