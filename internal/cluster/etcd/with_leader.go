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
	// maxLeaderAttempts limits the attempts at a call that keeps reaching etcd members that have no
	// leader. The limit is high enough to reach each of five members, even if the client does not
	// pick them in strict rotation.
	maxLeaderAttempts = 10
	// leaderRetryInterval is the delay between rounds of attempts, to allow an election to finish.
	leaderRetryInterval = 50 * time.Millisecond
)

// normalizeStopped converts the errors of a stopping etcd member or a broken connection to ErrGRPCStopped.
// The client then retries a read at the next voter, and the catalog retries a write that is safe to repeat.
// A refusal is not converted, because a prompt retry would add to an overload.
func normalizeStopped(err error) error {
	s, ok := status.FromError(err)
	// gRPC uses the same code for refusals and for broken connections, so only the text differs.
	if s.Code() == codes.Unavailable && strings.HasPrefix(s.Message(), "error reading from server") {
		return rpctypes.ErrGRPCStopped
	}
	if !ok || s.Code() != codes.Unknown {
		return err
	}
	// An etcd member that has been removed first stops its Raft node, and passes the resulting Raft
	// errors on to clients. Later the member sends empty replies, which gRPC reports as a missing
	// content type.
	for _, text := range []string{raft.ErrStopped.Error(), raft.ErrProposalDropped.Error(), "missing HTTP content-type"} {
		if strings.Contains(s.Message(), text) {
			return rpctypes.ErrGRPCStopped
		}
	}
	return err
}

// withLeader is an interceptor that directs reads, writes and lease grants to an etcd member that
// has a leader. A member that is cut off from the leader would otherwise hold requests until they
// time out. With etcd's require-leader option, such a member rejects them without side effects, and
// the call is retried on the next member, whose link may be intact. A call that reaches only stalled
// members is retried until ctx is done, so that it outlasts a stall of all disks.
func withLeader(
	ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption,
) error {
	if !strings.HasPrefix(method, "/etcdserverpb.KV/") && method != "/etcdserverpb.Lease/LeaseGrant" &&
		!strings.HasPrefix(method, confined.MethodPrefix) {
		return normalizeStopped(invoke(ctx, method, req, reply, cc, opts...))
	}
	ctx = clientv3.WithRequireLeader(ctx)
	for try := 1; ; try++ {
		err := normalizeStopped(invoke(ctx, method, req, reply, cc, opts...))
		leaderless := errors.Is(rpctypes.Error(err), rpctypes.ErrNoLeader)
		if retry := errors.Is(err, errStalled) || leaderless && try < maxLeaderAttempts; !retry {
			return err
		}
		if try%2 == 0 && backoff.Sleep(ctx, leaderRetryInterval) != nil {
			return err
		}
	}
}
