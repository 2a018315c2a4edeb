package networks

import (
	"context"
	"net/netip"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks/trace"
)

// TraceNetwork traces a packet using this server's current view of the catalog.
func (s Service) TraceNetwork(ctx context.Context, req *argonv1.TraceNetworkRequest) (*argonv1.TraceNetworkResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	st = withoutOtherProjects(st)
	from := trace.Workload(st, req.GetFrom())
	if from == nil {
		return nil, resource.NotFound("machine", req.GetFrom())
	}
	to, ok := trace.FindFrom(st, from, req.GetTo())
	if !ok {
		return nil, resource.NotFound("machine", req.GetTo())
	}
	if req.GetPort() > 65535 || req.GetUdp() && req.GetPort() == 0 {
		return nil, resource.Invalidf("invalid port %d (want 1 to 65535)", req.GetPort())
	}
	on := resource.ServerName(st, from.GetAssignment().GetServerId())
	way := trace.Of(st, trace.Query{
		From: from, To: to, Port: uint16(req.GetPort()), UDP: req.GetUdp(),
		Route: func(to netip.Addr) trace.Route { return s.route(ctx, on, to) },
	})
	res := &argonv1.TraceNetworkResponse{Hops: way.Hops, DropReason: way.Stopped}
	if way.Remedy != nil {
		res.Hints = append(res.Hints, record.Hint(way.Stopped, way.Remedy))
	}
	return res, nil
}

// routeTimeout bounds a route lookup on another server.
const routeTimeout = 2 * time.Second

// route looks up a route on a server. The lookup has a timeout, because an unresponsive server may
// be the very fault being traced.
func (s Service) route(ctx context.Context, server string, to netip.Addr) trace.Route {
	ctx, cancel := s.Env.View.WithTimeout(ctx, routeTimeout)
	defer cancel()
	res, err := s.FindRoute(resource.WithForwarded(ctx, false), &argonv1.FindRouteRequest{Server: server, Address: to.String()})
	if err != nil {
		s.Env.Log.Debug("route lookup failed", "server", server, "to", to, "err", err)
		return trace.Route{Unknown: true}
	}
	source, _ := netip.ParseAddr(res.GetSource())
	return trace.Route{Source: source, Device: res.GetDevice()}
}

// FindRoute looks up a route in the kernel of this or another server.
func (s Service) FindRoute(ctx context.Context, req *argonv1.FindRouteRequest) (*argonv1.FindRouteResponse, error) {
	to, err := netip.ParseAddr(req.GetAddress())
	if err != nil {
		return nil, resource.Invalidf("invalid IP address %.50q", req.GetAddress())
	}
	there, err := s.Env.RemoteServer(ctx, req.GetServer())
	if err != nil {
		return nil, err
	}
	if there != nil {
		servers, err := s.Env.Peers.Servers(there.GetMeta().GetId())
		if err != nil {
			return nil, err
		}
		return servers.FindRoute(ctx, req)
	}
	source, device, err := s.Env.Route(to)
	if err != nil {
		return nil, resource.Errorf(resource.ReasonUnavailable, "%w", err)
	}
	res := &argonv1.FindRouteResponse{Device: device}
	if source.IsValid() {
		res.Source = source.String()
	}
	return res, nil
}
