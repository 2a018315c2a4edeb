// Package metricsops implements the operations on resource usage and its history. Package history
// stores the samples.
package metricsops

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/history"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// Metrics implements the operations of the MetricsService.
type Metrics struct{ *ops.Parts }

// GetWorkloadMetrics returns the history of a machine, an instance or an app.
func (p Metrics) GetWorkloadMetrics(ctx context.Context, req *argonv1.GetWorkloadMetricsRequest) (*argonv1.GetWorkloadMetricsResponse, error) {
	st, err := p.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	id := cmp.Or(catalog.Named(&st.Machines, req.GetName()).GetMeta().GetId(), catalog.Named(&st.Apps, req.GetName()).GetMeta().GetId())
	if id == "" {
		return nil, ops.NotFound("machine", req.GetName())
	}
	samples, step, err := p.query(ctx, id, req.GetRange())
	if err != nil {
		return nil, err
	}
	return &argonv1.GetWorkloadMetricsResponse{Samples: samples, Step: step}, nil
}

// GetServerMetrics returns the history of a server.
func (p Metrics) GetServerMetrics(ctx context.Context, req *argonv1.GetServerMetricsRequest) (*argonv1.GetServerMetricsResponse, error) {
	st, err := p.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	s, ok := ops.ByName(&st.Servers, req.GetName())
	if !ok {
		return nil, ops.NotFound("server", req.GetName())
	}
	samples, step, err := p.query(ctx, s.GetMeta().GetId(), req.GetRange())
	if err != nil {
		return nil, err
	}
	return &argonv1.GetServerMetricsResponse{Samples: samples, Step: step}, nil
}

func (p Metrics) query(ctx context.Context, id string, requested *durationpb.Duration) (samples []*argonv1.Sample, step *durationpb.Duration, err error) {
	span := cmp.Or(requested.AsDuration(), history.FineRange)
	if span < 0 || span > history.CoarseRange {
		return nil, nil, ops.Invalidf("invalid range %v (want a positive duration of at most 24h)", span)
	}
	if samples, err = p.History.Query(ctx, id, span); err != nil {
		return nil, nil, ops.Errorf(ops.ReasonUnavailable, "%w", err)
	}
	return samples, durationpb.New(history.MaxSpacing(span)), nil
}

// PushSamples stores the current sample of the calling server and of each of its workloads. It
// rejects all other series, but still stores the permitted ones, because a push can race with a
// migration.
func (p Metrics) PushSamples(ctx context.Context, req *argonv1.PushSamplesRequest) (*argonv1.PushSamplesResponse, error) {
	st, serverID, rejected := p.View.State(), ops.CallerFrom(ctx).ID, 0
	for _, s := range req.GetSeries() {
		switch {
		case len(s.GetSamples()) != 1:
			return nil, ops.Invalidf("series %.40q has %d samples (want 1)", s.GetId(), len(s.GetSamples()))
		case s.GetId() == serverID || catalog.AssignedTo(st.Machines.Get(s.GetId()), serverID):
			p.History.Store.Add(p.Now(), s.GetId(), s.GetSamples()[0])
		default:
			rejected++
		}
	}
	if rejected > 0 {
		return nil, ops.Errorf(ops.ReasonNotAllowed, "rejected %d series: server %s may report only itself and its workloads", rejected, ops.ServerName(st, serverID))
	}
	return &argonv1.PushSamplesResponse{}, nil
}

// FetchSamples returns the samples that this server stores.
func (p Metrics) FetchSamples(_ context.Context, req *argonv1.FetchSamplesRequest) (*argonv1.FetchSamplesResponse, error) {
	return p.History.Store.Fetch(p.Now(), req), nil
}
