package confined

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/panics"
)

// These constants define the write rate limit, in bytes, that each voter applies to each confined
// server. The limit keeps a server from filling etcd's history. Each call counts as at least
// minWrite bytes. A call that exceeds the limit waits.
const (
	writeRate  = 256 << 10 // per second
	writeBurst = 16 << 20
	minWrite   = 1 << 10
)

// maxViewLag is how long a voter's cached view of the catalog may go without contact with etcd. An
// older view is synchronised before it is used to validate a request.
const maxViewLag = 2 * time.Second

// Backend holds the handles through which one voter accesses the catalog.
type Backend struct {
	Store *catalog.Store
	// View holds the whole catalog. It is nil while the voter starts.
	View *catalog.View
	// Leases is the lease service of the voter's own etcd member.
	Leases etcdserverpb.LeaseServer
	// StartAppEtcd selects a voter to start the app etcd. It does nothing if a voter has already
	// been selected.
	StartAppEtcd func(context.Context, *catalog.Store, *catalog.State) error
}

// Gateway serves the catalog RPCs of confined servers on a voter. Its exported fields are required.
// It is safe for concurrent use and must not be copied.
type Gateway struct {
	// Backend returns the catalog, or an error with code Unavailable.
	Backend func() (Backend, error)
	// Caller returns the ID of the authenticated server that makes a call.
	Caller func(context.Context) string
	// Refused is called for each RPC that fails the gateway's validation rules.
	Refused func(serverID, method string, err error)

	allowances sync.Map // server ID to *allowance
	sync       sharedSync
}

// allowance holds the rate and concurrency limits of one confined server at this voter.
type allowance struct {
	budget *rate.Limiter
	// scanning is a semaphore that allows one scan of the event log at a time for this confined
	// server.
	scanning chan struct{}
	grants   *rate.Limiter
	// renewals is a semaphore that limits the server's open lease renewal streams.
	renewals chan struct{}
}

// LogRefusals returns a function for Gateway.Refused that logs at a bounded rate.
func LogRefusals(log *slog.Logger) func(serverID, method string, err error) {
	limit := rate.NewLimiter(1, 100)
	return func(serverID, method string, err error) {
		if limit.Allow() {
			log.Warn("denied catalog request from confined server", "server", serverID, "method", method, "err", err)
		}
	}
}

// Register adds the gateway's service to a gRPC server.
func (g *Gateway) Register(s *grpc.Server) {
	s.RegisterService(&grpc.ServiceDesc{
		ServiceName: serviceName,
		Methods: []grpc.MethodDesc{
			unary(g, "GetRevision", call.getRevision),
			unary(g, "GetCluster", call.getCluster),
			unary(g, "ListSources", call.listSources),
			unary(g, "GetRecord", call.getRecord),
			unary(g, "GetCloudInit", call.getCloudInit),
			unary(g, "ListEvents", call.listEvents),
			unary(g, "UpdateRecords", call.updateRecords),
			unary(g, "ReportUsage", call.reportUsage),
			unary(g, "ReportVolumeStatus", call.reportVolumeStatus),
			unary(g, "AppendEvents", call.appendEvents),
			unary(g, "StartAppEtcd", call.startAppEtcd),
			unary(g, "GrantLease", call.grantLease),
		},
		Streams: []grpc.StreamDesc{{StreamName: "RenewLease", Handler: g.renewLease, ClientStreams: true, ServerStreams: true}},
	}, nil)
}

// unary adapts a handler to gRPC.
func unary[Req, Res any](g *Gateway, method string, handle func(call, context.Context, *Req) (*Res, error)) grpc.MethodDesc {
	handler := func(ctx context.Context, req any) (any, error) {
		c, err := g.begin(ctx)
		if err != nil {
			return nil, err
		}
		ctx, cancel := c.Store.WithTimeout(ctx)
		defer cancel()
		var res *Res
		err = panics.Catch(func() (err error) {
			res, err = handle(c, ctx, req.(*Req))
			return err
		})
		if errors.Is(err, errDenied) {
			g.Refused(c.caller, method, err)
		}
		if err != nil {
			return nil, toStatus(err)
		}
		return res, nil
	}
	info := &grpc.UnaryServerInfo{FullMethod: MethodPrefix + method}
	return grpc.MethodDesc{
		MethodName: method,
		Handler: func(_ any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
			req := new(Req)
			if err := decode(req); err != nil {
				return nil, err
			}
			if intercept == nil {
				return handler(ctx, req)
			}
			return intercept(ctx, req, info, handler)
		},
	}
}

// call holds the context of one RPC from a confined server.
type call struct {
	Backend
	*allowance
	sync   *sharedSync
	caller string
}

func (g *Gateway) begin(ctx context.Context) (call, error) {
	caller := g.Caller(ctx)
	if caller == "" {
		return call{}, status.Error(codes.Unauthenticated, "a server certificate is required")
	}
	backend, err := g.Backend()
	if err != nil {
		return call{}, err
	}
	a, ok := g.allowances.Load(caller)
	if !ok {
		a, _ = g.allowances.LoadOrStore(caller, &allowance{
			budget: rate.NewLimiter(writeRate, writeBurst), scanning: make(chan struct{}, 1),
			grants: rate.NewLimiter(grantRate, grantBurst), renewals: make(chan struct{}, maxRenewalStreams),
		})
	}
	return call{Backend: backend, caller: caller, allowance: a.(*allowance), sync: &g.sync}, nil
}

// spend counts a request against the calling server's write rate limit. The request counts as at
// least minBytes.
func (c call) spend(ctx context.Context, req proto.Message, minBytes int) error {
	if err := c.budget.WaitN(ctx, max(proto.Size(req), minBytes)); err != nil {
		return status.Errorf(codes.Unavailable, "server %s has exceeded its write rate of %d bytes per second", c.caller, writeRate)
	}
	return nil
}

// state returns the voter's view of the catalog. If fresh is set, it includes every earlier write.
func (c call) state(ctx context.Context, fresh bool) (*catalog.State, error) {
	if c.View == nil || c.View.State() == nil {
		return nil, status.Error(codes.Unavailable, "this voter has not read the catalog yet")
	}
	if fresh || c.View.Behind() > maxViewLag {
		if err := c.sync.do(ctx, c.View.Sync); err != nil {
			return nil, fmt.Errorf("synchronise the voter's view of the catalog: %w", err)
		}
	}
	st := c.View.State()
	if st.ScopeServerID != "" {
		return nil, status.Error(codes.Unavailable, catalog.ErrPart.Error())
	}
	return st, nil
}

// decide runs the "check" function on the voter's cached view of the catalog. That view may be
// older than the calling server's view. If the check fails, decide therefore repeats it on the
// newest records, and refuses the request only if it fails again.
func (c call) decide(ctx context.Context, check func(*catalog.State) error) error {
	st, err := c.state(ctx, false)
	if err != nil || check(st) == nil {
		return err
	}
	if st, err = c.state(ctx, true); err != nil {
		return err
	}
	return check(st)
}
