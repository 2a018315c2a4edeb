package rpc

import (
	"context"
	"net/netip"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/trace"
)

// TraceNetwork answers from the records that this server has now.
func (s networkService) TraceNetwork(ctx context.Context, req *connect.Request[argonv1.TraceNetworkRequest]) (*connect.Response[argonv1.TraceNetworkResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	from, ok := byName(&st.Machines, req.Msg.GetFrom())
	if !ok {
		return nil, notFound("machine", req.Msg.GetFrom())
	}
	to, ok := trace.Find(st, req.Msg.GetTo())
	if !ok {
		return nil, notFound("machine", req.Msg.GetTo())
	}
	if req.Msg.GetPort() > 65535 || req.Msg.GetUdp() && req.Msg.GetPort() == 0 {
		return nil, invalid("port %d: give one of 1 to 65535", req.Msg.GetPort())
	}
	on := serverName(st, from.GetAssignment().GetServerId())
	way := trace.Of(st, trace.Question{
		From: from, To: to, Port: uint16(req.Msg.GetPort()), UDP: req.Msg.GetUdp(),
		Route: func(to netip.Addr) trace.Route { return s.route(ctx, on, to) },
	})
	return answer(&argonv1.TraceNetworkResponse{Hops: way.Hops, DropReason: way.Stopped}, nil)
}

// routeTimeout is how long another server may take to say which way it has.
const routeTimeout = 2 * time.Second

// route asks a server. Who traces what does not get through may have one that does not answer.
func (s networkService) route(ctx context.Context, server string, to netip.Addr) trace.Route {
	ctx, cancel := context.WithTimeout(ctx, routeTimeout)
	defer cancel()
	res, err := serverService(s).FindRoute(ctx, connect.NewRequest(&argonv1.FindRouteRequest{Server: server, Address: to.String()}))
	if err != nil {
		s.log.Debug("a server's route is not known", "server", server, "to", to, "err", err)
		return trace.Route{Unknown: true}
	}
	source, _ := netip.ParseAddr(res.Msg.GetSource())
	return trace.Route{Source: source, Device: res.Msg.GetDevice()}
}

// FindRoute asks the kernel, here or on another server.
func (s serverService) FindRoute(ctx context.Context, req *connect.Request[argonv1.FindRouteRequest]) (*connect.Response[argonv1.FindRouteResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	to, err := netip.ParseAddr(req.Msg.GetAddress())
	if err != nil {
		return nil, invalid("%.50q is no IP address", req.Msg.GetAddress())
	}
	there, err := s.elsewhere(req.Msg.GetServer(), req.Header())
	if err != nil {
		return nil, err
	}
	if there != nil {
		servers, err := p.Peers.Servers(there.GetMeta().GetId())
		if err != nil {
			return nil, err
		}
		return servers.FindRoute(ctx, handedOn(p, req.Msg))
	}
	source, device, err := p.Route(to)
	if err != nil {
		return nil, failure(reasonUnavailable, "%w", err)
	}
	res := &argonv1.FindRouteResponse{Device: device}
	if source.IsValid() {
		res.Source = source.String()
	}
	return answer(res, nil)
}
