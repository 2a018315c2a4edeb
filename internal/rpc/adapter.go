package rpc

import (
	"context"
	"time"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/internal/control/apply"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/appops"
	"github.com/argon-cluster/argon/internal/control/ops/clusterops"
	"github.com/argon-cluster/argon/internal/control/ops/imageops"
	"github.com/argon-cluster/argon/internal/control/ops/machineops"
	"github.com/argon-cluster/argon/internal/control/ops/networkops"
	"github.com/argon-cluster/argon/internal/control/ops/secretops"
	"github.com/argon-cluster/argon/internal/control/ops/serverops"
	"github.com/argon-cluster/argon/internal/control/ops/shareops"
	"github.com/argon-cluster/argon/internal/control/ops/storeops"
	"github.com/argon-cluster/argon/internal/control/ops/supportops"
	"github.com/argon-cluster/argon/internal/control/ops/volumeops"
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
func serverStream[S, Req, Res any](ctx context.Context, req *Req, stream *connect.ServerStream[Res], service func() (S, error), op func(S, context.Context, *Req, ops.Sender[Res]) error) error {
	s, err := service()
	if err != nil {
		return err
	}
	ctx = pinRequest(ctx, req)
	return op(s, markForwarded(ctx), req, callerSender[Res]{stream})
}

// bidiStream runs an operation that has a stream in each direction.
func bidiStream[S, Req, Res any](ctx context.Context, stream *connect.BidiStream[Req, Res], service func() (S, error), op func(S, context.Context, ops.Stream[Req, Res]) error) error {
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
	return ops.WithForwarded(ctx, call != nil && call.RequestHeader().Get(forwarded) != "")
}

// callInfo returns the procedure and the headers of the call whose handler received ctx.
func callInfo(ctx context.Context) connect.CallInfo {
	call, _ := connect.CallInfoForHandlerContext(ctx)
	return call
}

// callerSender implements ops.Sender.
type callerSender[Res any] struct{ stream *connect.ServerStream[Res] }

func (s callerSender[Res]) Send(m *Res) error { return fromConnect(s.stream.Send(m)) }

// callerStream implements ops.Stream.
type callerStream[Req, Res any] struct{ stream *connect.BidiStream[Req, Res] }

func (s callerStream[Req, Res]) Send(m *Res) error { return fromConnect(s.stream.Send(m)) }

func (s callerStream[Req, Res]) Receive() (*Req, error) {
	m, err := s.stream.Receive()
	return m, fromConnect(err)
}

// The following methods return the services on which API operations are called. On a server that is
// not a cluster member, only the methods named bootstrap and host succeed.

func (a *API) bootstrap() (clusterops.Bootstrap, error) {
	return clusterops.Bootstrap{Local: a.local}, nil
}

func (a *API) host() (serverops.Host, error) {
	return serverops.Host{Local: a.local, WriteMetrics: a.writeMetrics}, nil
}

func (a *API) floatingIPs() (networkops.FloatingIPs, error) {
	p, err := a.parts()
	return networkops.FloatingIPs{Parts: p}, err
}

func (a *API) stores() (storeops.Stores, error) {
	p, err := a.parts()
	return storeops.Stores{Parts: p}, err
}

func (a *API) apps() (appops.Apps, error) {
	p, err := a.parts()
	return appops.Apps{Parts: p}, err
}

func (a *API) shares() (shareops.Shares, error) {
	apps, err := a.apps()
	return shareops.Shares{Parts: apps.Parts}, err
}

func (a *API) catalogFeed() (clusterops.Catalog, error) {
	p, err := a.parts()
	return clusterops.Catalog{Parts: p, Followers: &a.followers}, err
}

func (a *API) checkpoints() (machineops.Checkpoints, error) {
	p, err := a.parts()
	return machineops.Checkpoints{Parts: p}, err
}

func (a *API) cluster() (clusterops.Cluster, error) {
	p, err := a.parts()
	return clusterops.Cluster{Parts: p, Backups: &a.backups}, err
}

func (a *API) events() (clusterops.Events, error) {
	p, err := a.parts()
	return clusterops.Events{Parts: p}, err
}

func (a *API) firewall() (networkops.Firewall, error) {
	p, err := a.parts()
	return networkops.Firewall{Parts: p}, err
}

func (a *API) images() (imageops.Images, error) {
	p, err := a.parts()
	return imageops.Images{Parts: p}, err
}

func (a *API) machines() (machineops.Machines, error) {
	p, err := a.parts()
	return machineops.Machines{Parts: p, Freezer: a.freezer}, err
}

func (a *API) networks() (networkops.Networks, error) {
	p, err := a.parts()
	return networkops.Networks{Parts: p}, err
}

func (a *API) resources() (apply.Service, error) {
	p, err := a.parts()
	return apply.NewService(p, a.freezer, a.callOnBehalf), err
}

func (a *API) secrets() (secretops.Secrets, error) {
	p, err := a.parts()
	return secretops.Secrets{Parts: p}, err
}

func (a *API) servers() (serverops.Servers, error) {
	p, err := a.parts()
	return serverops.Servers{Parts: p, Local: a.local}, err
}

func (a *API) snapshots() (volumeops.Snapshots, error) {
	p, err := a.parts()
	return volumeops.Snapshots{Parts: p, Freezer: a.freezer}, err
}

func (a *API) volumes() (volumeops.Volumes, error) {
	p, err := a.parts()
	return volumeops.Volumes{Parts: p, Freezer: a.freezer}, err
}

func (a *API) simulator() (clusterops.Simulator, error) {
	p, err := a.parts()
	return clusterops.Simulator{Parts: p, Running: &a.simulating}, err
}

func (a *API) support() (supportops.Collector, error) {
	host, err := a.host()
	return supportops.Collector{Status: a.clusterStatus, Diagnose: host.Diagnose, Now: time.Now}, err
}
