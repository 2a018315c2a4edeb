package clusters

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/clustershutdown"
)

// ShutDownCluster records a request to stop all workloads. Repeating the request continues the
// shutdown in progress.
func (s Service) ShutDownCluster(ctx context.Context, _ *argonv1.ShutDownClusterRequest) (*argonv1.ShutDownClusterResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	var repeated bool
	c, err := s.Env.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		repeated = record.ShuttingDown(c)
		c.Shutdown = clustershutdown.Begin(c.GetShutdown(), catalog.NewID(), s.Env.Now())
	})
	if err != nil {
		return nil, resource.QuorumError(ctx, err)
	}
	if !repeated {
		s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "cluster", c.GetId(), c.GetName(),
			"cluster-shutdown-started", "stopping all workloads by priority")
	}
	st = st.Clone()
	st.Cluster = c
	return &argonv1.ShutDownClusterResponse{Shutdown: clustershutdown.Progress(st)}, nil
}

// CancelClusterShutdown lets the workloads that a shutdown has stopped start again.
func (s Service) CancelClusterShutdown(
	ctx context.Context, _ *argonv1.CancelClusterShutdownRequest,
) (*argonv1.CancelClusterShutdownResponse, error) {
	res := &argonv1.CancelClusterShutdownResponse{}
	c, err := s.Env.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if res.Canceled = record.ShuttingDown(c); res.Canceled {
			c.Shutdown.Phase = record.ShutdownStarting
		}
	})
	if err != nil {
		return nil, resource.QuorumError(ctx, err)
	}
	if res.GetCanceled() {
		s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "cluster", c.GetId(), c.GetName(),
			"cluster-shutdown-canceled", "shutdown canceled; starting workloads by priority")
	}
	return res, nil
}
