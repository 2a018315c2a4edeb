package e2e_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestCatalogSurvivesFullDisk completely fills the file system of a server's data directory. The
// catalog must keep working on its reserved space: new records are rejected, existing ones can be
// removed, and the daemon can restart. Normal operation resumes once space is freed.
func TestCatalogSurvivesFullDisk(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 1, Disk: 640 << 20})
	s := c.S(1)
	for _, name := range []string{"a", "b"} {
		c.Argon(s, "volume", "create", name, "--size", "1MiB", "--replicas", "1")
		c.Healthy(s, name)
	}
	daemon, err := s.PIDs(devcluster.Daemon)
	must(t, err)

	filler := filepath.Join(s.Dir, "of-somebody-else")
	fillCompletely(t, filler)
	c.Eventually("status warns", func() bool { return statusWarns(c, s, "is full: the catalog is using its reserved space") })
	c.Eventually("new records are rejected", func() bool {
		_, err := s.Exec(t.Context(), "token", "create")
		return err != nil && strings.Contains(err.Error(), "the catalog is full")
	})
	churnCatalog(c, s)
	c.Argon(s, "volume", "rm", "a")
	c.Eventually("a volume is removed", func() bool { _, err := c.Volume(s, "a"); return err != nil })
	if now, err := s.PIDs(devcluster.Daemon); err != nil || !slices.Equal(now, daemon) {
		t.Errorf("daemon PID changed from %v to %v (error %v)", daemon, now, err)
	}
	if out := c.Argon(s, "events"); !strings.Contains(out, "directory-full") || !strings.Contains(out, "catalog-full") {
		t.Errorf("events:\n%s", out)
	}

	must(t, s.Kill(t.Context(), devcluster.Daemon))
	c.Eventually("a new daemon is ready", func() bool {
		now, err := s.PIDs(devcluster.Daemon)
		res, statusErr := c.Status(s)
		return err == nil && len(now) == 1 && now[0] != daemon[0] && statusErr == nil && res.GetState() == argonv1.ClusterState_CLUSTER_STATE_READY
	})
	c.Argon(s, "volume", "rm", "b")

	must(t, os.Remove(filler))
	c.Eventually("the status warning clears", func() bool { return !statusWarns(c, s, "is full") })
	c.Eventually("new records are accepted", func() bool {
		_, err := s.Exec(t.Context(), "volume", "create", "new", "--size", "1MiB", "--replicas", "1")
		return err == nil
	})
}

// fillCompletely creates a file that takes all free space, including the blocks reserved for root.
func fillCompletely(t *testing.T, path string) {
	t.Helper()
	f, err := os.Create(path)
	must(t, err)
	defer f.Close()
	at, step := int64(0), int64(64<<20)
	for step >= 512 {
		switch err := unix.Fallocate(int(f.Fd()), 0, at, step); {
		case err == nil:
			at += step
		case errors.Is(err, unix.ENOSPC):
			step /= 2
		default:
			t.Fatal(err)
		}
	}
}

func statusWarns(c *harness.Cluster, s *devcluster.Server, what string) bool {
	c.T.Helper()
	res, err := c.Status(s)
	must(c.T, err)
	return slices.ContainsFunc(res.GetWarnings(), func(w string) bool { return strings.Contains(w, what) })
}

// churnCatalog writes more to the catalog than fits in the blocks initially allocated to its files.
func churnCatalog(c *harness.Cluster, s *devcluster.Server) {
	c.T.Helper()
	api := c.API(s)
	for i := range 400 {
		_, err := api.Cluster.SetCluster(c.T.Context(), &argonv1.SetClusterRequest{Settings: &argonv1.Settings{CpuOvercommit: uint32(4 + i%2)}})
		must(c.T, err)
	}
}
