package cluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"slices"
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
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
)

// A server without the vote role is confined (docs/decisions/0053 and 0066). No voter's etcd accepts
// its certificate as a peer's, and it reaches the catalog only through package confined's typed calls.

// errConfined refuses a confined server's direct request to the catalog's etcd. It also tells a
// server that has just lost the vote role to use the typed calls.
var errConfined = status.Error(codes.PermissionDenied, "a server without the vote role has no direct access to the catalog's etcd")

// confinedBy reports whether a certificate is a confined server's.
func confinedBy(cert *x509.Certificate) bool {
	return !slices.Contains(cert.DNSNames, serverHostname) || slices.Contains(cert.DNSNames, confinedHostname)
}

// requireVoteRole returns an error if the peer of a connection is a confined server.
func requireVoteRole(state tls.ConnectionState) error {
	if confinedBy(state.PeerCertificates[0]) {
		return errPeerConfined
	}
	return nil
}

var errPeerConfined = errors.New("the server does not have the vote role")

// Confined reports whether this server lacks the vote role.
func (m *Member) Confined() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.creds != nil && m.creds.confined()
}

// confined reports whether this server's certificate or its record confines it.
func (c *credentials) confined() bool { return c.demoted.Load() || confinedBy(c.now().own.Leaf) }

// noteConfinement is a grpc.StreamClientInterceptor that notices errConfined.
func (c *credentials) noteConfinement(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, cc, method, opts...)
	if err != nil {
		return nil, err
	}
	return notingStream{stream, c}, nil
}

type notingStream struct {
	grpc.ClientStream
	creds *credentials
}

// RecvMsg implements grpc.ClientStream.
func (s notingStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if errors.Is(err, errConfined) {
		s.creds.demoted.Store(true)
	}
	return err
}

// typedCalls returns the client to use in place of etcd, or nil if this server is not confined.
func (p *parts) typedCalls() *confined.Client {
	if !p.creds.confined() {
		return nil
	}
	return confined.NewClient(p.client.ActiveConnection())
}

// remote is typedCalls for catalog.OpenConfinable.
func (p *parts) remote() catalog.Remote {
	if c := p.typedCalls(); c != nil {
		return c
	}
	return nil
}

// confinement holds servers to what they may do with one voter's etcds.
type confinement struct {
	log *slog.Logger
	// gateway serves the typed calls.
	gateway *confined.Gateway
	// view is nil until this server has one.
	view atomic.Pointer[catalog.View]
	// etcd is the catalog's; nil until it has started.
	etcd atomic.Pointer[etcdServer]
	// pending limits unauthenticated connections to all ports of this server.
	pending *peerlimit.Pending
	// portLimits apply at each etcd's client port, and maxLeases to each program. Tests lower them.
	portLimits peerlimit.Limits
	maxLeases  int
}

// init prepares a zero confinement for use.
func (c *confinement) init(log *slog.Logger) {
	c.log = log
	c.pending, c.maxLeases = peerlimit.DefaultPending(), appetcd.MaxLeasesAtVoter
	c.portLimits = peerlimit.Limits{Connections: maxEtcdConnections, Requests: maxEtcdRequests, Bytes: maxEtcdBytes}
	c.gateway = &confined.Gateway{
		Backend: c.backend,
		Caller:  func(ctx context.Context) string { id, _ := caller(ctx); return id },
		Refused: confined.LogRefusals(log),
	}
}

// backend returns this voter's catalog for a typed call.
func (c *confinement) backend() (confined.Backend, error) {
	e := c.etcd.Load()
	if e == nil || isClosed(e.etcd.Server.StoppingNotify()) { // etcd panics when it is read after its end
		return confined.Backend{}, status.Error(codes.Unavailable, "this voter's etcd is starting or stopping")
	}
	return confined.Backend{Store: e.local, View: c.view.Load(), Leases: e.leases, StartKeys: wantKeys}, nil
}

// options are the guards of the catalog's etcd.
func (c *confinement) options(self string) []grpc.ServerOption {
	return append(c.membersOnly(self), grpc.ChainUnaryInterceptor(c.unary), grpc.ChainStreamInterceptor(c.stream))
}

func (c *confinement) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if !strings.HasPrefix(info.FullMethod, confined.MethodPrefix) {
		who, confinedCert := caller(ctx)
		if err := c.checkDirect(ctx, who, confinedCert, info.FullMethod); err != nil {
			return nil, err
		}
	}
	return handler(ctx, req)
}

// caller is the server at the other end, by its certificate; empty if that names none.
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

// peerServer is caller for a TLS connection.
func peerServer(state tls.ConnectionState) (serverID string, confined bool) {
	if len(state.PeerCertificates) == 0 {
		return "", true
	}
	cert := state.PeerCertificates[0]
	who, err := identityOf(cert)
	if err != nil {
		return "", true
	}
	return who.ID, confinedBy(cert)
}

// state is this voter's view of the catalog; nil while it has none.
func (c *confinement) state() *catalog.State {
	if view := c.view.Load(); view != nil {
		return view.State()
	}
	return nil
}

var errJustStarted = status.Error(codes.Unavailable, "this voter has just started")

// catchUp waits until state has the newest records.
func (c *confinement) catchUp(ctx context.Context) error {
	if c.state() == nil {
		return errJustStarted
	}
	if err := c.view.Load().Sync(ctx); err != nil {
		return status.Error(codes.Unavailable, "this voter does not know the newest records")
	}
	return nil
}

// confines reports whether a server is confined. Its record decides if this voter has it: a
// connection keeps the certificate that it was opened with, long after the roles have changed.
func (c *confinement) confines(serverID string, confinedCert bool) bool {
	st := c.state()
	if st == nil || !st.Servers.Has(serverID) {
		return confinedCert
	}
	return record.Confined(st.Servers.Get(serverID)) && !c.isEtcdMember(serverID)
}

// checkDirect refuses a confined server's request to etcd itself, whatever the request is.
func (c *confinement) checkDirect(ctx context.Context, serverID string, confinedCert bool, method string) error {
	if !c.confines(serverID, confinedCert) {
		return nil
	}
	if err := c.catchUp(ctx); err != nil || !c.confines(serverID, confinedCert) {
		return err
	}
	c.gateway.Refused(serverID, method, errConfined)
	return errConfined
}

func (c *confinement) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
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
	return handler(srv, directStream{endingStream{ss, ctx}, end, check})
}

// directStream is a stream to etcd itself. It ends at the first message after its server has lost
// the vote role.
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
		s.end() // etcd would keep a watch open that it can't send on
		return err
	}
	return s.ServerStream.SendMsg(m)
}
