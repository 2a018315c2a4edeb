package rpc

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/invariant"
)

func (a *API) invariants() (invariant.Service, error) {
	env, err := a.env()
	return invariant.Service{Env: env}, err
}

func (h clusterHandler) CheckCluster(
	ctx context.Context, req *argonv1.CheckClusterRequest,
) (*argonv1.CheckClusterResponse, error) {
	return unary(ctx, req, h.api.invariants, invariant.Service.CheckCluster)
}

func (h serverHandler) GetHostResources(
	ctx context.Context, req *argonv1.GetHostResourcesRequest,
) (*argonv1.GetHostResourcesResponse, error) {
	return unary(ctx, req, h.api.invariants, invariant.Service.GetHostResources)
}
