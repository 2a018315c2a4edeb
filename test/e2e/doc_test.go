// Package e2e_test runs clusters of real servers, guests and network links through the faults that
// they must survive.
//
// There is one file per kind of fault, and each test covers one scenario. Long tests that mostly
// wait are parallel, so they run two at a time after the others. Tests that report timings are not
// parallel. Package tiers assigns each test to `make test`, CI or `make qualify`. Helpers that
// several files need belong in test/harness.
package e2e_test

import (
	"slices"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// Most tests use this machine. Its guest increments a counter and serves the value on a published
// port.
const (
	machine = "counter"
	port    = 8080
)

// startCounter creates the counter machine on a running cluster and returns the server that runs
// it.
func startCounter(t *testing.T, c *harness.Cluster, replicas string, more ...string) *devcluster.Server {
	t.Helper()
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, append([]string{
		"machine", "create", machine, "--image", "tiny", "--replicas", replicas,
		"--memory", "128MiB", "--publish", "8080:80", "--stop-timeout", "20s",
	}, more...)...)
	return c.ByName(c.Running(s, machine))
}

// awaitCount waits until the guest's count has advanced by n from its current value.
func awaitCount(c *harness.Cluster, w *harness.Watcher, n uint64) {
	c.T.Helper()
	from := w.Highest()
	c.Eventually("the guest's count advances", func() bool { return w.Highest() >= from+n })
	if err := w.Err(); err != nil {
		c.T.Fatal(err)
	}
}

// countGuests returns the number of guests on all servers, excluding the servers passed as
// arguments. Frozen guests count.
func countGuests(c *harness.Cluster, not ...*devcluster.Server) int {
	c.T.Helper()
	n := 0
	for _, s := range c.Servers() {
		if slices.Contains(not, s) {
			continue
		}
		pids, err := s.PIDs(devcluster.Guests)
		if err != nil {
			c.T.Fatal(err)
		}
		n += len(pids)
	}
	return n
}

// awaitSingleGuest waits until exactly one guest exists in the cluster, so a frozen guest that was
// taken over must have been killed.
func awaitSingleGuest(c *harness.Cluster) {
	c.T.Helper()
	c.Eventually("exactly one guest is running", func() bool { return countGuests(c) == 1 })
}

// must fails the test if err is not nil.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
