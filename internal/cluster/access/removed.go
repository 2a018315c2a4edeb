package access

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/grpc"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/confined"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
)

// This file: a server that was removed gets nothing from a voter's etcds, whatever its certificate says, and
// also on streams that it has opened before. The refusal is how it finds out (docs/decisions/0053).

// RevokedSerial replaces the certificate serial number in the record of a server that is being removed
// by force. The server is then refused everywhere, as if it had no record.
const RevokedSerial = "revoked"

// membersOnly are the guards that keep removed servers out of an etcd of self. That one is let in: it has the
// files anyway, and to look for newer records it would ask itself again and again.
func (c *Policy) membersOnly(self string) []grpc.ServerOption {
	unary := func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		if who, _ := caller(ctx); who != self {
			if err := c.CheckMember(ctx, who); err != nil {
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
		return handler(srv, memberStream{etcd.StreamWithContext(ctx, ss), end, c, who, renewals})
	}
	return []grpc.ServerOption{grpc.ChainUnaryInterceptor(unary), grpc.ChainStreamInterceptor(stream)}
}

// CheckMember refuses a server that the newest records don't know. One that has just joined is in those.
func (c *Policy) CheckMember(ctx context.Context, serverID string) error {
	if c.Knows(ctx, serverID) {
		return nil
	}
	if err := c.catchUp(ctx); err != nil || c.Knows(ctx, serverID) {
		return err
	}
	return etcd.ErrRemovedServer
}

// Knows reports whether a server is in this voter's records. One that is still a member of the catalog's
// etcd is known too: it may have to see to its successor.
func (c *Policy) Knows(ctx context.Context, serverID string) bool {
	st := c.State()
	if st != nil && st.Servers.Has(serverID) {
		return st.Servers.Get(serverID).GetCertificateSerial() != RevokedSerial
	}
	e := c.etcd.Load()
	if e == nil || serverID == "" {
		return false
	}
	server := e.Embedded.Server
	if c.isEtcdMember(serverID) {
		return true
	}
	if st != nil || loop.IsClosed(server.StoppingNotify()) { // etcd panics when it is read after its end
		return false
	}
	// A voter that has just started has no view yet, and the others need it all the same.
	res, err := server.KV().Range(ctx, catalog.ServerKey(serverID), nil, mvcc.RangeOptions{Limit: 1})
	return err == nil && len(res.KVs) > 0
}

// isEtcdMember reports whether a server is a member of the catalog's etcd, as this voter knows it.
func (c *Policy) isEtcdMember(serverID string) bool {
	return c.etcd.Load().HasMember(serverID)
}

// memberStream ends with the first message after its server was removed.
type memberStream struct {
	grpc.ServerStream
	end         context.CancelFunc
	confinement *Policy
	who         string
	renewals    bool
}

// RecvMsg implements grpc.ServerStream.
func (s memberStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	err := s.confinement.CheckMember(s.Context(), s.who)
	if s.renewals && errors.Is(err, etcd.ErrRemovedServer) {
		return rpctypes.ErrGRPCLeaseNotFound // it then asks for another lease, and is told why it gets none
	}
	return err
}

// SendMsg implements grpc.ServerStream.
func (s memberStream) SendMsg(m any) error {
	if err := s.confinement.CheckMember(s.Context(), s.who); err != nil {
		s.end() // etcd would keep a watch open that it can't send on
		return err
	}
	return s.ServerStream.SendMsg(m)
}
