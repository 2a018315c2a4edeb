package rpc

import (
	"context"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops/watchops"
)

type watchHandler struct{ api *API }

func (a *API) watcher() (watchops.Watcher, error) {
	p, err := a.parts()
	return watchops.Watcher{Parts: p, Status: a.clusterStatus, Streams: &a.watchers}, err
}

func (h watchHandler) WatchCluster(ctx context.Context, req *argonv1.WatchClusterRequest, stream *connect.ServerStream[argonv1.WatchClusterResponse]) error {
	return serverStream(ctx, req, stream, h.api.watcher, watchops.Watcher.WatchCluster)
}
