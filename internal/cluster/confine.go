package cluster

import (
	"context"
	"crypto/x509"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpctls "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/catalog"
)

// This file: a server that never votes is confined (docs/decisions/0053). Its certificate says so: no
// voter's etcd lets it be a peer, and to the catalog it may do what catalog.State.Permits says.

// confinedBy reports whether a server's certificate does.
func confinedBy(cert *x509.Certificate) bool { return !slices.Contains(cert.DNSNames, serverHostname) }

// Confined reports whether this server never votes, as its certificate says.
func (m *Member) Confined() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.creds != nil && confinedBy(m.creds.now().own.Leaf)
}

// confinement holds servers to what they may do with one voter's etcds.
type confinement struct {
	log *slog.Logger
	// view is nil until this server has one.
	view atomic.Pointer[catalog.View]
	// etcd is the catalog's; nil until it has started.
	etcd atomic.Pointer[etcdServer]
}

// options are the guards of the catalog's etcd.
func (c *confinement) options(self string) []grpc.ServerOption {
	return append(c.membersOnly(self), grpc.ChainUnaryInterceptor(c.unary, queueWrites()), grpc.ChainStreamInterceptor(c.stream))
}

func (c *confinement) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if who, confined := caller(ctx); confined {
		if err := c.check(ctx, who, info.FullMethod, req); err != nil {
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
	if !ok || len(info.State.PeerCertificates) == 0 {
		return "", true
	}
	cert := info.State.PeerCertificates[0]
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

// check refuses a request by the newest records, if it takes those.
func (c *confinement) check(ctx context.Context, who, method string, req any) error {
	st := c.state()
	if st == nil {
		return errJustStarted
	}
	err := st.Permits(who, req)
	if errors.Is(err, catalog.ErrBehind) {
		if err := c.catchUp(ctx); err != nil {
			return err
		}
		err = c.state().Permits(who, req)
	}
	if err == nil {
		return nil
	}
	c.log.Warn("a server that never votes was refused at the catalog", "server", who, "method", method, "err", err)
	return status.Error(codes.PermissionDenied, err.Error())
}

// stream lets leases be renewed, and the catalog be watched but for secrets.
func (c *confinement) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	who, confined := caller(ss.Context())
	switch {
	case !confined || info.FullMethod == etcdserverpb.Lease_LeaseKeepAlive_FullMethodName:
		return handler(srv, ss)
	case info.FullMethod == etcdserverpb.Watch_Watch_FullMethodName:
		return handler(srv, watchOf{ss, c, who})
	}
	return c.check(ss.Context(), who, info.FullMethod, &etcdserverpb.SnapshotRequest{}) // nothing permits any other stream
}

// watchOf is a confined server's stream of watches.
type watchOf struct {
	grpc.ServerStream
	confinement *confinement
	who         string
}

// RecvMsg implements grpc.ServerStream.
func (w watchOf) RecvMsg(m any) error {
	if err := w.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	if r, ok := m.(*etcdserverpb.WatchRequest); ok && r.GetCreateRequest() != nil {
		return w.confinement.check(w.Context(), w.who, etcdserverpb.Watch_Watch_FullMethodName, r.GetCreateRequest())
	}
	return nil
}
