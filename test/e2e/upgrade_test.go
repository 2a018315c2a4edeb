package e2e_test

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// Daemons built from this commit and from the previous commit run in one cluster. While the test
// upgrades and downgrades the daemons, a machine keeps writing and fails over between servers with
// different versions.
func TestMixedVersionCluster(t *testing.T) {
	t.Parallel()
	before, now := previousBinary(t), harness.Binary(t)
	path := filepath.Join(t.TempDir(), "argon")
	install(t, before, path)
	c := harness.Up(t, devcluster.Options{Servers: 3, Binary: path})
	home := startCounter(t, c, "2")
	other := c.Other(home.Name)
	w := c.Watch(port, c.Servers()...)
	awaitCount(c, w, 5)

	install(t, now, path) // the supervisors keep running the old version
	replaceDaemon(c, other, func(s *devcluster.Server) error { return s.Reload() })
	awaitCount(c, w, 5)
	c.Healthy(other, machine)

	must(t, home.Kill(t.Context()))
	c.Running(other, machine, home.Name)
	awaitCount(c, w, 5)
	must(t, home.Start(t.Context())) // both the supervisor and the daemon are new
	c.Healthy(other, machine)

	install(t, before, path)
	replaceDaemon(c, home, func(s *devcluster.Server) error { return s.Reload() })
	awaitCount(c, w, 5)
	c.Healthy(other, machine)
	awaitSingleGuest(c)
}

// previousBinary builds argon from the previous commit.
func previousBinary(t *testing.T) string {
	t.Helper()
	root, dir := harness.Root(t), t.TempDir()
	archive := filepath.Join(dir, "tree.tar")
	git := exec.Command("git", "archive", "--output", archive, "HEAD~1")
	git.Dir = root
	if out, err := git.CombinedOutput(); err != nil {
		t.Skipf("requires the previous commit: %v: %s", err, out)
	}
	tree, binary := filepath.Join(dir, "tree"), filepath.Join(dir, "argon-before")
	must(t, os.Mkdir(tree, 0o755))
	if out, err := exec.Command("tar", "-xf", archive, "-C", tree).CombinedOutput(); err != nil {
		t.Fatalf("unpack previous commit: %v: %s", err, out)
	}
	build := harness.Build(binary)
	build.Dir = tree
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build previous commit: %v: %s", err, out)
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
