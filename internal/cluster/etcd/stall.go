package etcd

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file moves clients away from a member that no longer applies the Raft log or reads its database, for example
// because its disk hangs. Such a member still names a leader and still completes TLS handshakes, so neither etcd's
// require-leader option nor silenceWatch detects it. It would hold its share of all requests until they time out, and
// its watches would report an old revision as current indefinitely.
//
// etcd locks out all readers while it commits its database, and a context cannot end the wait for that lock. Probes
// and interruptible requests therefore run in goroutines of their own.

const (
	// stallProbeInterval is the time between the probes of a healthy member.
	stallProbeInterval = time.Second
	// stallCheckInterval is the time between the checks of a probe that has not returned.
	stallCheckInterval = 500 * time.Millisecond
	// stallChecks is the number of consecutive checks that must find no progress. A pause of the whole process fails
	// only one.
	stallChecks = 3
)

// errStalled rejects a request without side effects.
var errStalled = status.Error(codes.Unavailable, "this voter's etcd has stalled")

// raftMember is the part of etcdserver.EtcdServer that stallGuard observes.
type raftMember interface {
	Range(context.Context, *etcdserverpb.RangeRequest) (*etcdserverpb.RangeResponse, error)
	AppliedIndex() uint64
	CommittedIndex() uint64
}

// stallGuard rejects and ends the calls that require a leader while the member is stalled. It is safe for
// concurrent use.
type stallGuard struct {
	// repeatableTxns is set if the clients can determine the outcome of an interrupted transaction.
	repeatableTxns bool
	scale          Scale
	// calls tracks the probes and the requests, which must end before etcd closes its database.
	calls sync.WaitGroup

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
// moving its clients would spread an overload. The only voter never counts as stalled, because its clients have
// nowhere to go, and a late reply is better than an error.
func (g *stallGuard) run(ctx context.Context, member raftMember, onlyVoter func() bool, log *slog.Logger) {
	var probe <-chan reply
	for failedChecks := 0; ctx.Err() == nil; {
		applied := member.AppliedIndex()
		if probe == nil {
			probe = g.start(func() (any, error) {
				return member.Range(ctx, &etcdserverpb.RangeRequest{Key: []byte("probe")})
			})
		}
		select {
		case r := <-probe:
			if probe = nil; r.err != nil { // The leader has changed, or etcd is stopping.
				_ = backoff.Sleep(ctx, leaderRetryInterval)
				continue
			}
		case <-time.After(g.scale.of(stallCheckInterval)):
			if member.AppliedIndex() == applied && !onlyVoter() {
				if failedChecks++; failedChecks >= stallChecks && g.setStalled(true) {
					log.Warn("etcd has stalled on its disk or on the network; redirecting requests to other voters",
						"applied", applied, "committed", member.CommittedIndex())
				}
				continue
			}
		}
		failedChecks = 0
		if g.setStalled(false) {
			log.Info("etcd serves requests again")
		}
		_ = backoff.Sleep(ctx, backoff.UntilNextTick(stallProbeInterval))
	}
}

func hasOneVoter(s *etcdserver.EtcdServer) bool {
	voters := 0
	for _, m := range s.Cluster().Members() {
		if !m.IsLearner {
			voters++
		}
	}
	return voters == 1
}

// reply is the result of a request to etcd.
type reply struct {
	res any
	err error
}

// start makes a request in a new goroutine. The caller need not receive the reply.
func (g *stallGuard) start(request func() (any, error)) <-chan reply {
	replies := make(chan reply, 1)
	g.calls.Go(func() {
		res, err := request()
		replies <- reply{res, err}
	})
	return replies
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

// health returns a context that is done once the member has stalled, or never if the call does not require a
// leader.
func (g *stallGuard) health(call context.Context) context.Context {
	if len(metadata.ValueFromIncomingContext(call, rpctypes.MetadataRequireLeaderKey)) == 0 {
		return context.Background()
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.healthy
}

// unary is a grpc.UnaryServerInterceptor. It interrupts only the requests that clients repeat. Any other request
// may still succeed, if the member is merely slow.
func (g *stallGuard) unary(
	ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (any, error) {
	healthy := g.health(ctx)
	if healthy.Err() != nil {
		return nil, errStalled
	}
	_, isRead := req.(*etcdserverpb.RangeRequest)
	_, isTxn := req.(*etcdserverpb.TxnRequest)
	if repeatable := isRead || isTxn && g.repeatableTxns; !repeatable {
		return handler(ctx, req)
	}
	select {
	case r := <-g.start(func() (any, error) { return handler(ctx, req) }):
		return r.res, r.err
	case <-healthy.Done():
		return nil, rpctypes.ErrGRPCStopped // gRPC then cancels the handler's context.
	}
}

// stream is a grpc.StreamServerInterceptor. It affects only watches, because lease renewals need no disk.
func (g *stallGuard) stream(
	srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler,
) error {
	if info.FullMethod != etcdserverpb.Watch_Watch_FullMethodName {
		return handler(srv, ss)
	}
	healthy := g.health(ss.Context())
	if healthy.Err() != nil {
		return rpctypes.ErrGRPCNoLeader
	}
	err := endStreams(healthy)(srv, ss, info, handler)
	if err != nil && healthy.Err() != nil {
		return rpctypes.ErrGRPCNoLeader
	}
	return err
}
