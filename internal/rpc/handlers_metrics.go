package rpc

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/usage"
)

// metricsHandler implements argonv1connect.MetricsServiceHandler.
type metricsHandler struct{ api *API }

func (a *API) usage() (usage.Service, error) {
	env, err := a.env()
	return usage.Service{Env: env}, err
}

func (h metricsHandler) GetWorkloadMetrics(ctx context.Context, req *argonv1.GetWorkloadMetricsRequest) (*argonv1.GetWorkloadMetricsResponse, error) {
	return unary(ctx, req, h.api.usage, usage.Service.GetWorkloadMetrics)
}

func (h metricsHandler) GetServerMetrics(ctx context.Context, req *argonv1.GetServerMetricsRequest) (*argonv1.GetServerMetricsResponse, error) {
	return unary(ctx, req, h.api.usage, usage.Service.GetServerMetrics)
}

func (h metricsHandler) ListUsage(ctx context.Context, req *argonv1.ListUsageRequest) (*argonv1.ListUsageResponse, error) {
	return unary(ctx, req, h.api.usage, usage.Service.ListUsage)
}

func (h metricsHandler) PushSamples(ctx context.Context, req *argonv1.PushSamplesRequest) (*argonv1.PushSamplesResponse, error) {
	return unary(ctx, req, h.api.usage, usage.Service.PushSamples)
}

func (h metricsHandler) FetchSamples(ctx context.Context, req *argonv1.FetchSamplesRequest) (*argonv1.FetchSamplesResponse, error) {
	return unary(ctx, req, h.api.usage, usage.Service.FetchSamples)
}
