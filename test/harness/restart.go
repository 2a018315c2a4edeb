package harness

import (
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

// ReplaceDaemon calls restart and waits until a new daemon is ready.
func (c *Cluster) ReplaceDaemon(s *devcluster.Server, restart func(*devcluster.Server) error) {
	c.T.Helper()
	before, err := s.PIDs(devcluster.Daemon)
	began := time.Now()
	if err == nil {
		err = restart(s)
	}
	if err != nil {
		c.T.Fatalf("replace the daemon of %s: %v", s.Name, err)
	}
	c.Eventually("a new daemon is ready on "+s.Name, func() bool {
		now, err := s.PIDs(devcluster.Daemon)
		if err != nil || len(now) != 1 || slices.Equal(now, before) {
			return false
		}
		res, err := c.Status(s)
		return err == nil && res.GetState() == argonv1.ClusterState_CLUSTER_STATE_READY
	})
	c.T.Logf("%s: new daemon ready after %v", s.Name, time.Since(began).Round(time.Millisecond))
}
