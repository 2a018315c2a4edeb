package access

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/confined"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

// This file denies a removed server all access to a voter's etcd members. The denial applies
// regardless of the server's certificate, and also to streams that are already open. The server
// learns from this rejection that it was removed (docs/decisions/0053).

// RevokedSerial replaces the certificate serial number in the record of a server that is being removed
// by force. The server is then refused everywhere, as if it had no record.
const RevokedSerial = "revoked"

// membersOnly returns the interceptors that reject requests from removed servers. The argument
// "self" is the ID of the server that runs this etcd. Requests from that server are always allowed,
// because it can read the data files anyway. Checking them against the latest catalog records would
// also make the server call its own etcd recursively.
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

// CheckMember returns an error if the given server is not in the catalog. It updates this voter's
// view before it rejects a server, so a server that has just joined is accepted.
func (c *Policy) CheckMember(ctx context.Context, serverID string) error {
	if c.Knows(ctx, serverID) {
		return nil
	}
	if err := c.catchUp(ctx); err != nil || c.Knows(ctx, serverID) {
		return err
	}
	return etcd.ErrRemovedServer
}

// Knows reports whether a server exists in this voter's copy of the catalog. A removed server also
// counts as known while it is still a member of the catalog's etcd. It may still need to hand its
// duties over to the voter that replaces it.
func (c *Policy) Knows(ctx context.Context, serverID string) bool {
	st := c.State()
	if st != nil && st.Servers.Has(serverID) {
		return st.Servers.Get(serverID).GetCertificateSerial() != RevokedSerial
	}
	e := c.etcd.Load()
	if e == nil || serverID == "" {
		return false
	}
	if c.isEtcdMember(serverID) {
		return true
	}
	if st != nil {
		return false
	}
	// Read the server's record from the local etcd store. A voter that has just started has no view
	// yet, but must already serve other servers.
	res, err := e.Client.Get(ctx, catalog.ServerKey(serverID), clientv3.WithSerializable())
	return err == nil && len(res.Kvs) > 0
}

// isEtcdMember reports whether a server is a member of the catalog etcd, according to this voter.
func (c *Policy) isEtcdMember(serverID string) bool {
	return c.etcd.Load().HasMember(serverID)
}

// memberStream is a stream that fails on the first message after the calling server is removed.
type memberStream struct {
	grpc.ServerStream
	cancel      context.CancelFunc
	confinement *Policy
	serverID    string
	renewals    bool
}

// RecvMsg implements grpc.ServerStream.
func (s memberStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	err := s.confinement.CheckMember(s.Context(), s.serverID)
	if s.renewals && errors.Is(err, etcd.ErrRemovedServer) {
		return rpctypes.ErrGRPCLeaseNotFound // The server then requests a new lease and gets the real reason.
	}
	return err
}

// SendMsg implements grpc.ServerStream.
func (s memberStream) SendMsg(m any) error {
	if err := s.confinement.CheckMember(s.Context(), s.serverID); err != nil {
		s.cancel() // Otherwise etcd keeps a watch open that it cannot send on.
		return err
	}
	return s.ServerStream.SendMsg(m)
}
