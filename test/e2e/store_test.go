package e2e_test

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephtest"
	"github.com/argon-cluster/argon/test/harness"
)

const osdBytes = 8 << 30

// createCephStore deploys a Ceph store with one disk on each of the given servers, and waits until it
// serves I/O.
func createCephStore(t *testing.T, c *harness.Cluster, name string, servers ...*devcluster.Server) {
	t.Helper()
	cephtest.Require(t)
	args := []string{"store", "create", name}
	for _, s := range servers {
		args = append(args, "--disk", s.Name+":"+cephtest.Device(t, osdBytes))
	}
	c.Argon(servers[0], args...)
}

// getStore returns a store's record, or nil if the request fails.
func getStore(t *testing.T, c *harness.Cluster, s *devcluster.Server, name string) *argonv1.Store {
	res, _ := client.Get[*argonv1.Store](t.Context(), c.API(s), name)
	return res
}
