package routes

import (
	"cmp"
	"context"
	"slices"
	"time"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/resource"
)

const (
	defaultLogLines, maxLogLines = 100, 1000
	logTimeout                   = 10 * time.Second
)

// Service implements the operations on access logs.
type Service struct {
	Env *resource.Env
}

// ReadRouteLog merges the entries of all servers.
func (s Service) ReadRouteLog(ctx context.Context, req *argonv1.ReadRouteLogRequest) (*argonv1.ReadRouteLogResponse, error) {
	st := s.Env.CachedState(ctx) // The log matters most when the cluster is unhealthy.
	r := catalog.Named(&st.Routes, req.GetName())
	switch {
	case r == nil:
		return nil, resource.NotFound(catalog.KindRoute, req.GetName())
	case req.GetLines() > maxLogLines:
		return nil, resource.Invalidf("invalid number of lines %d (want at most %d)", req.GetLines(), maxLogLines)
	}
	type request = peerv1.ReadAccessLogRequest
	ask := &request{RouteId: r.GetMeta().GetId(), Lines: cmp.Or(req.GetLines(), defaultLogLines)}
	answers := resource.AskServers(ctx, s.Env, logTimeout,
		func(ctx context.Context, _ *request) (*peerv1.ReadAccessLogResponse, error) {
			return s.ReadAccessLog(ctx, ask)
		},
		func(there peer.Server, ctx context.Context, _ *request) (*peerv1.ReadAccessLogResponse, error) {
			return there.ReadAccessLog(ctx, ask)
		})
	res := &argonv1.ReadRouteLogResponse{}
	for _, server := range resource.SortByName(st.Servers.Values()) {
		answer, name := answers[server.GetMeta().GetId()], server.GetMeta().GetName()
		switch {
		case !record.ServesRoutes(server): // A confined server could forge entries.
		case answer == nil:
			res.UnreachableServers = append(res.UnreachableServers, name)
		default:
			for _, entry := range answer.GetRequests() {
				entry.Server = name
				res.Requests = append(res.Requests, entry)
			}
		}
	}
	slices.SortStableFunc(res.Requests, func(a, b *argonv1.RouteRequest) int { return a.GetTime().AsTime().Compare(b.GetTime().AsTime()) })
	res.Requests = res.Requests[max(0, len(res.Requests)-int(ask.GetLines())):]
	return res, nil
}

// ReadAccessLog returns this server's entries.
func (s Service) ReadAccessLog(ctx context.Context, req *peerv1.ReadAccessLogRequest) (*peerv1.ReadAccessLogResponse, error) {
	entries, err := s.Env.AccessLog(ctx, req.GetRouteId(), int(min(max(req.GetLines(), 1), maxLogLines)))
	return &peerv1.ReadAccessLogResponse{Requests: entries}, err
}
