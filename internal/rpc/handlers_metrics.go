package rpc

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops/metricsops"
)

// metricsHandler implements argonv1connect.MetricsServiceHandler.
type metricsHandler struct{ api *API }

func (a *API) usage() (metricsops.Metrics, error) {
	p, err := a.parts()
	return metricsops.Metrics{Parts: p}, err
}

func (h metricsHandler) GetWorkloadMetrics(ctx context.Context, req *argonv1.GetWorkloadMetricsRequest) (*argonv1.GetWorkloadMetricsResponse, error) {
	return unary(ctx, req, h.api.usage, metricsops.Metrics.GetWorkloadMetrics)
}

func (h metricsHandler) GetServerMetrics(ctx context.Context, req *argonv1.GetServerMetricsRequest) (*argonv1.GetServerMetricsResponse, error) {
	return unary(ctx, req, h.api.usage, metricsops.Metrics.GetServerMetrics)
}

func (h metricsHandler) ListUsage(ctx context.Context, req *argonv1.ListUsageRequest) (*argonv1.ListUsageResponse, error) {
	return unary(ctx, req, h.api.usage, metricsops.Metrics.ListUsage)
}

func (h metricsHandler) PushSamples(ctx context.Context, req *argonv1.PushSamplesRequest) (*argonv1.PushSamplesResponse, error) {
	return unary(ctx, req, h.api.usage, metricsops.Metrics.PushSamples)
}

func (h metricsHandler) FetchSamples(ctx context.Context, req *argonv1.FetchSamplesRequest) (*argonv1.FetchSamplesResponse, error) {
	return unary(ctx, req, h.api.usage, metricsops.Metrics.FetchSamples)
}
