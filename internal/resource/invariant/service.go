package invariant

import (
	"context"
	"slices"
	"time"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/resource"
)

// DefaultGrace is how long a violation must persist to be reported, unless the request says otherwise.
const DefaultGrace = 30 * time.Second

const (
	maxGrace        = 10 * time.Minute
	recheckInterval = time.Second
	maxFindings     = 1000
	// hostTimeout limits the wait for one server.
	hostTimeout = 2 * time.Second
)

// Service implements the operations that check a cluster.
type Service struct{ Env *resource.Env }

// CheckCluster checks the cluster repeatedly, until the violations of the first check are resolved or
// the grace period ends. It omits violations that were absent from any check.
func (s Service) CheckCluster(
	ctx context.Context, req *argonv1.CheckClusterRequest,
) (*argonv1.CheckClusterResponse, error) {
	grace := DefaultGrace
	if req.GetGrace() != nil {
		grace = req.GetGrace().AsDuration()
	}
	if grace < 0 || grace > maxGrace {
		return nil, resource.Invalidf("invalid grace period %v (want 0s to %v)", grace, maxGrace)
	}
	findings, err := persistent(ctx, grace, s.check)
	if err != nil {
		return nil, err
	}
	return &argonv1.CheckClusterResponse{Findings: findings[:min(len(findings), maxFindings)]}, nil
}

// persistent returns the findings of the last call to check, without the transient violations.
func persistent(
	ctx context.Context, grace time.Duration, check func(context.Context) ([]*argonv1.Finding, error),
) ([]*argonv1.Finding, error) {
	deadline := time.Now().Add(grace)
	findings, err := check(ctx)
	for len(Violations(findings)) > 0 && time.Now().Before(deadline) {
		if err := backoff.Sleep(ctx, recheckInterval); err != nil {
			return nil, err
		}
		earlier := map[string]bool{}
		for _, f := range findings {
			earlier[Format(f)] = true
		}
		findings, err = check(ctx)
		findings = slices.DeleteFunc(findings, func(f *argonv1.Finding) bool {
			return f.GetLevel() == Violation && !earlier[Format(f)]
		})
	}
	return findings, err
}

func (s Service) check(ctx context.Context) ([]*argonv1.Finding, error) {
	hosts := s.hosts(ctx) // Read the catalog last, so that it has the owner of every new resource.
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	reservations, err := s.Env.Store.Reservations(ctx, st.Revision)
	if err != nil {
		return nil, resource.QuorumError(ctx, err)
	}
	return Check(Snapshot{State: st, Reservations: reservations, Hosts: hosts}), nil
}

// hosts returns the resources of the live servers that respond in time.
func (s Service) hosts(ctx context.Context) map[string][]*peerv1.HostResource {
	hosts := map[string][]*peerv1.HostResource{}
	responses := resource.AskServers(ctx, s.Env, hostTimeout, s.GetHostResources, peer.Server.GetHostResources)
	for id, res := range responses {
		hosts[id] = res.GetResources()
	}
	return hosts
}

// GetHostResources lists the resources that this server holds for workloads and volumes.
func (s Service) GetHostResources(
	ctx context.Context, _ *peerv1.GetHostResourcesRequest,
) (*peerv1.GetHostResourcesResponse, error) {
	resources, err := s.Env.HostResources(ctx)
	if err != nil {
		return nil, resource.Errorf(resource.ReasonUnavailable, "%w", err)
	}
	return &peerv1.GetHostResourcesResponse{Resources: resources}, nil
}
