package cluster

import (
	"context"
	"crypto/x509"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpctls "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/catalog"
)

// This file: a server that never votes is confined (docs/decisions/0053). Its certificate says so: no
// voter's etcd lets it be a peer, and to the catalog it may do what catalog.State.Permits says. So is one
// that was removed, whatever its certificate says.

// confinedBy reports whether a server's certificate does.
func confinedBy(cert *x509.Certificate) bool { return !slices.Contains(cert.DNSNames, serverHostname) }

// Confined reports whether this server never votes, as its certificate says.
func (m *Member) Confined() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.creds != nil && confinedBy(m.creds.now().own.Leaf)
}

// confinement holds confined servers to what they may do with one voter's etcd.
type confinement struct {
	log *slog.Logger
	// view is nil until this server has one.
	view atomic.Pointer[catalog.View]
	// etcd is the one that is guarded; nil until it has started.
	etcd atomic.Pointer[etcdServer]
}

// options are the guards in etcd's own server.
func (c *confinement) options() []grpc.ServerOption {
	return []grpc.ServerOption{grpc.ChainUnaryInterceptor(c.unary, queueWrites()), grpc.ChainStreamInterceptor(c.stream)}
}

func (c *confinement) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if who := c.peer(ctx); who != "" {
		if err := c.check(ctx, who, info.FullMethod, req); err != nil {
			return nil, err
		}
	}
	return handler(ctx, req)
}

// peer is the confined server at the other end; empty: it is not one.
func (c *confinement) peer(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return "somebody"
	}
	info, ok := p.AuthInfo.(grpctls.TLSInfo)
	if !ok || len(info.State.PeerCertificates) == 0 {
		return "somebody"
	}
	cert := info.State.PeerCertificates[0]
	who, err := identityOf(cert)
	switch {
	case err != nil:
		return "somebody"
	case confinedBy(cert) || c.unknown(who.ID):
		return who.ID
	}
	return ""
}

// unknown reports whether a server is in the records no more, or not yet. One that is still a member of
// etcd is known: it may have to see to its successor.
func (c *confinement) unknown(serverID string) bool {
	view, e := c.view.Load(), c.etcd.Load()
	if view == nil || e == nil || view.State() == nil || view.State().Servers.Has(serverID) {
		return false
	}
	return !slices.ContainsFunc(e.etcd.Server.Cluster().Members(), func(m *membership.Member) bool { return m.Name == serverID })
}

// check refuses a request by the newest records, if it takes those.
func (c *confinement) check(ctx context.Context, who, method string, req any) error {
	view := c.view.Load()
	if view == nil || view.State() == nil {
		return status.Error(codes.Unavailable, "this voter has just started")
	}
	err := view.State().Permits(who, req)
	if errors.Is(err, catalog.ErrBehind) || err != nil && c.unknown(who) {
		if err := view.Sync(ctx); err != nil {
			return status.Error(codes.Unavailable, "this voter does not know the newest records")
		}
		err = view.State().Permits(who, req)
	}
	if err == nil || c.peer(ctx) == "" { // it had only just joined
		return nil
	}
	c.log.Warn("a server that never votes, or was removed, was refused at the catalog", "server", who, "method", method, "err", err)
	return status.Error(codes.PermissionDenied, err.Error())
}

// stream lets leases be renewed, and the catalog be watched but for secrets.
func (c *confinement) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	who := c.peer(ss.Context())
	switch {
	case who == "" && info.FullMethod == etcdserverpb.Watch_Watch_FullMethodName:
		return handler(srv, trustedWatch{ss, c})
	case who == "" || info.FullMethod == etcdserverpb.Lease_LeaseKeepAlive_FullMethodName:
		return handler(srv, ss)
	case info.FullMethod == etcdserverpb.Watch_Watch_FullMethodName:
		return handler(srv, watchOf{ss, c, who})
	}
	// Nothing permits any other stream, but the server may only just have joined.
	if err := c.check(ss.Context(), who, info.FullMethod, &etcdserverpb.SnapshotRequest{}); err != nil {
		return err
	}
	return handler(srv, ss)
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

// trustedWatch is a stream of watches that nobody has checked. It tells nothing more once its server is
// removed: that one then begins another, which is checked.
type trustedWatch struct {
	grpc.ServerStream
	confinement *confinement
}

// SendMsg implements grpc.ServerStream.
func (w trustedWatch) SendMsg(m any) error {
	if w.confinement.peer(w.Context()) != "" {
		return status.Error(codes.PermissionDenied, ErrRemoved.Error())
	}
	return w.ServerStream.SendMsg(m)
}
