package rpc

import (
	"context"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/internal/resource"
)

// This file adapts Connect's streams to those of package resource.

// serverStream runs an operation that has one request and a stream of responses.
func serverStream[Req, Res any](
	ctx context.Context, req *Req, stream *connect.ServerStream[Res],
	op func(context.Context, *Req, resource.Sender[Res]) error,
) error {
	return op(pinRequest(ctx, req), req, callerSender[Res]{stream})
}

// bidiStream runs an operation that has a stream in each direction.
func bidiStream[Req, Res any](
	ctx context.Context, stream *connect.BidiStream[Req, Res], op func(context.Context, resource.Stream[Req, Res]) error,
) error {
	return op(pinHeader(ctx, stream.RequestHeader()), callerStream[Req, Res]{stream})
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
