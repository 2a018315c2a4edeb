package e2e_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
	"github.com/argon-cluster/argon/test/soak"
)

// A disk that holds a volume's only replica is moved from a dead server to another server. The
// volume gains a replica, the only voter is stopped gracefully, and the cluster shrinks to one
// server. The data must survive every step.
func TestDiskMovesAndClusterShrinks(t *testing.T) {
	t.Parallel()
	device := harness.NewDevice(t, 1<<30)
	c := harness.Up(t, devcluster.Options{Servers: 2})
	s1, s2 := c.S(1), c.S(2)
	c.Argon(s1, "disk", "add", "s2", device.Path, "--class", "data", "--yes")
	c.Argon(s1, "volume", "create", "data", "--size", "16MiB", "--replicas", "1", "--class", "data")
	l := soak.NewLedger(1, 0, 8<<20/soak.CellSize, 1)
	writeSome(t, c, s1, l)
	if said := c.ArgonFails(s1, "server", "drain", "s2", "--yes"); !strings.Contains(said, "volume data has no in-sync replica") {
		t.Errorf("drain of the server with the only replica: %s", said)
	}

	must(t, s2.Kill(t.Context()))
	harness.Unmount(t, filepath.Join(s2.Dir, "disks", "d1"))
	c.Eventually("s2 is lost", func() bool { return strings.Contains(c.Argon(s1, "server", "ls"), "lost") })
	c.Argon(s1, "disk", "add", "s1", device.Path, "--yes")
	verifyData(t, c, s1, l)

	must(t, s2.Start(t.Context()))
	c.Alive(s1, s2)
	c.Argon(s1, "volume", "set", "data", "--replicas", "2", "--class=")
	c.Eventually("both servers have a replica", func() bool { return replicaDisks(c, s1, "data") == "s1/d1 s2/main" })

	must(t, s1.Stop(t.Context()))
	verifyData(t, c, s2, l)
	must(t, s1.Start(t.Context()))
	c.Alive(s2, s1)

	c.Argon(s2, "volume", "set", "data", "--replicas", "1")
	c.Eventually("the surplus replica is deleted", func() bool { return len(strings.Fields(replicaDisks(c, s2, "data"))) == 1 })
	c.Argon(s2, "server", "drain", "s1", "--evacuate", "--yes", "--timeout", "2m")
	c.Argon(s2, "server", "rm", "s1")
	verifyData(t, c, s2, l)
}
