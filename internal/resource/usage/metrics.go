// Package usage implements the operations on resource usage and its history. Package history
// stores the samples.
package usage

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/types/known/durationpb"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/history"
	"github.com/argon-cluster/argon/internal/resource"
)

// Service implements the operations of the MetricsService.
type Service struct{ *resource.Env }

// GetWorkloadMetrics returns the history of a machine, an instance or an app.
func (p Service) GetWorkloadMetrics(
	ctx context.Context, req *argonv1.GetWorkloadMetricsRequest,
) (*argonv1.GetWorkloadMetricsResponse, error) {
	st, err := p.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	id := cmp.Or(catalog.Named(&st.Machines, req.GetName()).GetMeta().GetId(), catalog.Named(&st.Apps, req.GetName()).GetMeta().GetId())
	if id == "" {
		return nil, resource.NotFound("machine", req.GetName())
	}
	samples, step, err := p.query(ctx, id, req.GetRange())
	if err != nil {
		return nil, err
	}
	return &argonv1.GetWorkloadMetricsResponse{Samples: samples, Step: step}, nil
}

// GetServerMetrics returns the history of a server.
func (p Service) GetServerMetrics(ctx context.Context, req *argonv1.GetServerMetricsRequest) (*argonv1.GetServerMetricsResponse, error) {
	st, err := p.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	s, ok := resource.ByName(&st.Servers, req.GetName())
	if !ok {
		return nil, resource.NotFound("server", req.GetName())
	}
	samples, step, err := p.query(ctx, s.GetMeta().GetId(), req.GetRange())
	if err != nil {
		return nil, err
	}
	return &argonv1.GetServerMetricsResponse{Samples: samples, Step: step}, nil
}

func (p Service) query(
	ctx context.Context, id string, requested *durationpb.Duration,
) (samples []*argonv1.Sample, step *durationpb.Duration, err error) {
	span := cmp.Or(requested.AsDuration(), history.FineRange)
	if span < 0 || span > history.CoarseRange {
		return nil, nil, resource.Invalidf("invalid range %v (want a positive duration of at most 24h)", span)
	}
	if samples, err = p.History.Query(ctx, id, span); err != nil {
		return nil, nil, resource.Errorf(resource.ReasonUnavailable, "%w", err)
	}
	return samples, durationpb.New(history.MaxSpacing(span)), nil
}

// PushSamples stores the current sample of the calling server and of each of its workloads. It
// rejects all other series, but still stores the permitted ones, because a push can race with a
// migration.
func (p Service) PushSamples(ctx context.Context, req *peerv1.PushSamplesRequest) (*peerv1.PushSamplesResponse, error) {
	st, serverID, rejected := p.View.State(), resource.CallerFrom(ctx).ID, 0
	for _, s := range req.GetSeries() {
		switch {
		case len(s.GetSamples()) != 1:
			return nil, resource.Invalidf("series %.40q has %d samples (want 1)", s.GetId(), len(s.GetSamples()))
		case s.GetId() == serverID || catalog.AssignedTo(st.Machines.Get(s.GetId()), serverID):
			p.History.Store.Add(p.Now(), s.GetId(), s.GetSamples()[0])
		default:
			rejected++
		}
	}
	if rejected > 0 {
		return nil, resource.Errorf(resource.ReasonNotAllowed,
			"rejected %d series: server %s may report only itself and its workloads",
			rejected, resource.ServerName(st, serverID))
	}
	return &peerv1.PushSamplesResponse{}, nil
}

// FetchSamples returns the samples that this server stores.
func (p Service) FetchSamples(_ context.Context, req *peerv1.FetchSamplesRequest) (*peerv1.FetchSamplesResponse, error) {
	return p.History.Store.Fetch(p.Now(), req), nil
}
