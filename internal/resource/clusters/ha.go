package clusters

import (
	"context"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
)

// PauseHa suspends fencing and failover. It returns once the request is recorded.
func (s Service) PauseHa(ctx context.Context, _ *argonv1.PauseHaRequest) (*argonv1.PauseHaResponse, error) {
	status, err := s.setHaPaused(ctx, true)
	if err != nil {
		return nil, err
	}
	return &argonv1.PauseHaResponse{Status: status}, nil
}

// ResumeHa restores fencing and failover. It returns once the request is recorded.
func (s Service) ResumeHa(ctx context.Context, _ *argonv1.ResumeHaRequest) (*argonv1.ResumeHaResponse, error) {
	status, err := s.setHaPaused(ctx, false)
	if err != nil {
		return nil, err
	}
	return &argonv1.ResumeHaResponse{Status: status}, nil
}

// GetHa reports whether high availability is paused, and which servers have yet to apply that.
func (s Service) GetHa(ctx context.Context, _ *argonv1.GetHaRequest) (*argonv1.GetHaResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	return &argonv1.GetHaResponse{Status: apiview.HaStatus(st)}, nil
}

// setHaPaused records the setting and, if it has changed, an event.
func (s Service) setHaPaused(ctx context.Context, paused bool) (*argonv1.HaStatus, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	if (st.Cluster.GetHaPaused() != nil) == paused {
		return apiview.HaStatus(st), nil
	}
	c, err := s.Env.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if c.HaPaused = nil; paused {
			c.HaPaused = timestamppb.New(s.Env.Now())
		}
	})
	if err != nil {
		return nil, resource.QuorumError(ctx, err)
	}
	by := s.Env.CallerName(ctx)
	if paused {
		s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_WARNING, "cluster", c.GetId(), c.GetName(), "ha-paused",
			"fencing and failover suspended by "+by)
	} else {
		s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "cluster", c.GetId(), c.GetName(), "ha-resumed",
			"fencing and failover restored by "+by)
	}
	if st, err = s.Env.CurrentState(ctx); err != nil {
		return nil, err
	}
	return apiview.HaStatus(st), nil
}
