package cluster

import (
	"context"
	"errors"
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/confined"
)

// This file: a server that was removed gets nothing from a voter's etcds, whatever its certificate says, and
// also on streams that it has opened before. The refusal is how it finds out (docs/decisions/0053).

// RevokedSerial replaces the certificate serial number in the record of a server that is being removed
// by force. The server is then refused everywhere, as if it had no record.
const RevokedSerial = "revoked"

// errDismissed is that refusal.
var errDismissed = status.Error(codes.PermissionDenied, ErrRemoved.Error())

// membersOnly are the guards that keep removed servers out of an etcd of self. That one is let in: it has the
// files anyway, and to look for newer records it would ask itself again and again.
func (c *confinement) membersOnly(self string) []grpc.ServerOption {
	unary := func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		if who, _ := caller(ctx); who != self {
			if err := c.belongs(ctx, who); err != nil {
				return nil, err
			}
		}
		return handler(ctx, req)
	}
	stream := func(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		who, _ := caller(ss.Context())
		if who == self {
			return handler(srv, ss)
		}
		ctx, end := context.WithCancel(ss.Context())
		defer end()
		renewals := info.FullMethod == etcdserverpb.Lease_LeaseKeepAlive_FullMethodName || info.FullMethod == confined.RenewLeaseMethod
		return handler(srv, memberStream{endingStream{ss, ctx}, end, c, who, renewals})
	}
	return []grpc.ServerOption{grpc.ChainUnaryInterceptor(unary), grpc.ChainStreamInterceptor(stream)}
}

// belongs refuses a server that the newest records don't know. One that has just joined is in those.
func (c *confinement) belongs(ctx context.Context, serverID string) error {
	if c.knows(ctx, serverID) {
		return nil
	}
	if err := c.catchUp(ctx); err != nil || c.knows(ctx, serverID) {
		return err
	}
	return errDismissed
}

// knows reports whether a server is in this voter's records. One that is still a member of the catalog's
// etcd is known too: it may have to see to its successor.
func (c *confinement) knows(ctx context.Context, serverID string) bool {
	st := c.state()
	if st != nil && st.Servers.Has(serverID) {
		return st.Servers.Get(serverID).GetCertificateSerial() != RevokedSerial
	}
	e := c.etcd.Load()
	if e == nil || serverID == "" {
		return false
	}
	server := e.etcd.Server
	if c.isEtcdMember(serverID) {
		return true
	}
	if st != nil || isClosed(server.StoppingNotify()) { // etcd panics when it is read after its end
		return false
	}
	// A voter that has just started has no view yet, and the others need it all the same.
	res, err := server.KV().Range(ctx, catalog.ServerKey(serverID), nil, mvcc.RangeOptions{Limit: 1})
	return err == nil && len(res.KVs) > 0
}

// isEtcdMember reports whether a server is a member of the catalog's etcd, as this voter knows it.
func (c *confinement) isEtcdMember(serverID string) bool {
	return c.etcd.Load().hasMember(serverID)
}

// hasMember reports whether a server is a member of this etcd. A nil etcd has no members.
func (e *etcdServer) hasMember(serverID string) bool {
	return e != nil && slices.ContainsFunc(e.etcd.Server.Cluster().Members(), func(m *membership.Member) bool { return m.Name == serverID })
}

// memberStream ends with the first message after its server was removed.
type memberStream struct {
	grpc.ServerStream
	end         context.CancelFunc
	confinement *confinement
	who         string
	renewals    bool
}

// RecvMsg implements grpc.ServerStream.
func (s memberStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	err := s.confinement.belongs(s.Context(), s.who)
	if s.renewals && errors.Is(err, errDismissed) {
		return rpctypes.ErrGRPCLeaseNotFound // it then asks for another lease, and is told why it gets none
	}
	return err
}

// SendMsg implements grpc.ServerStream.
func (s memberStream) SendMsg(m any) error {
	if err := s.confinement.belongs(s.Context(), s.who); err != nil {
		s.end() // etcd would keep a watch open that it can't send on
		return err
	}
	return s.ServerStream.SendMsg(m)
}

// noteRemoval is a grpc.UnaryClientInterceptor that notices errDismissed and errConfined, whoever in this server has asked.
func (c *credentials) noteRemoval(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	err := invoke(ctx, method, req, reply, cc, opts...)
	if errors.Is(err, errDismissed) {
		c.removed.tell()
	}
	if errors.Is(err, errConfined) {
		c.demoted.Store(true)
	}
	return err
}

// Removed is closed when a voter has refused this server as one that was removed; nil unless the member runs.
// RunVoters sees to that, but needs a view, which such a server may never get.
func (m *Member) Removed() <-chan struct{} {
	if p, err := m.running(); err == nil {
		return p.creds.removed.told
	}
	return nil
}
