package rpc

import (
	"context"
	"time"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/controller/whatif"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/clusters"
	"github.com/argon-cluster/argon/internal/resource/images"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/servers"
	"github.com/argon-cluster/argon/internal/resource/shares"
	"github.com/argon-cluster/argon/internal/resource/stores"
	"github.com/argon-cluster/argon/internal/resource/support"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// This file adapts API operations to Connect RPC handlers. An operation is a method of a service in
// one of the ops packages. Each adapter takes a function that returns that service. The function
// returns an error if this server cannot run the operation yet.

// unary runs an operation that has one request and one response.
func unary[S, Req, Res any](ctx context.Context, req *Req, service func() (S, error), op func(S, context.Context, *Req) (*Res, error)) (*Res, error) {
	s, err := service()
	if err != nil {
		return nil, err
	}
	return op(s, markForwarded(ctx), req)
}

// serverStream runs an operation that has one request and a stream of responses.
func serverStream[S, Req, Res any](ctx context.Context, req *Req, stream *connect.ServerStream[Res], service func() (S, error), op func(S, context.Context, *Req, resource.Sender[Res]) error) error {
	s, err := service()
	if err != nil {
		return err
	}
	ctx = pinRequest(ctx, req)
	return op(s, markForwarded(ctx), req, callerSender[Res]{stream})
}

// bidiStream runs an operation that has a stream in each direction.
func bidiStream[S, Req, Res any](ctx context.Context, stream *connect.BidiStream[Req, Res], service func() (S, error), op func(S, context.Context, resource.Stream[Req, Res]) error) error {
	s, err := service()
	if err != nil {
		return err
	}
	ctx = pinHeader(ctx, stream.RequestHeader())
	return op(s, markForwarded(ctx), callerStream[Req, Res]{stream})
}

// markForwarded records in the context whether another server forwarded the call.
func markForwarded(ctx context.Context) context.Context {
	call := callInfo(ctx)
	return resource.WithForwarded(ctx, call != nil && call.RequestHeader().Get(forwarded) != "")
}

// callInfo returns the procedure and the headers of the call whose handler received ctx.
func callInfo(ctx context.Context) connect.CallInfo {
	call, _ := connect.CallInfoForHandlerContext(ctx)
	return call
}

// callerSender implements resource.Sender.
type callerSender[Res any] struct{ stream *connect.ServerStream[Res] }

func (s callerSender[Res]) Send(m *Res) error { return fromConnect(s.stream.Send(m)) }

// callerStream implements resource.Stream.
type callerStream[Req, Res any] struct{ stream *connect.BidiStream[Req, Res] }

func (s callerStream[Req, Res]) Send(m *Res) error { return fromConnect(s.stream.Send(m)) }

func (s callerStream[Req, Res]) Receive() (*Req, error) {
	m, err := s.stream.Receive()
	return m, fromConnect(err)
}

// The following methods return the services on which API operations are called. On a server that is
// not a cluster member, only the methods named bootstrap and host succeed.

func (a *API) bootstrap() (clusters.Bootstrap, error) {
	return clusters.Bootstrap{Local: a.local}, nil
}

func (a *API) host() (servers.Host, error) {
	return servers.Host{Local: a.local, WriteMetrics: a.writeMetrics}, nil
}

func (a *API) floatingIPs() (networks.FloatingIPs, error) {
	env, err := a.env()
	return networks.FloatingIPs{Env: env}, err
}

func (a *API) stores() (stores.Service, error) {
	env, err := a.env()
	return stores.Service{Env: env}, err
}

func (a *API) apps() (apps.Service, error) {
	env, err := a.env()
	return apps.Service{Env: env}, err
}

func (a *API) shares() (shares.Service, error) {
	apps, err := a.apps()
	return shares.Service{Env: apps.Env}, err
}

func (a *API) catalogFeed() (clusters.Catalog, error) {
	env, err := a.env()
	return clusters.Catalog{Env: env, Followers: &a.followers}, err
}

func (a *API) checkpoints() (machines.Checkpoints, error) {
	env, err := a.env()
	return machines.Checkpoints{Env: env}, err
}

func (a *API) cluster() (clusters.Service, error) {
	env, err := a.env()
	return clusters.Service{Env: env, Backups: &a.backups}, err
}

func (a *API) events() (clusters.Events, error) {
	env, err := a.env()
	return clusters.Events{Env: env}, err
}

func (a *API) firewall() (networks.Firewall, error) {
	env, err := a.env()
	return networks.Firewall{Env: env}, err
}

func (a *API) images() (images.Service, error) {
	env, err := a.env()
	return images.Service{Env: env}, err
}

func (a *API) machines() (machines.Service, error) {
	env, err := a.env()
	return machines.Service{Env: env, Freezer: a.freezer}, err
}

func (a *API) networks() (networks.Service, error) {
	env, err := a.env()
	return networks.Service{Env: env}, err
}

func (a *API) resources() (apply.Service, error) {
	env, err := a.env()
	return apply.NewService(env, a.freezer, a.callOnBehalf), err
}

func (a *API) secrets() (secrets.Service, error) {
	env, err := a.env()
	return secrets.Service{Env: env}, err
}

func (a *API) servers() (servers.Service, error) {
	env, err := a.env()
	return servers.Service{Env: env, Local: a.local}, err
}

func (a *API) snapshots() (volumes.Snapshots, error) {
	env, err := a.env()
	return volumes.Snapshots{Env: env, Freezer: a.freezer}, err
}

func (a *API) volumes() (volumes.Service, error) {
	env, err := a.env()
	return volumes.Service{Env: env, Freezer: a.freezer}, err
}

func (a *API) simulator() (whatif.Simulator, error) {
	env, err := a.env()
	return whatif.Simulator{Env: env, Running: &a.simulating}, err
}

func (a *API) support() (support.Collector, error) {
	host, err := a.host()
	return support.Collector{Status: a.clusterStatus, Diagnose: host.Diagnose, Now: time.Now}, err
}
