package harness

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/invariant"
)

const (
	// checkTimeout limits the wait for a server that can check the cluster.
	checkTimeout = 4 * time.Second
	// maxCheckers limits the servers that are asked, because each of them reads the whole catalog.
	maxCheckers = 8
	// emulatedCheckTimeout is added for each emulated server.
	emulatedCheckTimeout = time.Minute
	// checkGrace is how long a violation must persist to fail a test. It exceeds the default stop
	// timeout of a machine.
	checkGrace = 2 * time.Minute
)

// check runs the checks that follow every successful test. It skips the invariants if the test has
// left the cluster without quorum.
func (c *Cluster) check() {
	c.checkLogs()
	if c.T.Failed() {
		return
	}
	violations, err := c.violations(0)
	if err != nil {
		c.T.Logf("invariants not checked: %v", err)
	}
	if len(violations) == 0 {
		return
	}
	if violations, err = c.violations(checkGrace); err != nil {
		c.T.Errorf("check whether violations persist: %v", err)
	}
	for _, f := range violations {
		c.T.Errorf("cluster check: %s", invariant.Format(f))
	}
}

// violations asks several servers at once, because some may be paused or partitioned, and returns the
// first answer.
func (c *Cluster) violations(grace time.Duration) ([]*argonv1.Finding, error) {
	timeout := checkTimeout + time.Duration(len(c.hosts))*emulatedCheckTimeout
	ctx, cancel := context.WithTimeout(context.Background(), grace+timeout)
	defer cancel()
	answers := make(chan []*argonv1.Finding, len(c.Servers()))
	var calls errgroup.Group
	for _, s := range c.Servers()[:min(len(c.Servers()), maxCheckers)] {
		calls.Go(func() error {
			api, err := s.Client()
			if err != nil {
				return err
			}
			defer api.Close()
			req := &argonv1.CheckClusterRequest{Grace: durationpb.New(grace)}
			res, err := api.Cluster.CheckCluster(ctx, req)
			if err == nil {
				answers <- res.GetFindings()
				cancel()
			}
			return err
		})
	}
	if err := calls.Wait(); len(answers) == 0 {
		return nil, err
	}
	return invariant.Violations(<-answers), nil
}
