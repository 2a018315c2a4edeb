package access

import (
	"context"
	"crypto/tls"
	"log/slog"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpctls "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/appetcd"
	"github.com/argon-cluster/argon/internal/cluster/confined"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// Policy controls other servers' access to the two etcd members on one voter: the catalog's etcd
// and the app etcd.
type Policy struct {
	log *slog.Logger
	// gateway serves the catalog RPCs that confined servers use instead of the etcd API.
	gateway *confined.Gateway
	// View is this server's view of the catalog, or nil until it has been created.
	View atomic.Pointer[catalog.View]
	// etcd is the catalog's etcd member, or nil until it has started.
	etcd atomic.Pointer[etcd.Server]
	// Pending limits the number of connections that are not yet authenticated, across all ports of
	// this server.
	Pending *peerlimit.Pending
	// PortLimits apply at each etcd's client port, and MaxLeases applies to each app. Tests lower
	// both.
	PortLimits peerlimit.Limits
	MaxLeases  int
}

// Init prepares a zero Policy for use.
func (c *Policy) Init(log *slog.Logger) {
	c.log = log
	c.Pending, c.MaxLeases = peerlimit.DefaultPending(), appetcd.MaxLeasesAtVoter
	c.PortLimits = peerlimit.Limits{Connections: MaxEtcdConnections, Requests: maxEtcdRequests, Bytes: maxEtcdBytes}
	c.gateway = &confined.Gateway{
		Backend: c.backend,
		Caller:  func(ctx context.Context) string { id, _ := caller(ctx); return id },
		Refused: confined.LogRefusals(log),
	}
}

// backend returns the local catalog handles that this voter uses to serve an RPC from a confined
// server.
func (c *Policy) backend() (confined.Backend, error) {
	e := c.etcd.Load()
	if e == nil || chans.IsClosed(e.Embedded.Server.StoppingNotify()) {
		return confined.Backend{}, status.Error(codes.Unavailable, "this voter's etcd is starting or stopping")
	}
	return confined.Backend{Store: e.Local, View: c.View.Load(), Leases: e.Leases, StartAppEtcd: etcd.RequestAppEtcd}, nil
}

// ProtectCatalog adds the catalog etcd's access checks and limits to config, and registers the
// gateway for confined servers.
func (c *Policy) ProtectCatalog(config *etcd.Config) {
	config.Interceptors, config.Started = c.options(config.ServerID), &c.etcd
	config.Services, config.Limits, config.Pending = c.gateway.Register, c.limits, c.Pending
}

// options returns the interceptors of the catalog etcd.
func (c *Policy) options(self string) []grpc.ServerOption {
	return append(c.membersOnly(self), grpc.ChainUnaryInterceptor(c.unary), grpc.ChainStreamInterceptor(c.stream))
}

func (c *Policy) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if !strings.HasPrefix(info.FullMethod, confined.MethodPrefix) {
		who, confinedCert := caller(ctx)
		if err := c.checkDirect(ctx, who, confinedCert, info.FullMethod); err != nil {
			return nil, err
		}
	}
	return handler(ctx, req)
}

// caller returns the ID of the calling server from its certificate, or "" if the certificate names
// none.
func caller(ctx context.Context) (serverID string, confined bool) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return "", true
	}
	info, ok := p.AuthInfo.(grpctls.TLSInfo)
	if !ok {
		return "", true
	}
	return peerServer(info.State)
}

// peerServer is like caller for a TLS connection.
func peerServer(state tls.ConnectionState) (serverID string, confined bool) {
	if len(state.PeerCertificates) == 0 {
		return "", true
	}
	cert := state.PeerCertificates[0]
	who, err := pki.IdentityOf(cert)
	if err != nil {
		return "", true
	}
	return who.ID, pki.IsConfined(cert)
}

// State returns this voter's view of the catalog, or nil if it has none yet.
func (c *Policy) State() *catalog.State {
	if view := c.View.Load(); view != nil {
		return view.State()
	}
	return nil
}

// catchUp waits until State has the latest records.
func (c *Policy) catchUp(ctx context.Context) error {
	if c.State() == nil {
		return etcd.ErrJustStarted
	}
	if err := c.View.Load().Sync(ctx); err != nil {
		return status.Error(codes.Unavailable, "voter's view of the catalog is out of date")
	}
	return nil
}

// confines reports whether a server is confined. It consults the server's catalog record, or the
// server's certificate if this voter does not have that record. The record is more reliable,
// because a connection keeps its original certificate long after the server's roles have changed.
func (c *Policy) confines(serverID string, confinedCert bool) bool {
	st := c.State()
	if st == nil || !st.Servers.Has(serverID) {
		return confinedCert
	}
	return record.Confined(st.Servers.Get(serverID)) && !c.isEtcdMember(serverID)
}

// checkDirect rejects every request that a confined server sends directly to the etcd API.
func (c *Policy) checkDirect(ctx context.Context, serverID string, confinedCert bool, method string) error {
	if !c.confines(serverID, confinedCert) {
		return nil
	}
	if err := c.catchUp(ctx); err != nil || !c.confines(serverID, confinedCert) {
		return err
	}
	c.gateway.Refused(serverID, method, etcd.ErrConfined)
	return etcd.ErrConfined
}

func (c *Policy) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if strings.HasPrefix(info.FullMethod, confined.MethodPrefix) {
		return handler(srv, ss)
	}
	ctx, end := context.WithCancel(ss.Context())
	defer end()
	who, confinedCert := caller(ctx)
	check := func() error { return c.checkDirect(ctx, who, confinedCert, info.FullMethod) }
	if err := check(); err != nil {
		return err
	}
	return handler(srv, directStream{etcd.StreamWithContext(ctx, ss), end, check})
}

// directStream is a stream that uses the etcd API directly, rather than the typed calls for
// confined servers. Once the calling server loses the vote role, the stream fails at its next
// message.
type directStream struct {
	grpc.ServerStream
	end   context.CancelFunc
	check func() error
}

// RecvMsg implements grpc.ServerStream.
func (s directStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return s.check()
}

// SendMsg implements grpc.ServerStream.
func (s directStream) SendMsg(m any) error {
	if err := s.check(); err != nil {
		s.end() // otherwise etcd would keep open a watch that it cannot send on
		return err
	}
	return s.ServerStream.SendMsg(m)
}
