package access

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/cluster/appetcd"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// appGuard protects one member of the etcd cluster that stores app data. It limits the cost of
// every request, and gives a confined server access only to the apps assigned to that server
// (docs/decisions/0069).
type appGuard struct {
	confinement *Policy
	// etcd is nil until the member has started.
	etcd atomic.Pointer[etcd.Server]
	// numbers caches the result of appetcd.NumberOf, the number that identifies an app in the app
	// etcd. It is keyed by app ID.
	numbers sync.Map
	// budgets maps a server's ID to its *appetcd.ServerBudget.
	budgets sync.Map
	leases  appetcd.LeaseCount
	// listingLease has an element while the keys of a lease are being listed.
	listingLease chan struct{}
}

// unlimitedContainers is the container count that is assumed for a server that is not confined. A
// server's limits are the per-container limits times its container count, so this large value
// effectively disables them.
const unlimitedContainers = 1 << 30

// ProtectApps replaces the access checks in config with those for the etcd cluster that stores app
// data.
func (c *Policy) ProtectApps(config *etcd.Config) {
	guard := &appGuard{confinement: c, listingLease: make(chan struct{}, 1)}
	config.Interceptors, config.Started = guard.options(config.ServerID), &guard.etcd
}

func (g *appGuard) options(self string) []grpc.ServerOption {
	return append(g.confinement.membersOnly(self), grpc.ChainUnaryInterceptor(g.unary), grpc.ChainStreamInterceptor(g.stream))
}

// server returns the local etcd server, or an error if it is not running, because etcd panics if
// its store is read after it has stopped.
func (g *appGuard) server() (*etcdserver.EtcdServer, error) {
	e := g.etcd.Load()
	if e == nil || chans.IsClosed(e.Embedded.Server.StoppingNotify()) {
		return nil, status.Error(codes.Unavailable, "app etcd is starting or stopping")
	}
	return e.Embedded.Server, nil
}

func (g *appGuard) unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	server, err := g.server()
	if err != nil {
		return nil, err
	}
	serverID, confinedCert := caller(ctx)
	scope, err := g.authorize(ctx, serverID, confinedCert, req)
	if err != nil {
		return nil, err
	}
	if err := appetcd.CheckCost(ctx, server.KV(), req); err != nil {
		return nil, err
	}
	if grant, ok := req.(*etcdserverpb.LeaseGrantRequest); ok && scope != nil {
		if err := g.leases.Reserve(ctx, server, grant.GetID(), g.confinement.MaxLeases); err != nil {
			return nil, err
		}
	}
	if err := padLog(ctx, server, req); err != nil {
		return nil, err
	}
	if r, ok := req.(*etcdserverpb.LeaseTimeToLiveRequest); ok && r.GetKeys() {
		return g.listLease(ctx, r, handler)
	}
	res, err := handler(ctx, req)
	if leases, ok := res.(*etcdserverpb.LeaseLeasesResponse); ok && scope != nil && err == nil {
		scope.FilterLeases(leases)
	}
	return res, err
}

// listLease lists the keys of a lease. Their size cannot be measured beforehand, so only one such call runs at a time.
func (g *appGuard) listLease(ctx context.Context, r *etcdserverpb.LeaseTimeToLiveRequest, handler grpc.UnaryHandler) (any, error) {
	select {
	case g.listingLease <- struct{}{}:
		defer func() { <-g.listingLease }()
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	// A member that is not the leader forwards the call, and the leader's work cannot be canceled.
	res, err := handler(context.WithoutCancel(ctx), r)
	if m, ok := res.(proto.Message); ok && proto.Size(m) > appetcd.MaxResponseBytes {
		return nil, appetcd.ErrResponseTooLarge
	}
	return res, err
}

// confines reports whether a server is treated as confined. A member of the app etcd never is, even
// if the catalog marks it as confined. Such a member already has all the data, and may need to
// transfer its raft leadership.
func (g *appGuard) confines(serverID string, confinedCert bool) bool {
	return g.confinement.confines(serverID, confinedCert) && !g.etcd.Load().HasMember(serverID)
}

// authorize checks whether a server may send or receive an etcd message. It returns the set of apps
// that the server may access, or nil if the server is not confined.
func (g *appGuard) authorize(ctx context.Context, serverID string, confinedCert bool, message any) (appetcd.Scope, error) {
	if !g.confines(serverID, confinedCert) {
		return nil, nil
	}
	scope, err := g.scope(ctx, serverID)
	if err != nil || scope.Check(message) == nil {
		return scope, err
	}
	// Bring this voter's view of the catalog up to date before denying the request. A stale view
	// may have missed a change to the server's roles, to an instance's assignment, or to the number
	// that identifies the app in etcd.
	if err := g.catchUp(ctx); err != nil || !g.confines(serverID, confinedCert) {
		return nil, err
	}
	if _, ok := message.(*etcdserverpb.MemberListRequest); ok {
		return nil, etcd.ErrConfined // this error makes a former etcd member delete its data; see followRecord
	}
	if scope, err = g.scope(ctx, serverID); err != nil {
		return nil, err
	}
	if err := scope.Check(message); err != nil {
		g.confinement.log.Debug("denied a non-voting server access to the app etcd", "server", serverID, "err", err)
		return nil, status.Error(codes.PermissionDenied, err.Error())
	}
	return scope, nil
}

func (g *appGuard) catchUp(ctx context.Context) error {
	server, err := g.server()
	if err != nil {
		return err
	}
	if err := server.LinearizableReadNotify(ctx); err != nil {
		return status.Errorf(codes.Unavailable, "wait for this voter to catch up with the app etcd: %v", err)
	}
	return g.confinement.catchUp(ctx)
}

// scope returns the apps that have an instance assigned to the server.
func (g *appGuard) scope(ctx context.Context, serverID string) (appetcd.Scope, error) {
	st := g.confinement.State()
	if st == nil {
		return nil, etcd.ErrJustStarted
	}
	scope := appetcd.Scope{}
	for m := range st.MachinesOn(serverID) {
		id := m.GetInstanceOf().GetAppId()
		if id == "" {
			continue
		}
		number, err := g.number(ctx, id)
		if err != nil {
			return nil, err
		}
		scope[id] = number
	}
	return scope, nil
}

// containers returns the number of containers on which a server's etcd limits are based. The
// server's limits are the per-container limits times this number. It is the number of instances
// assigned to the server, plus one to allow for an instance that has just arrived or left.
func (g *appGuard) containers(serverID string, confinedCert bool) int64 {
	if !g.confines(serverID, confinedCert) {
		return unlimitedContainers
	}
	n := int64(1)
	if st := g.confinement.State(); st != nil {
		for m := range st.MachinesOn(serverID) {
			if m.GetInstanceOf() != nil {
				n++
			}
		}
	}
	return n
}

func (g *appGuard) number(ctx context.Context, appID string) (int64, error) {
	if number, ok := g.numbers.Load(appID); ok {
		return number.(int64), nil
	}
	server, err := g.server()
	if err != nil {
		return 0, err
	}
	number, err := appetcd.NumberOf(ctx, server.KV(), appID)
	if number != 0 {
		g.numbers.Store(appID, number)
	}
	return number, err
}

// stream is the gRPC stream interceptor. It limits the cost of watches, and checks each message on
// a confined server's stream. If apps have no need for the stream's type, such as an etcd snapshot,
// the first message is denied.
func (g *appGuard) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	ctx, end := context.WithCancelCause(ss.Context())
	defer end(nil)
	serverID, confinedCert := caller(ctx)
	// Wrap every stream, even from a server that is not confined, because the server may lose the
	// vote role while the stream is open.
	var guarded grpc.ServerStream = scopedStream{etcd.StreamWithContext(ctx, ss), end, g, serverID, confinedCert}
	if info.FullMethod == etcdserverpb.Watch_Watch_FullMethodName {
		budget, _ := g.budgets.LoadOrStore(serverID, &appetcd.ServerBudget{})
		cost, err := budget.(*appetcd.ServerBudget).OpenStream(func() int64 { return g.containers(serverID, confinedCert) })
		if err != nil {
			return err
		}
		defer cost.Close()
		guarded = watchStream{etcd.StreamWithContext(ctx, guarded), end, g, cost}
	}
	if info.FullMethod == etcdserverpb.KV_RangeStream_FullMethodName {
		guarded = measuredStream{guarded, g}
	}
	err := handler(srv, guarded)
	switch outer := ss.Context().Err(); {
	case errors.Is(outer, rpctypes.ErrGRPCNoLeader): // ctx reports this as a cancellation
		return outer
	case outer == nil && ctx.Err() != nil:
		return context.Cause(ctx)
	}
	return err
}

// measuredStream applies the size limit for ordinary reads to a streamed read. Sending the response
// in chunks does not bound its cost. etcd derives each chunk's size from the previous chunk, so a
// client can cause one chunk to contain the whole key range.
type measuredStream struct {
	grpc.ServerStream
	guard *appGuard
}

func (s measuredStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	if r, ok := m.(*etcdserverpb.RangeRequest); ok {
		r.Revision = max(0, r.GetRevision()) // Below 0, each chunk would read the newest revision, and not the measured one.
	}
	server, err := s.guard.server()
	if err != nil {
		return err
	}
	return appetcd.CheckCost(s.Context(), server.KV(), m)
}

// watchStream counts a watch stream's requests and responses toward the calling server's resource
// limits.
type watchStream struct {
	grpc.ServerStream
	end   context.CancelCauseFunc
	guard *appGuard
	cost  *appetcd.ServerStream
}

func (s watchStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	r, _ := m.(*etcdserverpb.WatchRequest)
	if r.GetCreateRequest() == nil {
		return nil
	}
	server, err := s.guard.server()
	if err == nil {
		s.cost.Request(server.Backend(), r.GetCreateRequest())
	}
	return err
}

func (s watchStream) SendMsg(m any) error {
	next, _ := m.(*etcdserverpb.WatchResponse)
	for _, r := range s.cost.Ordered(next) {
		if err := s.send(r); err != nil {
			return err
		}
	}
	return nil
}

func (s watchStream) send(r *etcdserverpb.WatchResponse) error {
	server, err := s.guard.server()
	if err == nil {
		err = s.cost.Response(s.Context(), server.KV(), r)
	}
	if err != nil {
		s.end(err) // otherwise etcd would keep the stream open and drop its events
		return err
	}
	defer s.cost.Sent(r)
	return s.ServerStream.SendMsg(r)
}

// scopedStream is a gRPC stream that fails at the first message about an app that the calling
// server is not allowed to access. This also applies to a watch event if the app has left the
// server since the watch was created.
type scopedStream struct {
	grpc.ServerStream
	end          context.CancelCauseFunc
	guard        *appGuard
	serverID     string
	confinedCert bool
}

func (s scopedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return s.authorize(m)
}

func (s scopedStream) SendMsg(m any) error {
	if _, ok := m.(*etcdserverpb.WatchResponse); ok {
		if err := s.authorize(m); err != nil {
			return err
		}
	}
	return s.ServerStream.SendMsg(m)
}

func (s scopedStream) authorize(m any) error {
	_, err := s.guard.authorize(s.Context(), s.serverID, s.confinedCert, m)
	if err != nil {
		s.end(err)
	}
	return err
}
