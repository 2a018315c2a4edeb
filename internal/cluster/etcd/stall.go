package etcd

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file moves clients away from a member that no longer applies the Raft log, for example because its disk
// hangs. Such a member still names a leader and still completes TLS handshakes, so neither etcd's require-leader
// option nor silenceWatch detects it. It would hold its share of all requests until they time out, and its watches
// would report an old revision as current indefinitely.

const (
	// stallProbeInterval is the time between the probes of a healthy member.
	stallProbeInterval = time.Second
	// stallProbeTimeout is the timeout of one probe.
	stallProbeTimeout = 500 * time.Millisecond
	// stallProbes is the number of consecutive probes that must time out. A pause of the whole process fails only one.
	stallProbes = 3
)

// errStalled rejects a request without side effects.
var errStalled = status.Error(codes.Unavailable, "this voter's etcd has stalled")

// raftMember is the part of etcdserver.EtcdServer that stallGuard observes.
type raftMember interface {
	LinearizableReadNotify(context.Context) error
	AppliedIndex() uint64
	CommittedIndex() uint64
}

// stallGuard rejects and ends the calls that require a leader while the member is stalled. It is safe for
// concurrent use.
type stallGuard struct {
	// repeatableTxns is set if the clients can determine the outcome of an interrupted transaction.
	repeatableTxns bool

	mu sync.Mutex
	// healthy is canceled when the member stalls, and is replaced when the member recovers.
	healthy context.Context
	cancel  context.CancelFunc
}

func newStallGuard(repeatableTxns bool) *stallGuard {
	healthy, cancel := context.WithCancel(context.Background())
	return &stallGuard{repeatableTxns: repeatableTxns, healthy: healthy, cancel: cancel}
}

// run probes the member until ctx is done. A member that is slow but still applies entries is not stalled, because
// moving its clients would spread an overload.
func (g *stallGuard) run(ctx context.Context, member raftMember, log *slog.Logger) {
	for timeouts := 0; ctx.Err() == nil; {
		applied := member.AppliedIndex()
		probe, cancel := context.WithTimeout(ctx, stallProbeTimeout)
		err := member.LinearizableReadNotify(probe)
		cancel()
		switch {
		case err == nil || member.AppliedIndex() > applied:
			timeouts = 0
			if g.setStalled(false) {
				log.Info("etcd serves requests again")
			}
			_ = backoff.Sleep(ctx, backoff.UntilNextTick(stallProbeInterval))
		case errors.Is(err, context.DeadlineExceeded):
			timeouts++
			if timeouts >= stallProbes && g.setStalled(true) {
				log.Warn("etcd has stalled on its disk or on the network; redirecting requests to other voters",
					"applied", applied, "committed", member.CommittedIndex())
			}
		default: // The leader has changed, or etcd is stopping.
			_ = backoff.Sleep(ctx, leaderRetryInterval)
		}
	}
}

// setStalled sets the member's state, and reports whether the state has changed.
func (g *stallGuard) setStalled(stalled bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if wasStalled := g.healthy.Err() != nil; stalled == wasStalled {
		return false
	}
	if stalled {
		g.cancel()
	} else {
		g.healthy, g.cancel = context.WithCancel(context.Background())
	}
	return true
}

// serve runs a call, or returns rejected if the member is stalled. If the member stalls during the call, serve ends
// the call with the error interrupted, unless that is nil.
func (g *stallGuard) serve(ctx context.Context, rejected, interrupted error, call func(context.Context) error) error {
	if len(metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataRequireLeaderKey)) == 0 {
		return call(ctx)
	}
	g.mu.Lock()
	healthy := g.healthy
	g.mu.Unlock()
	if healthy.Err() != nil {
		return rejected
	}
	if interrupted == nil {
		return call(ctx)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(healthy, cancel)()
	err := call(ctx)
	if err != nil && healthy.Err() != nil {
		return interrupted
	}
	return err
}

// unary is a grpc.UnaryServerInterceptor. It interrupts only the requests that clients repeat. Any other request
// may still succeed, if the member is merely slow.
func (g *stallGuard) unary(
	ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (res any, err error) {
	_, isRead := req.(*etcdserverpb.RangeRequest)
	_, isTxn := req.(*etcdserverpb.TxnRequest)
	var interrupted error
	if isRead || isTxn && g.repeatableTxns {
		interrupted = rpctypes.ErrGRPCStopped
	}
	err = g.serve(ctx, errStalled, interrupted, func(ctx context.Context) error {
		res, err = handler(ctx, req)
		return err
	})
	return res, err
}

// stream is a grpc.StreamServerInterceptor. It affects only watches, because lease renewals need no disk.
func (g *stallGuard) stream(
	srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler,
) error {
	if info.FullMethod != etcdserverpb.Watch_Watch_FullMethodName {
		return handler(srv, ss)
	}
	return g.serve(ss.Context(), rpctypes.ErrGRPCNoLeader, rpctypes.ErrGRPCNoLeader, func(ctx context.Context) error {
		return handler(srv, StreamWithContext(ctx, ss))
	})
}
