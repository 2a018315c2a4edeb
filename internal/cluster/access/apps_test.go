package access

import (
	"context"
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

// leaderless is a context whose error is the one that etcd reports when a member loses its raft
// leader.
type leaderless struct{ context.Context }

func (leaderless) Err() error { return rpctypes.ErrGRPCNoLeader }

// A watch must report the loss of the etcd leader as ErrGRPCNoLeader. Clients reconnect after that
// error, whereas they abandon a watch that reports cancellation.
func TestGuardedWatchReportsLossOfLeader(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	info := &grpc.StreamServerInfo{FullMethod: etcdserverpb.Watch_Watch_FullMethodName}
	defer cancel()
	err := (&appGuard{confinement: &Policy{}}).stream(nil, etcd.StreamWithContext(leaderless{ctx}, nil), info, func(_ any, ss grpc.ServerStream) error {
		cancel()
		<-ss.Context().Done()
		return ss.Context().Err()
	})
	if !errors.Is(err, rpctypes.ErrGRPCNoLeader) {
		t.Errorf("got %v, want ErrGRPCNoLeader", err)
	}
}

// receivedStream is a stream whose messages have been decoded already.
type receivedStream struct{ grpc.ServerStream }

func (receivedStream) RecvMsg(any) error { return nil }

func TestStreamedRangeReadsOneRevision(t *testing.T) {
	r := &etcdserverpb.RangeRequest{Revision: -1}
	_ = measuredStream{receivedStream{}, &appGuard{}}.RecvMsg(r) // The guard lacks an etcd server, so the call fails afterwards.
	if r.GetRevision() != 0 {
		t.Errorf("etcd would not pin revision %d", r.GetRevision())
	}
}
