package etcd

import (
	"context"
	"errors"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/raft/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/cluster/confined"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// leaderTries is how often a call is made that comes to members without a
	// leader: often enough to come to each of five, whose turn it may not be.
	leaderTries = 10
	// leaderPause is between two rounds of them: an election may be under way.
	leaderPause = 50 * time.Millisecond
)

// lost turns the errors of an etcd member that is stopping into ErrGRPCStopped. The client then
// repeats a read at the next voter, and the catalog repeats a write that is safe to repeat.
func lost(err error) error {
	s, ok := status.FromError(err)
	if !ok || s.Code() != codes.Unknown {
		return err
	}
	// A member that was removed stops its raft node first, and passes these errors on as they are.
	// Later its replies are empty, which gRPC takes for another protocol.
	for _, text := range []string{raft.ErrStopped.Error(), raft.ErrProposalDropped.Error(), "missing HTTP content-type"} {
		if strings.Contains(s.Message(), text) {
			return rpctypes.ErrGRPCStopped
		}
	}
	return err
}

// withLeader has reads and writes carried out by a member that has a leader. One
// whose link to the leader is cut would keep them until their time is over; it
// refuses them instead, having done nothing, and the next one is asked, to which
// the link may be whole.
func withLeader(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	if !strings.HasPrefix(method, "/etcdserverpb.KV/") && !strings.HasPrefix(method, confined.MethodPrefix) {
		return lost(invoke(ctx, method, req, reply, cc, opts...))
	}
	ctx = clientv3.WithRequireLeader(ctx)
	for try := 1; ; try++ {
		err := lost(invoke(ctx, method, req, reply, cc, opts...))
		if err == nil || !errors.Is(rpctypes.Error(err), rpctypes.ErrNoLeader) || try == leaderTries {
			return err
		}
		if try%2 == 0 && backoff.Sleep(ctx, leaderPause) != nil {
			return err
		}
	}
}
