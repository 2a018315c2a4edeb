package sim

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Stall makes the etcd of every voter stop answering requests for the duration d, while the servers
// keep running and retrying. The etcd leader does not change, and it revokes the leases as they
// expire, so every server needs a new lease afterwards.
func (w *World) Stall(ctx context.Context, d time.Duration) error {
	w.process.send(voterCommand{Stall: d})
	over := make(chan struct{})
	w.stall.over.Store(&over)
	defer close(over)
	defer w.stall.over.Store(nil)
	return backoff.Sleep(ctx, d)
}

// stall blocks the voters' gRPC calls during World.Stall.
type stall struct {
	// over is closed at the end of the stall. It is nil if there is no stall.
	over atomic.Pointer[chan struct{}]
}

func (s *stall) wait(ctx context.Context) error {
	over := s.over.Load()
	if over == nil {
		return nil
	}
	select {
	case <-*over:
		return nil
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
}

func (s *stall) interceptors() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ChainUnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
			if err := s.wait(ctx); err != nil {
				return nil, err
			}
			return handler(ctx, req)
		}),
		grpc.ChainStreamInterceptor(func(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
			return handler(srv, stalledStream{ss, s})
		}),
	}
}

// stalledStream is a stream that delivers no messages during a stall.
type stalledStream struct {
	grpc.ServerStream
	stall *stall
}

func (s stalledStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return s.stall.wait(s.Context())
}

func (s stalledStream) SendMsg(m any) error {
	if err := s.stall.wait(s.Context()); err != nil {
		return err
	}
	return s.ServerStream.SendMsg(m)
}
