package e2e_test

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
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

// runPlaywright runs web/tests/SPEC.spec.ts against the cluster's console IP.
func runPlaywright(c *harness.Cluster, spec string, env ...string) {
	t := c.T
	t.Helper()
	web := filepath.Join(harness.Root(t), "web")
	playwright := filepath.Join(web, "node_modules", ".bin", "playwright")
	if _, err := os.Stat(playwright); err != nil {
		t.Skipf("Playwright is not installed (run make web-deps): %v", err)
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
