package e2e_test

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// Daemons built from this commit and from rollingUpgradeFrom run in one cluster. While the test
// upgrades and downgrades the daemons, a machine keeps writing and fails over between servers with
// different versions.
func TestMixedVersionCluster(t *testing.T) {
	t.Parallel()
	before, now := binaryAt(t, rollingUpgradeFrom), harness.Binary(t)
	path := filepath.Join(t.TempDir(), "argon")
	install(t, before, path)
	c := harness.Up(t, devcluster.Options{Servers: 3, Binary: path})
	home := startCounter(t, c, "2")
	other := c.Other(home.Name)
	w := c.Watch(port, c.Servers()...)
	awaitCount(c, w, 5)

	install(t, now, path) // the supervisors keep running the old version
	c.ReplaceDaemon(other, func(s *devcluster.Server) error { return s.Reload() })
	awaitCount(c, w, 5)
	c.Healthy(other, machine)

	must(t, home.Kill(t.Context()))
	c.Running(other, machine, home.Name)
	awaitCount(c, w, 5)
	must(t, home.Start(t.Context())) // both the supervisor and the daemon are new
	c.Healthy(other, machine)

	install(t, before, path)
	c.ReplaceDaemon(home, func(s *devcluster.Server) error { return s.Reload() })
	awaitCount(c, w, 5)
	c.Healthy(other, machine)
	awaitSingleGuest(c)

	finish := func() error {
		_, err := c.API(other).Cluster.FinishUpgrade(t.Context(), &argonv1.FinishUpgradeRequest{})
		return err
	}
	if err := finish(); connect.CodeOf(err) != connect.CodeFailedPrecondition {
		t.Fatalf("finishing the upgrade of a mixed cluster returned %v", err)
	}
	install(t, now, path)
	for _, s := range c.Servers() {
		c.ReplaceDaemon(s, (*devcluster.Server).Reload)
	}
	c.Eventually("the upgrade is finished", func() bool { return finish() == nil })
	c.Argon(home, "machine", "migrate", machine)
	awaitCount(c, w, 5)
	c.Healthy(other, machine)
}

// The commits from which upgrades must work.
const (
	// rollingUpgradeFrom can share a cluster with this version.
	rollingUpgradeFrom = "0a0f76ce"
	// providerFrom is the oldest version that the Terraform provider can manage.
	providerFrom = "f99cc63b"
	// carryOverFrom wrote the oldest catalogs and backups that this version reads.
	carryOverFrom = "7ab58a18"
)

// TestOldDataCarriesOver upgrades all daemons of an old cluster, and recovers that cluster's backup into a new one.
func TestOldDataCarriesOver(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	path := filepath.Join(t.TempDir(), "argon")
	install(t, binaryAt(t, carryOverFrom), path)
	c := newBackupCluster(t, devcluster.Options{Servers: 3, Netns: true, Binary: path})
	c.do("image import tiny", harness.TinyImage(t)) // The harness needs the current API.
	c.do("machine create --image tiny --memory 128MiB --publish 8080:80", machine)
	c.do("volume create data --size 8MiB")
	c.do("volume set data --label role=db")
	c.do("project create shop --cpus 3")
	c.do("secret set token --file", c.target.KeyFile)
	c.do("device-pool create gpu --pci 10de:2204 --grant shop")
	c.do("group create staff --oidc-group engineering")
	c.do("role grant editor --group staff --project shop")
	c.do("user create alice --no-password --group staff")
	c.do("user set alice --disabled") // A recovery disables all users.
	c.do("network create back --subnet 10.77.0.0/24 --isolated")
	c.do("firewall create ssh --network back --from label:role=web --port 22 --deny")
	c.do("notifier create chat --webhook http://127.0.0.1:1/token --delay 1h")
	c.do("backup policy create nightly --schedule @yearly --keep-daily 7")
	c.do("backup policy run nightly")
	export := func(c *backupCluster) (documents string) {
		for _, what := range []string{
			"device-pool", "group", "network back", "firewall", "notifier", "project shop", "user", "secret",
		} {
			documents += c.do("get " + what + " -o yaml")
		}
		return documents
	}
	before := export(c)
	check := func(c *backupCluster) {
		if after := export(c); after != before {
			t.Errorf("got\n%s\nwant\n%s", after, before)
		}
		c.contains(c.do("backup policy set nightly --keep-weekly 4"), "daily=7,weekly=4")
		c.contains(c.do("secret set token -o yaml --file", c.target.KeyFile), "version: 1")
		c.do("wait machine", machine)
		c.contains(c.do("get machine -o yaml", machine), "clusterPort: 8080")
		c.contains(c.do("volume set data --replicas 3 -o yaml"), "role: db")
		w := c.Watch(port, c.s)
		awaitCount(c.Cluster, w, 5)
		w.Stop()
		c.do("cluster check")
	}

	install(t, harness.Binary(t), path)
	for _, s := range c.Servers() {
		c.ReplaceDaemon(s, (*devcluster.Server).Reload)
	}
	check(c)
	c.do("upgrade finish")
	check(c)
	for _, s := range c.Servers() {
		must(t, s.Kill(t.Context()))
	}

	c = c.another(devcluster.Options{Servers: 3, Netns: true})
	c.do("backup recover")
	check(c)
}

// binaryAt builds argon from a commit.
func binaryAt(t *testing.T, commit string) string {
	t.Helper()
	root, dir := harness.Root(t), t.TempDir()
	archive := filepath.Join(dir, "tree.tar")
	git := exec.Command("git", "archive", "--output", archive, commit)
	git.Dir = root
	if out, err := git.CombinedOutput(); err != nil {
		t.Skipf("requires commit %s: %v: %s", commit, err, out)
	}
	tree, binary := filepath.Join(dir, "tree"), filepath.Join(dir, "argon-before")
	must(t, os.Mkdir(tree, 0o755))
	if out, err := exec.Command("tar", "-xf", archive, "-C", tree).CombinedOutput(); err != nil {
		t.Fatalf("unpack commit %s: %v: %s", commit, err, out)
	}
	build := harness.Build(binary, "-ldflags=-w -X main.version="+commit)
	build.Dir = tree
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build commit %s: %v: %s", commit, err, out)
	}
	return binary
}

// install atomically replaces an executable that may be running.
func install(t *testing.T, from, to string) {
	t.Helper()
	in, err := os.Open(from)
	must(t, err)
	defer in.Close()
	out, err := os.OpenFile(to+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o755)
	must(t, err)
	_, err = io.Copy(out, in)
	must(t, err)
	must(t, out.Close())
	must(t, os.Rename(to+".new", to))
}
