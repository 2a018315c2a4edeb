package rpc

import (
	"context"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/watch"
)

type watchHandler struct{ api *API }

func (a *API) watcher() (watch.Watcher, error) {
	env, err := a.env()
	return watch.Watcher{Env: env, Status: a.clusterStatus, Streams: &a.watchers}, err
}

func (h watchHandler) WatchCluster(ctx context.Context, req *argonv1.WatchClusterRequest, stream *connect.ServerStream[argonv1.WatchClusterResponse]) error {
	return serverStream(ctx, req, stream, h.api.watcher, watch.Watcher.WatchCluster)
}
