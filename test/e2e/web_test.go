package e2e_test

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephtest"
	"github.com/argon-cluster/argon/test/harness"
)

// TestWebSecurity logs in with a browser and attacks the web console.
func TestWebSecurity(t *testing.T) {
	runPlaywright(harness.Up(t, devcluster.Options{Servers: 1}), "security")
}

// TestWebScenario manages machines, apps and users in a browser, and then kills the server that
// serves the page.
func TestWebScenario(t *testing.T) {
	runWithWorkloads(t, 3, "scenario")
}

// TestWebEdit checks that the console can reach every method and every field, and tests its forms.
func TestWebEdit(t *testing.T) { runWithWorkloads(t, 1, "edit") }

// TestWebActions runs the console's remaining actions once.
func TestWebActions(t *testing.T) { runWithWorkloads(t, 3, "actions") }

// runWithWorkloads is like runPlaywright, for tests that need a new cluster with networks, and files for images.
func runWithWorkloads(t *testing.T, servers int, spec string) {
	harness.NeedRoot(t)
	busybox, err := exec.LookPath("busybox")
	must(t, err)
	root := filepath.Join(t.TempDir(), "root.tar")
	run(t, "sh", "-ec", `cd "${1%/*}"; mkdir bin sbin; cp "$0" bin; ln -s busybox bin/sh; ln -s ../bin/busybox sbin/init
		tar cf "$1" bin sbin`, busybox, root)
	runPlaywright(harness.Up(t, devcluster.Options{Servers: servers, Netns: true}), spec, "ARGON_TEST_ROOT_ARCHIVE="+root,
		"ARGON_TEST_IMAGE="+harness.TinyImage(t), "ARGON_TEST_BUSYBOX="+busybox, "ARGON_TEST_TARGET="+t.TempDir(),
		"ARGON_TEST_CLIENT_ADDRESS="+clientAddress)
}

// TestWebScale lists 10,000 machines and uploads more than 4 GiB in a browser.
func TestWebScale(t *testing.T) {
	runPlaywright(harness.Up(t, devcluster.Options{Servers: 1}), "scale")
}

// TestWebBackups manages targets and policies, and backs up and restores a volume, in a browser.
func TestWebBackups(t *testing.T) {
	files, image, target := t.TempDir(), filepath.Join(t.TempDir(), "data.raw"), t.TempDir()
	must(t, os.Mkdir(filepath.Join(files, "etc"), 0o700))
	must(t, os.WriteFile(filepath.Join(files, "etc", "motd"), []byte("hello"), 0o600))
	// With a bandwidth limit, this file keeps a job running until the test cancels it.
	must(t, os.WriteFile(filepath.Join(files, "ballast"), bytes.Repeat([]byte{1}, 32<<20), 0o600))
	run(t, "mkfs.ext4", "-q", "-d", files, image, "64M")
	c := harness.Up(t, devcluster.Options{Servers: 1})
	c.Argon(c.S(1), "volume", "import", "data", image)
	runPlaywright(c, "backups", "ARGON_TEST_TARGET="+target)
}

// TestWebRecovery finishes an upgrade, adopts an orphaned volume and connects to Ceph, in a browser.
func TestWebRecovery(t *testing.T) {
	ceph := cephtest.StartCluster(t)
	path, catalog := filepath.Join(t.TempDir(), "argon"), filepath.Join(t.TempDir(), "catalog")
	install(t, binaryAt(t, rollingUpgradeFrom), path)
	c := harness.Up(t, devcluster.Options{Servers: 1, Binary: path})
	s := c.S(1)
	install(t, harness.Binary(t), path)
	c.ReplaceDaemon(s, (*devcluster.Server).Reload)
	c.Argon(s, "cluster", "backup", catalog)
	c.Argon(s, "volume", "create", "later", "--size", "16MiB", "--replicas", "1")
	c.Healthy(s, "later")
	must(t, s.Stop(t.Context()))
	c.Argon(s, "cluster", "restore", catalog, "--yes", "dev")
	must(t, s.Start(t.Context()))
	waitServerReady(c, s)
	runPlaywright(c, "recovery", "ARGON_TEST_CEPH="+protojson.Format(ceph.Connection), "ARGON_TEST_CEPH_KEY="+ceph.Key)
}

// TestWebStorage manages an encrypted disk, a data address, a Ceph store and a mounted share, in a browser.
func TestWebStorage(t *testing.T) {
	harness.NeedRoot(t)
	cephtest.Require(t)
	device, target := cephtest.Device(t, osdBytes), t.TempDir()
	c := harness.Up(t, devcluster.Options{Servers: 2, Netns: true, DataLink: true})
	harness.DebianHost{
		Programs: []string{"cryptsetup", "findfs", "wipefs", "blkid", "mkfs.xfs"}, Modules: []string{"dm-crypt", "xts", "ecb", "xfs"},
		Setup: "export DM_DISABLE_UDEV=1; mkdir -p /run/cryptsetup; truncate -s 1G /spare; losetup /dev/loop7 /spare",
	}.Join(c, "debian", "--roles", "store")
	runPlaywright(c, "storage", "ARGON_TEST_DEVICE="+device, "ARGON_TEST_TARGET="+target)
}

// runPlaywright runs web/tests/SPEC.spec.ts against the cluster's console IP.
func runPlaywright(c *harness.Cluster, spec string, env ...string) {
	t := c.T
	t.Helper()
	web := filepath.Join(harness.Root(t), "web")
	playwright := filepath.Join(web, "node_modules", ".bin", "playwright")
	if _, err := os.Stat(filepath.Join(web, "src", "gen")); err != nil {
		t.Skipf("the browser tests are not set up (run make web-deps): %v", err)
	}
	cmd := exec.CommandContext(t.Context(), playwright, "test", "--max-failures=1", spec+".spec.ts")
	cmd.Dir = web
	cmd.Env = append(append(os.Environ(), env...),
		"ARGON_TEST_URL=https://"+c.SetConsoleIP().String(),
		"ARGON_TEST_BINARY="+harness.Binary(t),
		"ARGON_TEST_CLUSTER_DIR="+c.Dir(),
		"ARGON_TEST_SERVER_DIR="+c.S(1).Dir,
		"ARGON_TEST_OUTPUT="+filepath.Join(web, "test-results", spec))
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	if err := c.AtClients(cmd.Run); err != nil {
		t.Fatalf("run %s.spec.ts: %v", spec, err)
	}
}
