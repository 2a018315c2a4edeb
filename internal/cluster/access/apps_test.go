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

// leaderless is a context that returns the error that etcd sets when an etcd member loses its raft
// leader.
type leaderless struct{ context.Context }

func (leaderless) Err() error { return rpctypes.ErrGRPCNoLeader }

// A watch must report the loss of the etcd leader as ErrGRPCNoLeader, because clients reconnect
// after that error but abandon a watch that was canceled.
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
